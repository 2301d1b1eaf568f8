//! When sessions and programs end.

use crate::{ProgramRow, SessionRow};

/// A row that ends by itself when it was not used for its time to live.
pub trait Lifetime {
    /// When it was last used, milliseconds since 1970, and its time to live, in milliseconds. `None` if it does not end by
    /// itself.
    fn last_use(&self) -> Option<(u64, u64)>;

    /// Its id, if it is a session. Open jobs keep a session beyond its deadline.
    fn session_id(&self) -> Option<&str> {
        None
    }

    /// The deadline, milliseconds since 1970. At this moment, the row no longer exists. An outage of all nodes does not
    /// count: at its end, the whole time to live begins again. See [`crate::RowsExt::outage_end_ms`].
    fn deadline_ms(&self, outage_end_ms: u64) -> u64 {
        self.last_use().map_or(u64::MAX, |(used_ms, ttl_ms)| {
            used_ms.max(outage_end_ms).saturating_add(ttl_ms)
        })
    }

    /// The deadline without outages, under which [`crate::RowKey::Deadline`] and [`crate::RowKey::ProgramDeadline`] list
    /// the row.
    fn listed_deadline_ms(&self) -> u64 {
        self.deadline_ms(0)
    }
}

impl Lifetime for SessionRow {
    fn last_use(&self) -> Option<(u64, u64)> {
        Some((self.touched_ms, self.ttl_ms))
    }

    fn session_id(&self) -> Option<&str> {
        Some(&self.id)
    }
}

impl Lifetime for ProgramRow {
    fn last_use(&self) -> Option<(u64, u64)> {
        (self.ttl_ms > 0).then_some((self.updated_ms, self.ttl_ms))
    }
}
