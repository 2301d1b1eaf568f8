//! The HTTP server: health checks for orchestrators, metrics for Prometheus. It responds even if the node is not ready,
//! because it needs the replicated state only for the tokens of users.

mod access;
pub(crate) mod health;
mod host;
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
use crate::ops::health::ReadyChecks;
use crate::telemetry::Metrics;

/// Time that running requests have to finish after `stop`.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// Serve HTTP until `stop`.
///
/// # Errors
///
/// The listener has no local address.
pub(crate) async fn serve(
    listener: Listener,
    checks: Arc<dyn ReadyChecks>,
    metrics: Metrics,
    gate: MetricsGate,
    stop: CancellationToken,
) -> io::Result<()> {
    let access = middleware::from_fn_with_state(gate, access::check);
    let mut router = routes::router(checks, metrics).layer(access);
    if listener.address()?.ip().is_loopback() {
        router = router.layer(middleware::from_fn(host::check));
    }
    serve_http(listener, router, stop, STOP_GRACE).await
}
