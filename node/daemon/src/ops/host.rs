//! Refuses requests of web pages that are open in a browser on this machine.

use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use crate::gate::is_local_host;

/// Refuse requests whose `Host` header names a different host.
pub(super) async fn check(request: Request, next: Next) -> Response {
    let host = request.headers().get(header::HOST);
    let is_allowed = host.is_none_or(|host| host.to_str().is_ok_and(is_local_host));
    if is_allowed {
        return next.run(request).await;
    }
    let page = "this address accepts only requests for 127.0.0.1 and localhost\nhint: use one of them in the URL, or set listen.http to an address that is not loopback\n";
    (StatusCode::MISDIRECTED_REQUEST, page).into_response()
}
