//! Extends the life of sessions that are read, at most once in a tenth of their time to live. Reads do not wait for it.

use std::time::Duration;

use snakepit_machine::{Body, Command, Origin, SessionRow, TouchSession};
use tokio::time::Instant;

use crate::locks::Locked as _;
use crate::replica::Replica;

/// Maximum number of touches in progress. Above it, a session is not touched until it is read again.
const TOUCHES_MAX: usize = 1_024;
/// Time after which a touch is dropped if there is no leader. Until then, reads start no other one, so that a crash can
/// lose the uses of this time.
const TOUCH_TIMEOUT: Duration = Duration::from_millis(500);

impl Replica {
    /// Record the use of a session in the background, if its last recorded use is old enough.
    pub(crate) fn touch_in_background(&self, session: &SessionRow, now_ms: u64) {
        if !session.wants_touch(now_ms) {
            return;
        }
        let touches = self.touches.clone();
        {
            let mut in_progress = touches.locked();
            if in_progress.len() >= TOUCHES_MAX || !in_progress.insert(session.id.clone()) {
                return;
            }
        }
        let (group, session_id) = (self.group.clone(), session.id.clone());
        let origin = Origin {
            node: self.id(),
            ..Origin::default()
        };
        tokio::spawn(async move {
            let body = Body::TouchSession(TouchSession {
                session_id: session_id.clone(),
            });
            let deadline = Instant::now() + TOUCH_TIMEOUT;
            match group.propose(Command { origin, body }, deadline).await {
                // Until this node has applied the touch, each read would start another one.
                Ok(proposed) => {
                    let mut applied = group.applied_index();
                    let applied = applied.reach(proposed.index);
                    let _ = tokio::time::timeout(TOUCH_TIMEOUT, applied).await;
                }
                Err(error) => tracing::debug!(%error, session_id, "a touch was dropped"),
            }
            touches.locked().remove(&session_id);
        });
    }
}
