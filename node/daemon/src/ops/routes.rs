//! The endpoints of the operations port.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::ops::health::{Check, CheckStatus, ReadinessChecks, report};
use crate::telemetry::{HTTP_REQUESTS, Metrics};

/// The endpoint list that `/` shows.
const ENDPOINTS: &str = "\
/livez           200 while the process runs
/readyz          200 if the node can serve, otherwise 503; ?verbose lists the checks,
                 ?pools or ?pools=a,b also requires a ready worker in all pools, or in these
/metrics         metrics in the Prometheus text format
";

/// The content type of the Prometheus text format.
const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(super) fn router(checks: Arc<dyn ReadinessChecks>, metrics: Metrics) -> Router {
    Router::new()
        .route("/", get(index))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz).with_state(checks))
        .route("/metrics", get(scrape).with_state(metrics))
        .fallback(not_found)
}

async fn index() -> Response {
    let version = env!("CARGO_PKG_VERSION");
    let body = format!("snakepit {version}\n\n{ENDPOINTS}");
    respond("/", StatusCode::OK, body)
}

async fn livez() -> Response {
    respond("/livez", StatusCode::OK, "ok".to_owned())
}

async fn readyz(
    State(checks): State<Arc<dyn ReadinessChecks>>,
    Query(query): Query<HashMap<String, String>>,
) -> Response {
    let mut results = checks.checks();
    if let Some(names) = query.get("pools") {
        let names: Vec<_> = names.split(',').filter(|name| !name.is_empty()).collect();
        let detail = checks.unready_pools(&names);
        results.push(Check {
            name: "pools",
            verdict: CheckStatus::pass_if(detail.is_empty()),
            detail,
        });
    }
    let (status, body) = match report(&results) {
        // Always list the checks when the node isn't ready, to show which one failed.
        (false, body) => (StatusCode::SERVICE_UNAVAILABLE, body),
        (true, body) if query.contains_key("verbose") => (StatusCode::OK, body),
        (true, _) => (StatusCode::OK, "ok".to_owned()),
    };
    respond("/readyz", status, body)
}

async fn scrape(State(metrics): State<Metrics>) -> Response {
    let response = respond("/metrics", StatusCode::OK, metrics.render());
    ([(header::CONTENT_TYPE, METRICS_TYPE)], response).into_response()
}

async fn not_found(uri: Uri) -> Response {
    let hint = match uri.path() {
        "/healthz" | "/health" | "/live" | "/ping" => "did you mean /livez?",
        "/ready" => "did you mean /readyz?",
        path if path.starts_with("/v1") => {
            "the HTTP API is served on listen.web, in a local cluster 100 ports higher; this address has:"
        }
        _ => "gRPC is served on the client address; this address has:",
    };
    let body = format!("not found\nhint: {hint}\n\n{ENDPOINTS}");
    respond("other", StatusCode::NOT_FOUND, body)
}

/// Builds a plain-text response, and counts the request by endpoint and status.
fn respond(path: &'static str, status: StatusCode, body: String) -> Response {
    let code = status.as_str().to_owned();
    metrics::counter!(HTTP_REQUESTS, "path" => path, "status" => code).increment(1);
    let type_and_cache = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (status, type_and_cache, body).into_response()
}
