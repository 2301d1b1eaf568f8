//! The activity of this node in the last hour, for the charts of the console. It is kept in memory only.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use snakepit_proto::bridge::bridge_service_server;
use snakepit_proto::cluster::Sample;
use snakepit_proto::session::sessions_server;

use super::Node;
use super::serve::Method;
use crate::locks::Locked as _;

/// Time between two samples.
const INTERVAL_MS: u64 = 10_000;
const KEPT_MS: u64 = 3_600_000;

/// What has happened since the last sample, and all samples.
#[derive(Debug, Default)]
pub(super) struct Activity {
    requests: AtomicU64,
    requests_us: AtomicU64,
    calls: AtomicU64,
    samples: Mutex<Vec<Sample>>,
}

impl Activity {
    /// Count a request that has ended. Requests of nodes and operators, such as those of the console, do not count.
    pub(super) fn count(&self, method: Method, duration: Duration) {
        if ![
            bridge_service_server::SERVICE_NAME,
            sessions_server::SERVICE_NAME,
        ]
        .contains(&method.service)
        {
            return;
        }
        if method.name.starts_with("Execute") {
            self.calls.fetch_add(1, Ordering::Relaxed);
        } else {
            self.requests.fetch_add(1, Ordering::Relaxed);
            self.requests_us
                .fetch_add(duration.as_micros() as u64, Ordering::Relaxed);
        }
    }

    pub(super) fn samples(&self) -> MutexGuard<'_, Vec<Sample>> {
        self.samples.locked()
    }
}

impl Node {
    /// Take samples for ever. All nodes do this at the same times of the cluster, so that their samples can be added.
    pub(crate) async fn sample_activity(self: Arc<Self>) {
        let (activity, group) = (&self.activity, &self.replica.group);
        loop {
            // A timer that ends a little early must not take a second sample.
            let now_ms = group.now_ms();
            if now_ms == 0 {
                tokio::time::sleep(Duration::from_millis(INTERVAL_MS / 100)).await;
                continue;
            }
            let time_ms = (now_ms + INTERVAL_MS / 10).next_multiple_of(INTERVAL_MS);
            tokio::time::sleep(Duration::from_millis(time_ms - now_ms)).await;
            let pools = self.pools.stats();
            let sample = Sample {
                time_ms,
                requests: activity.requests.swap(0, Ordering::Relaxed),
                requests_us: activity.requests_us.swap(0, Ordering::Relaxed),
                calls: activity.calls.swap(0, Ordering::Relaxed),
                queued: pools.iter().map(|pool| pool.queued).sum(),
                workers_ready: pools.iter().map(|pool| pool.ready).sum(),
            };
            let mut samples = activity.samples();
            // The time of the cluster stands still without a majority, and jumps forward after an outage.
            let kept = time_ms.saturating_sub(KEPT_MS)..time_ms;
            samples.retain(|earlier| kept.contains(&earlier.time_ms));
            samples.push(sample);
        }
    }
}
