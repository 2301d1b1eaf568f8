//! Request statistics: the Prometheus metrics, and an in-memory history of the last hour for the console's charts.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use metrics::{Counter, Histogram, counter, histogram};
use snakepit_proto::bridge::bridge_service_server;
use snakepit_proto::cluster::Sample;
use snakepit_proto::session::sessions_server;
use tonic::Code;

use super::Node;
use super::serve::Method;
use crate::locks::Locked as _;

/// The sampling interval.
const INTERVAL_MS: u64 = 10_000;
const RETENTION_MS: u64 = 3_600_000;
const CHARTED_SERVICES: [&str; 2] = [
    bridge_service_server::SERVICE_NAME,
    sessions_server::SERVICE_NAME,
];

/// The counters since the last sample, and the samples so far.
#[derive(Debug, Default)]
pub(super) struct Activity {
    requests: AtomicU64,
    requests_us: AtomicU64,
    calls: AtomicU64,
    samples: Mutex<Vec<Sample>>,
}

impl Activity {
    /// Records a finished request. The charts ignore requests from other nodes and operators, such as the console's
    /// own.
    pub(super) fn record(&self, method: Method, duration: Duration, code: Code) {
        record_metrics(method.name, duration, code);
        if !CHARTED_SERVICES.contains(&method.service) {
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
    /// Takes samples forever. All nodes sample at the same cluster times, so their samples can be summed.
    pub(crate) async fn sample_activity(self: Arc<Self>) {
        let (activity, group) = (&self.activity, &self.replica.group);
        loop {
            // Sleep until the next multiple of the interval. The 10% margin below keeps a timer that fires slightly
            // early from taking the same sample twice.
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
            // Cluster time stands still without a quorum, and jumps forward after an outage.
            let retention_window = time_ms.saturating_sub(RETENTION_MS)..time_ms;
            samples.retain(|earlier| retention_window.contains(&earlier.time_ms));
            samples.push(sample);
        }
    }
}

/// Metric handles by method and status code.
type Metrics = HashMap<(&'static str, i32), (Counter, Histogram)>;

thread_local! {
    /// Cached, because looking a metric up by name takes longer than updating it.
    static REQUESTS: RefCell<Metrics> = RefCell::default();
}

/// Records a request in the Prometheus metrics.
fn record_metrics(call: &'static str, duration: Duration, code: Code) {
    REQUESTS.with_borrow_mut(|cache| {
        let (requests, seconds) = cache.entry((call, code as i32)).or_insert_with(|| {
            (
                counter!("snakepit_requests_total", "call" => call, "code" => code_name(code)),
                histogram!("snakepit_request_seconds", "call" => call),
            )
        });
        requests.increment(1);
        seconds.record(duration);
    });
}

/// A status code in snake case, such as `invalid_argument`.
fn code_name(code: Code) -> String {
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}
