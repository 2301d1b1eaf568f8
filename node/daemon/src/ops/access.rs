//! Refuses requests of callers who may not read a page. Health checks are open to all.

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use tonic::{Code, Status};

use crate::failure::plain_page;
use crate::gate::MetricsGate;
use crate::listen::{Caller, Remote, Stranger};

/// The endpoints for everybody.
const HEALTH_CHECKS: [&str; 2] = ["/livez", "/readyz"];

/// Refuse the request if its caller may not read the page.
pub(super) async fn check(
    State(gate): State<MetricsGate>,
    mut request: Request,
    next: Next,
) -> Response {
    if HEALTH_CHECKS.contains(&request.uri().path()) {
        return next.run(request).await;
    }
    let remote = request.extensions().get::<Remote>();
    let caller = remote.map_or(Caller::Stranger(Stranger::Unnamed), |remote| remote.caller);
    match gate.check(caller, request.headers_mut()).await {
        Ok(()) => next.run(request).await,
        Err(status) => refusal(&status),
    }
}

/// The response for a caller who may not read a page.
fn refusal(status: &Status) -> Response {
    let code = match status.code() {
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    let page = plain_page(status);
    // HTTP requires this header together with status 401.
    (code, [(header::WWW_AUTHENTICATE, "Bearer")], page).into_response()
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
            let page = to_bytes(response.into_body(), 1_000).await.unwrap();
            let names_remedy = String::from_utf8_lossy(&page).contains("\nhint: use https");
            assert_eq!(names_remedy, expected != StatusCode::OK, "{page:?}");
        }
    }
}
