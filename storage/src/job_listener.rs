//! Tells the node which queues, timers, attempts, pauses and stopped jobs a write has changed, so that it need not search them.

use std::fmt;
use std::sync::Mutex;

use snakepit_machine::{Changes, Row, RowKey};

use crate::sync::lock;
use crate::traits::JobListener;

/// The listener of one store, if it has one.
#[derive(Default)]
pub(crate) struct ListenerSlot(Mutex<Option<JobListener>>);

impl ListenerSlot {
    pub(crate) fn set(&self, listener: JobListener) {
        *lock(&self.0) = Some(listener);
    }

    /// Pass on the result of [`watched_rows`]. The rows must already be written.
    pub(crate) fn tell(&self, rows: &[(RowKey, Option<Row>)]) {
        if !rows.is_empty()
            && let Some(listener) = &*lock(&self.0)
        {
            listener(rows);
        }
    }
}

impl fmt::Debug for ListenerSlot {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ListenerSlot").finish_non_exhaustive()
    }
}

/// The changes that a listener gets. No prefix covers these rows, so they are only deleted one by one.
pub(crate) fn watched_rows(changes: &Changes) -> Vec<(RowKey, Option<Row>)> {
    let rows = changes.rows.iter().filter(|(key, row)| {
        matches!(
            key,
            RowKey::Ready(_) | RowKey::JobTimer(..) | RowKey::Attempt(_) | RowKey::Pauses
        ) || matches!((key, row), (RowKey::Job(..), Some(Row::Job(job))) if job.is_stopped())
    });
    rows.map(|(key, row)| (key.clone(), row.clone())).collect()
}
