//! The operations port: health checks for orchestrators (`health`), and metrics for Prometheus. It responds even when
//! the node isn't ready, because it only needs the replicated state to verify tokens.

mod access;
pub(crate) mod health;

mod routes;

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::middleware;
use tokio_util::sync::CancellationToken;

use crate::gate::MetricsGate;
use crate::listen::{Listener, serve_http};
use crate::ops::health::ReadinessChecks;
use crate::telemetry::Metrics;

/// How long running requests get to finish after `stop`.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// Serves the operations port until `stop`. Fails only if the listener has no local address.
pub(crate) async fn serve(
    listener: Listener,
    checks: Arc<dyn ReadinessChecks>,
    metrics: Metrics,
    gate: MetricsGate,
    stop: CancellationToken,
) -> io::Result<()> {
    let access = middleware::from_fn_with_state(gate, access::check);
    let mut router = routes::router(checks, metrics).layer(access);
    if listener.address()?.ip().is_loopback() {
        router = router.layer(middleware::from_fn(access::check_host));
    }
    serve_http(listener, router, stop, STOP_GRACE).await
}
