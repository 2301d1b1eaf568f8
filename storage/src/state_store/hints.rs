//! What a generation of the state remembers only to save reads. The defaults are right for any rows.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use snakepit_machine::{Changes, RowKey};

use crate::sync::lock;

#[derive(Default)]
pub(super) struct Hints {
    pub session_deadlines: DeadlineBound,
    pub program_deadlines: DeadlineBound,
    /// The position in the job index's mark, as the last apply has set it.
    pub indexed_position: AtomicU64,
    /// The job index has no pending range of deleted jobs before this key.
    pub last_cleared: Mutex<Vec<u8>>,
}

impl Hints {
    /// Must be called after the changes are written.
    pub(super) fn note_deadlines(&self, changes: &Changes) {
        for (key, row) in &changes.rows {
            let (bound, time_ms) = match (key, row) {
                (RowKey::Deadline(time_ms, _), Some(_)) => (&self.session_deadlines, time_ms),
                (RowKey::ProgramDeadline(time_ms, _), Some(_)) => {
                    (&self.program_deadlines, time_ms)
                }
                _ => continue,
            };
            bound.written_ms.fetch_min(*time_ms, Ordering::AcqRel);
        }
    }
}

/// A lower bound of the deadlines in a column, so that sweeps don't step over the same tombstones again and again.
#[derive(Default)]
pub(super) struct DeadlineBound {
    /// The bound that the last search has found.
    searched_ms: Mutex<u64>,
    /// The earliest deadline written since that search began. It is separate, so that applies never wait for a search.
    written_ms: AtomicU64,
}

impl DeadlineBound {
    /// Find the ids that are due by `now_ms`. `read` gets the bound, and returns the first deadlines from there to `now_ms`
    /// in the latest rows, with their ids.
    pub(super) fn search(
        &self,
        now_ms: u64,
        read: impl FnOnce(u64) -> io::Result<Vec<(u64, String)>>,
    ) -> io::Result<Vec<String>> {
        let mut bound_ms = lock(&self.searched_ms);
        *bound_ms = self
            .written_ms
            .swap(u64::MAX, Ordering::AcqRel)
            .min(*bound_ms);
        if *bound_ms > now_ms {
            return Ok(Vec::new());
        }
        let due = read(*bound_ms)?;
        *bound_ms = due
            .first()
            .map_or(now_ms.saturating_add(1), |(time_ms, _)| *time_ms);
        Ok(due.into_iter().map(|(_, id)| id).collect())
    }
}
