//! The process's Prometheus recorder, and its histogram buckets.

use std::time::Duration;

use metrics::gauge;
use metrics_exporter_prometheus::{
    BuildError, Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};

use super::{help, process};

/// Requests to the operations port, by `path` and `status`.
pub const HTTP_REQUESTS: &str = "snakepit_http_requests_total";

/// Accepted connections, by `listener` and `security`.
pub const CONNECTIONS: &str = "snakepit_connections_total";

/// Days until the node's custom certificate expires.
pub const CERTIFICATE_DAYS: &str = "snakepit_certificate_remaining_days";

/// Always 1. Its labels give the build's version, profile and target.
pub(super) const BUILD_INFO: &str = "snakepit_build_info";

/// How often histogram samples are aggregated. Until then, each sample takes up memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Buckets for `*_seconds`, from a task wake-up to a long tool call.
const SECONDS_BUCKETS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5,
    1.0, 2.5, 5.0, 10.0, 30.0, 60.0,
];

/// Buckets for all other histograms, which count the items in a batch.
const COUNT_BUCKETS: &[f64] = &[
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 4096.0, 16_384.0,
];

/// A handle to the process's metrics. Cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    handle: PrometheusHandle,
}

impl Metrics {
    /// Installs the global recorder. Call this once, before any metric is recorded, and then run [`Self::upkeep`].
    pub fn install() -> Result<Self, BuildError> {
        let (recorder, metrics) = Self::build()?;
        metrics::set_global_recorder(recorder)?;
        describe();
        Ok(metrics)
    }

    /// Creates a recorder without installing it. Tests use it with `metrics::with_local_recorder`.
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

    /// Renders all metrics in the Prometheus text format, after refreshing the process metrics. One that can't be read
    /// keeps its last value. The recorder can't remove a series, so set a gauge to NaN to leave it out.
    pub fn render(&self) -> String {
        for (name, value) in process::gauges() {
            if let Some(value) = value {
                gauge!(name).set(value);
            }
        }
        // The recorder only supports integer counters, so CPU time is recorded as a gauge and relabeled here.
        let [gauge, counter] =
            ["gauge", "counter"].map(|kind| format!("# TYPE {} {kind}\n", process::CPU_SECONDS));
        let page = self.handle.render().replacen(&gauge, &counter, 1);
        let lines = page.split_inclusive('\n');
        lines.filter(|line| !line.ends_with("} NaN\n")).collect()
    }

    /// Aggregates histogram samples periodically.
    pub async fn upkeep(self) {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            self.handle.run_upkeep();
        }
    }
}

/// Registers the metrics' descriptions, and records those that never change.
pub(super) fn describe() {
    help::describe();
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
