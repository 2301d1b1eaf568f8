//! Finds the attempts that already run when a watch begins, and what they have just saved.

use std::collections::BTreeSet;
use std::sync::Arc;

use snakepit_machine::{JobRow, JobRows as _, Payload};
use snakepit_storage::state_store::is_unavailable;
use snakepit_storage::{StateStore, StateView};

use crate::failure::Failure;
use crate::replica::events::decode_event;
use crate::services::watch::change::{self, Change};

/// How many of its session's latest events a new watch searches for parts that running attempts have just saved, and
/// how many bytes of them. Workers report a saved part right after its commit, so their items end all earlier drafts.
const RECENT_EVENTS_MAX: usize = 256;
const RECENT_BYTES_MAX: usize = 8 << 20;

/// What is going on in a session when its drafts begin.
pub(in crate::services::watch) struct Start {
    /// The position that this describes.
    pub position: u64,
    pub running: Vec<Arc<JobRow>>,
    /// The latest changes to variables by those jobs' attempts.
    pub recent: Vec<Change>,
}

impl Start {
    pub(in crate::services::watch) fn read(
        state: &StateStore,
        rows: &StateView<'_>,
        session_id: &str,
    ) -> Result<Self, Failure> {
        let (position, _) = rows.chain_head()?;
        let (mut running, mut writers) = (Vec::new(), BTreeSet::new());
        for row in rows.open_jobs(Some(session_id), None)? {
            let row = row?;
            if let Some(call_id) = row.attempt_id() {
                // Without a journal, it has saved nothing.
                writers.extend(
                    rows.workflow(session_id, &row.name)?
                        .map(|_| call_id.to_owned()),
                );
                running.push(row);
            }
        }
        let (mut recent, mut next, mut bytes) = (Vec::new(), position, 0);
        for _ in 0..RECENT_EVENTS_MAX {
            if writers.is_empty() || bytes > RECENT_BYTES_MAX {
                break;
            }
            let stored = match state.session_events_back(session_id, next, 1, 0) {
                // Live work doesn't depend on archived events.
                Err(error) if is_unavailable(&error) => None,
                events => events?.pop(),
            };
            let Some(stored) = stored else {
                break;
            };
            (next, bytes) = (stored.position - 1, bytes + stored.bytes.len());
            let event = decode_event(&stored)?;
            if let Payload::JobStarted(started) = &event.payload {
                writers.remove(&started.call_id);
            } else if writers.contains(&event.cause.call_id) {
                let change = change::read(state, &stored, |_| true, &mut Default::default())?;
                recent.extend(change.map(|(_, change)| change));
            }
        }
        Ok(Self {
            position,
            running,
            recent,
        })
    }
}
