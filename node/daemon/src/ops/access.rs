//! Access control for the operations port. Health checks are open to everyone.

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use tonic::{Code, Status};

use crate::failure::to_plain_text;
use crate::gate::{MetricsGate, is_localhost_or_ip};
use crate::listen::{Caller, Remote, Untrusted};

/// The endpoints that need no authentication.
const HEALTH_CHECKS: [&str; 2] = ["/livez", "/readyz"];

/// Rejects the request unless its caller may read metrics.
pub(super) async fn check(
    State(gate): State<MetricsGate>,
    mut request: Request,
    next: Next,
) -> Response {
    if HEALTH_CHECKS.contains(&request.uri().path()) {
        return next.run(request).await;
    }
    let remote = request.extensions().get::<Remote>();
    let caller = remote.map_or(Caller::Untrusted(Untrusted::Anonymous), |remote| {
        remote.caller
    });
    let peer = Remote::address_in(request.extensions());
    match gate.check(caller, peer, request.headers_mut()).await {
        Ok(()) => next.run(request).await,
        Err(status) => denied_response(&status),
    }
}

/// The response for a caller who is denied access.
fn denied_response(status: &Status) -> Response {
    let code = match status.code() {
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    let body = to_plain_text(status);
    // HTTP requires this header with status 401.
    (code, [(header::WWW_AUTHENTICATE, "Bearer")], body).into_response()
}

/// Rejects requests whose `Host` header isn't local, which protects a loopback listener from DNS rebinding.
pub(super) async fn check_host(request: Request, next: Next) -> Response {
    let host = request.headers().get(header::HOST);
    let is_allowed = host.is_none_or(|host| host.to_str().is_ok_and(is_localhost_or_ip));
    if is_allowed {
        return next.run(request).await;
    }
    let body = "this address accepts only requests for 127.0.0.1 and localhost\nhint: use one of them in the URL, or set listen.http to an address that is not loopback\n";
    (StatusCode::MISDIRECTED_REQUEST, body).into_response()
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, to_bytes};
    use axum::{Router, middleware};
    use tower::ServiceExt as _;

    use super::*;

    #[tokio::test]
    async fn a_request_without_a_known_caller_gets_only_health_checks() {
        let router = Router::new().fallback(|| async { "served" });
        let check = middleware::from_fn_with_state(MetricsGate::default(), check);
        let router = router.layer(check);
        for (path, expected) in [
            ("/livez", StatusCode::OK),
            ("/metrics", StatusCode::UNAUTHORIZED),
        ] {
            let mut request = Request::new(Body::empty());
            *request.uri_mut() = path.parse().unwrap();
            let response = router.clone().oneshot(request).await.unwrap();
            assert_eq!(response.status(), expected, "{path}");
            let body = to_bytes(response.into_body(), 1_000).await.unwrap();
            let names_remedy = String::from_utf8_lossy(&body).contains("\nhint: use https");
            assert_eq!(names_remedy, expected != StatusCode::OK, "{body:?}");
        }
    }
}
