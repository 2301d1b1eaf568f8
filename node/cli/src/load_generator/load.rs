//! A closed loop: each client starts its next operation when the previous one has ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Lowest latency that differs from 0, in nanoseconds.
const LATENCY_MIN_NS: u64 = 1_000;
/// Highest recorded latency, in nanoseconds. Longer ones count as this.
const LATENCY_MAX_NS: u64 = 120_000_000_000;
const SIGNIFICANT_DIGITS: u8 = 3;
/// Pause of a client after a failed operation, so that it does not retry in a tight loop.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(10);
/// Time for running operations to end: after `stop`, or beyond their timeout.
const STOP_GRACE: Duration = Duration::from_secs(1);

/// An operation that a client repeats.
pub trait Operation: Send + 'static {
    /// Run the operation once. An error is one of a few words, the kind of failure.
    fn run(&mut self) -> impl Future<Output = Result<(), String>> + Send;
}

/// Times of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Time that the clients run before the measurement begins.
    pub warmup: Duration,
    /// Length of the measurement.
    pub duration: Duration,
    /// Time limit of one operation.
    pub timeout: Duration,
}

/// Number of operations and errors, and latencies.
#[derive(Clone, Debug)]
pub struct Tally {
    /// Length of the measurement.
    pub elapsed: Duration,
    /// Number of operations that succeeded within it.
    pub operations: u64,
    /// Number of failed operations by kind of error.
    pub errors: BTreeMap<String, u64>,
    /// Latencies of successful operations that started within it, in nanoseconds.
    pub latency_ns: Histogram<u64>,
}

impl Default for Tally {
    fn default() -> Self {
        let latency_ns =
            Histogram::new_with_bounds(LATENCY_MIN_NS, LATENCY_MAX_NS, SIGNIFICANT_DIGITS);
        Self {
            elapsed: Duration::ZERO,
            operations: 0,
            errors: BTreeMap::new(),
            latency_ns: latency_ns.expect("the bounds are valid"),
        }
    }
}

impl Tally {
    /// Count a failed operation.
    fn fail(&mut self, kind: &str) {
        *self.errors.entry(kind.to_owned()).or_default() += 1;
    }
}

/// What the clients share.
struct Window {
    begin: Instant,
    is_over: AtomicBool,
    tally: Mutex<Tally>,
}

/// Run all clients until the time is over or `stop` ends.
pub async fn run_load<O: Operation>(
    clients: Vec<O>,
    timing: Timing,
    stop: impl Future<Output = ()>,
) -> Tally {
    let begin = Instant::now() + timing.warmup;
    let window = Arc::new(Window {
        begin,
        is_over: AtomicBool::new(false),
        tally: Mutex::default(),
    });
    let mut running = JoinSet::new();
    for client in clients {
        running.spawn(work(client, timing.timeout, Arc::clone(&window)));
    }
    // Wait for operations that still run. Otherwise the slowest ones would be missing from the results.
    let grace = tokio::select! {
        () = sleep_until(begin + timing.duration) => timing.timeout + STOP_GRACE,
        () = stop => STOP_GRACE,
    };
    window.is_over.store(true, Ordering::Relaxed);
    let elapsed = Instant::now().saturating_duration_since(begin);
    let ended = async { while running.join_next().await.is_some() {} };
    let _ = timeout(grace, ended).await;
    let tally = window.tally.lock().clone();
    Tally { elapsed, ..tally }
}

