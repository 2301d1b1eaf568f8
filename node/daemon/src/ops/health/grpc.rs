//! The gRPC health service for clients, which reports the same as `/readyz`.

use std::sync::Arc;
use std::time::Duration;

use snakepit_proto::bridge::bridge_service_server as bridge;
use snakepit_proto::cluster::{audit_server as audit, cluster_server as cluster};
use snakepit_proto::session::sessions_server as sessions;
use snakepit_proto::worker::worker_service_server as worker;
use tokio_util::sync::CancellationToken;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use super::{ReadinessChecks, is_ready};

/// How often the checks run.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The service names to report. The empty name stands for the whole server.
const NAMES: [&str; 6] = [
    "",
    bridge::SERVICE_NAME,
    sessions::SERVICE_NAME,
    cluster::SERVICE_NAME,
    audit::SERVICE_NAME,
    worker::SERVICE_NAME,
];

/// Keeps the reported status up to date until the node stops.
pub async fn report_health(
    reporter: HealthReporter,
    checks: Arc<dyn ReadinessChecks>,
    stop: CancellationToken,
) {
    let mut reported = None;
    loop {
        let is_stopping = stop.is_cancelled();
        let status = match !is_stopping && is_ready(&checks.checks()) {
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        };
        if reported != Some(status) {
            for name in NAMES {
                reporter.set_service_status(name, status).await;
            }
            reported = Some(status);
        }
        if is_stopping {
            return;
        }
        let pause = tokio::time::sleep(CHECK_INTERVAL);
        let _ = stop.run_until_cancelled(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tonic::Request;
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_server::Health as _;
    use tonic_health::server::HealthService;

    use super::*;
    use crate::ops::health::{Check, CheckStatus};

    #[derive(Default)]
    struct Checks(AtomicBool);

    impl ReadinessChecks for Checks {
        fn checks(&self) -> Vec<Check> {
            vec![Check {
                name: "leader",
                verdict: CheckStatus::pass_if(self.0.load(Ordering::Relaxed)),
                detail: String::new(),
            }]
        }
    }

    /// Waits until every service has the expected status.
    async fn wait_for(health: &HealthService, expected: ServingStatus) {
        for name in NAMES {
            loop {
                let service = name.to_owned();
                let request = Request::new(HealthCheckRequest { service });
                let response = health.check(request).await;
                if response.is_ok_and(|response| response.get_ref().status == expected as i32) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }

    #[tokio::test]
    async fn all_services_are_as_healthy_as_the_node() {
        let reporter = HealthReporter::new();
        let health = HealthService::from_health_reporter(reporter.clone());
        let (checks, stop) = (Arc::new(Checks::default()), CancellationToken::new());
        let report = tokio::spawn(report_health(reporter, checks.clone(), stop.clone()));
        wait_for(&health, ServingStatus::NotServing).await;
        checks.0.store(true, Ordering::Relaxed);
        wait_for(&health, ServingStatus::Serving).await;
        stop.cancel();
        wait_for(&health, ServingStatus::NotServing).await;
        report.await.unwrap();
    }
}
