//! Nodes take turns to run the calls of a busy session. The leader says whose turn it is.
//!
//! A turn only avoids conflicts: each commit checks its reads anyway. So a node runs its calls without a turn if the leader
//! does not answer, and a turn ends by itself if its node dies.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_proto::peer::{TurnRequest, TurnResponse};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::SessionQueues;
use crate::locks::Locked as _;

/// A turn ends after this time.
const TURN_MAX: Duration = Duration::from_millis(400);
/// How long a node waits for its turn.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct SessionTurns {
    /// Has one permit, and serves those who wait in order. Each of them has a reference.
    queue: Arc<Semaphore>,
    holder: Option<Holder>,
}

#[derive(Debug)]
struct Holder {
    node: u64,
    since: Instant,
    _permit: OwnedSemaphorePermit,
}

impl SessionTurns {
    fn end_overdue(&mut self) {
        self.holder
            .take_if(|holder| holder.since.elapsed() >= TURN_MAX);
    }

    fn is_unused(&self) -> bool {
        Arc::strong_count(&self.queue) == 1
    }
}

#[derive(Debug, Default)]
struct Table {
    sessions: HashMap<String, SessionTurns>,
    /// The number of sessions at which those are removed whose nodes have gone.
    cleanup_at: usize,
}

/// Whose turn it is, in each busy session.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<Table>);

impl Turns {
    /// Ends the turn of a node, if it has it.
    fn end(&self, session_id: &str, node: u64) {
        let sessions = &mut self.0.locked().sessions;
        if let Some(turns) = sessions.get_mut(session_id) {
            turns.holder.take_if(|holder| holder.node == node);
            if turns.is_unused() {
                sessions.remove(session_id);
            }
        }
    }

    /// Waits until a node has the turn. Returns whether another node had it.
    async fn begin(&self, session_id: &str, node: u64) -> bool {
        let queue = self.queue_of(session_id);
        let is_shared = queue.available_permits() == 0;
        let mut permit = pin!(queue.acquire_owned());
        loop {
            let granted = timeout(TURN_MAX / 4, &mut permit).await;
            let mut table = self.0.locked();
            let Some(turns) = table.sessions.get_mut(session_id) else {
                return is_shared;
            };
            let Ok(permit) = granted else {
                turns.end_overdue();
                continue;
            };
            turns.holder = permit.ok().map(|permit| Holder {
                node,
                since: Instant::now(),
                _permit: permit,
            });
            return is_shared;
        }
    }

    fn queue_of(&self, session_id: &str) -> Arc<Semaphore> {
        let mut table = self.0.locked();
        if table.sessions.len() >= table.cleanup_at {
            table.sessions.retain(|_, turns| {
                turns.end_overdue();
                !turns.is_unused()
            });
            table.cleanup_at = 2 * table.sessions.len() + 16;
        }
        let turns = table.sessions.entry(session_id.to_owned());
        let turns = turns.or_insert_with(|| SessionTurns {
            queue: Arc::new(Semaphore::new(1)),
            holder: None,
        });
        turns.queue.clone()
    }
}

impl SessionQueues {
    /// Serves the request of a node for a turn.
    pub(crate) async fn give_turn(&self, request: TurnRequest) -> TurnResponse {
        let (session_id, node) = (&request.session_id, request.node_id);
        self.turns.end(session_id, node);
        let is_shared = !request.is_last && self.turns.begin(session_id, node).await;
        TurnResponse {
            // The leader applies a commit before it answers it, so this covers all earlier turns.
            index: self.replica.group.applied_index().get(),
            is_shared,
        }
    }

    /// Ends this node's turn, and waits for its next one, unless that was the last. `None` if the leader gives none.
    pub(super) async fn next_turn(&self, session_id: &str, is_last: bool) -> Option<TurnResponse> {
        let request = TurnRequest {
            session_id: session_id.to_owned(),
            node_id: self.replica.id(),
            is_last,
        };
        let leader = self.replica.group.status().leader?;
        let turn = async {
            match leader == self.replica.id() {
                true => Some(self.give_turn(request).await),
                false => self.peers.turn(leader, request).await,
            }
        };
        timeout(WAIT_MAX, turn).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn nodes_get_the_turn_in_order() {
        let turns = Turns::default();
        assert!(!turns.begin("s", 1).await && !turns.begin("other", 2).await);
        let (mut second, mut third) = (pin!(turns.begin("s", 2)), pin!(turns.begin("s", 3)));
        assert!(poll!(&mut second).is_pending() && poll!(&mut third).is_pending());
        turns.end("s", 3);
        assert!(poll!(&mut second).is_pending(), "node 3 had no turn");
        turns.end("s", 1);
        assert!(poll!(&mut third).is_pending());
        assert!(second.await);
        turns.end("s", 2);
        assert!(third.await);
        turns.end("s", 3);
        turns.end("other", 2);
        assert!(turns.0.locked().sessions.is_empty());
    }

    #[tokio::test]
    async fn the_turns_of_a_dead_node_end_and_are_forgotten() {
        let turns = Turns::default();
        turns.begin("s", 1).await;
        assert!(turns.begin("s", 2).await);
        for number in 0..1_000 {
            let session_id = number.to_string();
            turns.begin(&session_id, 1).await;
            let mut table = turns.0.locked();
            let holder = &mut table.sessions.get_mut(&session_id).unwrap().holder;
            holder.as_mut().unwrap().since -= TURN_MAX;
        }
        assert!(turns.0.locked().sessions.len() < 30);
    }
}
