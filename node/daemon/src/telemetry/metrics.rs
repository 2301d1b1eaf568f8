//! The Prometheus recorder of the process, and the buckets of its histograms.

use std::time::Duration;

use metrics::gauge;
use metrics_exporter_prometheus::{
    BuildError, Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};

use super::{help, process};

/// Requests to the HTTP listener, by `path` and `status`.
pub const HTTP_REQUESTS: &str = "snakepit_http_requests_total";

/// Accepted connections, by `listener` and `security`.
pub const CONNECTIONS: &str = "snakepit_connections_total";

/// Days until the node's own certificate ends.
pub const CERTIFICATE_DAYS: &str = "snakepit_certificate_remaining_days";

/// Always 1. The labels contain the version, profile and target of the build.
pub(super) const BUILD_INFO: &str = "snakepit_build_info";

/// Time between two aggregations of histogram samples. Until then, each sample takes memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Upper bounds of `*_seconds`: from the wake-up of a task to a long tool call.
const SECONDS_BUCKETS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5,
    1.0, 2.5, 5.0, 10.0, 30.0, 60.0,
];

/// Upper bounds of all other histograms. These count the items of a batch.
const COUNT_BUCKETS: &[f64] = &[
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 4096.0, 16_384.0,
];

/// The metrics of the process; cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    handle: PrometheusHandle,
}

impl Metrics {
    /// Install the recorder of this process. Call this once, before the first metric is recorded, and run
    /// [`Self::upkeep`].
    ///
    /// # Errors
    ///
    /// A recorder is already installed.
    pub fn install() -> Result<Self, BuildError> {
        let (recorder, metrics) = Self::build()?;
        metrics::set_global_recorder(recorder)?;
        describe();
        Ok(metrics)
    }

    /// Create a recorder without installing it. Tests use it with `metrics::with_local_recorder`.
    ///
    /// # Errors
    ///
    /// The recorder does not accept the buckets.
    pub fn build() -> Result<(PrometheusRecorder, Self), BuildError> {
        // From a small command to the largest message: 64 B to 64 MiB.
        let bytes_buckets: Vec<f64> = (3..=13).map(|power| 4_f64.powi(power)).collect();
        let recorder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), SECONDS_BUCKETS)?
            .set_buckets_for_metric(Matcher::Suffix("_bytes".to_owned()), &bytes_buckets)?
            .set_buckets(COUNT_BUCKETS)?
            .build_recorder();
        let handle = recorder.handle();
        Ok((recorder, Self { handle }))
    }

    /// All metrics in the Prometheus text format. Updates the metrics of the process first. A metric that cannot be read
    /// keeps its last value.
    pub fn render(&self) -> String {
        for (name, value) in process::gauges() {
            if let Some(value) = value {
                gauge!(name).set(value);
            }
        }
        // The recorder accepts only whole numbers for counters.
        let [gauge, counter] =
            ["gauge", "counter"].map(|kind| format!("# TYPE {} {kind}\n", process::CPU_SECONDS));
        self.handle.render().replacen(&gauge, &counter, 1)
    }

    /// Aggregate histogram samples every five seconds.
    pub async fn upkeep(self) {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            self.handle.run_upkeep();
        }
    }
}

/// Register the descriptions of metrics, and record the metrics that never change.
pub(super) fn describe() {
    help::describe();
    snakepit_pool::describe_metrics();
    let profile = if cfg!(debug_assertions) {
        "debug"
    } else {
        "release"
    };
    gauge!(
        BUILD_INFO,
        "version" => env!("CARGO_PKG_VERSION"),
        "profile" => profile,
        "target" => format!("{}-{}", std::env::consts::ARCH, std::env::consts::OS),
    )
    .set(1.0);
}
