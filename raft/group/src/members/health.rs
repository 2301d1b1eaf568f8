//! Watches this node's disk, and gives up leadership if it stalls.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join;

use crate::disk::{SAMPLE_INTERVAL, Sampler, Writes};
use crate::group::Group;
use crate::runtime::{self, planted};
use crate::status::{Role, is_quorum};

/// A stalled leader steps down only for a quorum whose disks are this many times faster. An election needs several
/// fsyncs, so if all disks are slow, it would turn slow writes into an outage.
const FASTER_BY: u32 = 10;

impl Group {
    /// Whether this node's disk has stopped completing writes.
    pub fn is_disk_stalled(&self) -> bool {
        self.inner.channels.reports.disk().is_stalled
    }

    /// Report whether this node is unready while others can work. It claims no jobs then.
    pub fn set_sidelined(&self, is_sidelined: bool) {
        self.inner
            .is_sidelined
            .store(is_sidelined, Ordering::Relaxed);
    }

    /// Whether this node may claim jobs. It reads their arguments from its own data.
    pub fn takes_jobs(&self) -> bool {
        !self.inner.is_sidelined.load(Ordering::Relaxed)
            && !self.is_disk_stalled()
            && !self.inner.trust.is_wrong()
    }

    /// Whether a node responds to this leader, and can store entries.
    pub(crate) fn is_healthy(&self, node: u64) -> bool {
        let report = self.inner.channels.reports.of(node, self.local().id());
        self.responds(node, self.inner.options.lease())
            && !report.is_some_and(|report| report.is_disk_stalled)
    }

    /// Run until the group stops.
    pub(crate) async fn watch_disk(self, log: Writes, state: Writes) {
        planted!(IgnoreStalledDisks => return);
        // A transfer can block on the disk, and sampling must continue meanwhile.
        let watch = join(self.sample_disk(log, state), self.step_down_when_stalled());
        self.inner.stop.run_until_cancelled(watch).await;
    }

    async fn sample_disk(&self, log: Writes, state: Writes) {
        let (mut log, mut state) = (Sampler::new(log), Sampler::new(state));
        loop {
            runtime::sleep(SAMPLE_INTERVAL).await;
            let disk = log.sample().max(state.sample());
            self.inner.channels.reports.set_disk(disk);
        }
    }

    async fn step_down_when_stalled(&self) {
        loop {
            runtime::sleep(SAMPLE_INTERVAL).await;
            if self.is_disk_stalled() && self.leads_faster_quorum() {
                // This node can't store the new term, so it may never learn that the transfer has succeeded. Logging
                // is left to the monitor, because the log file may be on the same disk.
                let _ = self.transfer_leader(None).await;
            }
        }
    }

    fn leads_faster_quorum(&self) -> bool {
        let (status, reports) = (self.status(), &self.inner.channels.reports);
        let latency_max = reports.disk().latency / FASTER_BY;
        let is_faster = |node| {
            let report = reports.of(node, status.node_id).unwrap_or_default();
            let latency = report.disk_latency_ms.map(Duration::from_millis);
            self.is_healthy(node) && latency.is_some_and(|latency| latency <= latency_max)
        };
        status.role == Role::Leader && is_quorum(&status.voter_sets, is_faster)
    }
}
