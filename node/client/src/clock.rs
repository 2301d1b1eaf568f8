//! The cluster's time, which stamps all events. This machine's clock can differ from it, so ages and relative times such as
//! "ten minutes ago" are measured by the cluster's.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::UNIX_EPOCH;

use crate::Client;
use crate::error::Result;

/// The cluster's time minus this machine's. A process works with one cluster, so all its clients share this.
static OFFSET_MS: AtomicI64 = AtomicI64::new(0);

/// The cluster's time in milliseconds since 1970, according to the latest status of a node. Before the first one, this is
/// the time of this machine.
pub fn now_ms() -> u64 {
    local_ms().saturating_add_signed(OFFSET_MS.load(Ordering::Relaxed))
}

/// Record the time in a status that has just arrived. Nodes of 0.10.0 send 0.
pub(crate) fn record(time_ms: u64) {
    if time_ms > 0 {
        let offset_ms = time_ms.wrapping_sub(local_ms()).cast_signed();
        OFFSET_MS.store(offset_ms, Ordering::Relaxed);
    }
}

fn local_ms() -> u64 {
    let elapsed = UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

impl Client {
    /// Ask a node for the cluster's time, in milliseconds since 1970. [`now_ms`] follows it from then on.
    pub async fn read_clock(&self) -> Result<u64> {
        self.status().await?;
        Ok(now_ms())
    }
}