async fn work<O: Operation>(mut client: O, limit: Duration, window: Arc<Window>) {
    while !window.is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        let outcome = timeout(limit, client.run()).await;
        let latency_ns = u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let result = outcome.unwrap_or_else(|_| Err("timeout".to_owned()));
        let is_measured = began >= window.begin;
        match result {
            Ok(()) if is_measured => {
                let mut tally = window.tally.lock();
                // If it ended after the measurement, only its latency counts.
                tally.operations += u64::from(!window.is_over.load(Ordering::Relaxed));
                tally.latency_ns.saturating_record(latency_ns);
            }
            Ok(()) => {}
            Err(kind) => {
                if is_measured {
                    window.tally.lock().fail(&kind);
                }
                sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
    }
}

/// One measurement and its results.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// Name of the operation.
    pub op: String,
    /// Number of clients that ran it at the same time.
    pub clients: usize,
    /// Size of a value in bytes.
    pub value_bytes: usize,
    /// Number of connections that the clients shared.
    pub connections: usize,
    /// Length of the measurement in seconds.
    pub elapsed_s: f64,
    /// Number of operations that succeeded.
    pub operations: u64,
    /// The same per second.
    pub operations_per_s: f64,
    /// Number of values that one operation reads or writes: always 1. Fields of JSON output are never removed.
    pub items: usize,
    /// Equal to `operations_per_s`.
    pub items_per_s: f64,
    /// Number of failed operations by kind of error.
    pub errors: BTreeMap<String, u64>,
    /// Time from the start of an operation to its response, in microseconds: `mean`, `max` and percentiles.
    pub latency_us: BTreeMap<&'static str, f64>,
}

impl Row {
    /// The results of a measurement.
    pub fn new(
        op: &str,
        clients: usize,
        value_bytes: usize,
        connections: usize,
        tally: Tally,
    ) -> Self {
        let latency = &tally.latency_ns;
        let elapsed_s = tally.elapsed.as_secs_f64();
        let percentile = |quantile: f64| latency.value_at_quantile(quantile) as f64;
        let latency_ns = [
            ("mean", latency.mean()),
            ("p50", percentile(0.5)),
            ("p90", percentile(0.9)),
            ("p99", percentile(0.99)),
            ("p99_9", percentile(0.999)),
            ("max", latency.max() as f64),
        ];
        let operations_per_s = match tally.operations {
            0 => 0.0,
            operations => operations as f64 / elapsed_s,
        };
        Self {
            op: op.to_owned(),
            clients,
            value_bytes,
            connections,
            elapsed_s,
            operations: tally.operations,
            operations_per_s,
            items: 1,
            items_per_s: operations_per_s,
            latency_us: latency_ns.map(|(name, ns)| (name, ns / 1_000.0)).into(),
            errors: tally.errors,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);
    const NAP: Duration = Duration::from_millis(2);

    /// Runs ten operations, of which every fifth fails. It then reports that, and hangs.
    struct TenNaps {
        count: u32,
        done: Arc<Notify>,
    }

    impl Operation for TenNaps {
        async fn run(&mut self) -> Result<(), String> {
            if self.count == 10 {
                self.done.notify_one();
                std::future::pending::<()>().await;
            }
            sleep(NAP).await;
            self.count += 1;
            match self.count.is_multiple_of(5) {
                true => Err("fifth".to_owned()),
                false => Ok(()),
            }
        }
    }

    /// The load stops after a count, so the machine's speed makes no difference.
    async fn measure(warmup: Duration) -> Tally {
        let timing = Timing {
            warmup,
            duration: HOUR,
            timeout: HOUR,
        };
        let done = Arc::new(Notify::new());
        let client = TenNaps {
            count: 0,
            done: done.clone(),
        };
        run_load(vec![client], timing, done.notified()).await
    }

    #[tokio::test]
    async fn operations_in_the_warmup_are_not_measured() {
        let tally = measure(HOUR).await;
        assert_eq!((tally.operations, tally.elapsed), (0, Duration::ZERO));
        assert!(tally.errors.is_empty() && tally.latency_ns.is_empty());
    }

    #[tokio::test]
    async fn stop_ends_the_load() {
        let tally = measure(Duration::ZERO).await;
        assert_eq!((tally.operations, tally.errors["fifth"]), (8, 2));
        assert!((10 * NAP..HOUR).contains(&tally.elapsed));
        assert!(tally.latency_ns.min() > 1_900_000);
    }

    #[tokio::test]
    async fn the_load_ends_after_its_duration() {
        let timing = Timing {
            warmup: NAP,
            duration: 10 * NAP,
            timeout: NAP,
        };
        let client = TenNaps {
            count: 0,
            done: Arc::default(),
        };
        let tally = run_load(vec![client], timing, std::future::pending()).await;
        assert!(tally.elapsed >= timing.duration);
    }
}
