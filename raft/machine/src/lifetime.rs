//! When sessions and programs end.
//!
//! An outage changes one row, so the index of deadlines can be too early. When an entry is due but its session or program is
//! still alive, an event moves the entry, and an *extension* row records where it is.

use crate::{OutagesRow, ProgramRow, RowKey, SessionRow};

/// A row that ends by itself when it was not used for its time to live.
pub trait Lifetime {
    /// When it was last used, milliseconds since 1970, and its time to live, in milliseconds. `None` if it does not end by
    /// itself.
    fn last_use(&self) -> Option<(u64, u64)>;

    /// Its id, if it is a session. Open jobs keep a session beyond its deadline.
    fn session_id(&self) -> Option<&str> {
        None
    }

    /// The key that lists it under a deadline.
    fn deadline_key(&self, deadline_ms: u64) -> RowKey;

    /// The key of its extension.
    fn extension_key(&self) -> RowKey;

    /// The deadline, milliseconds since 1970. At this moment, the row no longer exists.
    fn deadline_ms(&self, outages: &OutagesRow) -> u64 {
        self.last_use().map_or(u64::MAX, |(used_ms, ttl_ms)| {
            let downtime_ms = outages.downtime_since_ms(used_ms);
            let deadline_ms = self.own_deadline_ms().saturating_add(downtime_ms);
            deadline_ms.max(outages.grace_end_ms(ttl_ms))
        })
    }

    /// The deadline without outages. The row is listed under it unless it has an extension.
    fn own_deadline_ms(&self) -> u64 {
        self.last_use()
            .map_or(u64::MAX, |(used_ms, ttl_ms)| used_ms.saturating_add(ttl_ms))
    }
}

impl Lifetime for SessionRow {
    fn last_use(&self) -> Option<(u64, u64)> {
        Some((self.touched_ms, self.ttl_ms))
    }

    fn session_id(&self) -> Option<&str> {
        Some(&self.id)
    }

    fn deadline_key(&self, deadline_ms: u64) -> RowKey {
        RowKey::Deadline(deadline_ms, self.id.clone())
    }

    fn extension_key(&self) -> RowKey {
        RowKey::SessionExtension(self.id.clone())
    }
}

impl Lifetime for ProgramRow {
    fn last_use(&self) -> Option<(u64, u64)> {
        (self.ttl_ms > 0).then_some((self.updated_ms, self.ttl_ms))
    }

    fn deadline_key(&self, deadline_ms: u64) -> RowKey {
        RowKey::ProgramDeadline(deadline_ms, self.id.clone())
    }

    fn extension_key(&self) -> RowKey {
        RowKey::ProgramExtension(self.id.clone())
    }
}
