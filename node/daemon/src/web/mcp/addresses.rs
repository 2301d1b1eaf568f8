//! The addresses of the endpoint, and those at which clients look for it in vain.

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{any, post};
use serde_json::json;

use super::response::{Fault, json_response};
use super::{Endpoint, serve};

/// Add the addresses to those of the console. The wrong ones say the same to everybody, so they need no gate.
pub(crate) fn add_routes(router: Router, endpoint: Arc<Endpoint>) -> Router {
    let endpoint = any(serve).with_state(endpoint);
    router
        .route("/mcp", endpoint.clone())
        .route("/mcp/", endpoint)
        .route(
            "/",
            post(async || elsewhere(StatusCode::METHOD_NOT_ALLOWED)),
        )
        .route("/sse", any(async || elsewhere(StatusCode::NOT_FOUND)))
        .route("/mcp/sse", any(async || elsewhere(StatusCode::NOT_FOUND)))
        .route("/register", post(async || no_oauth()))
}

fn elsewhere(status: StatusCode) -> Response {
    let reason = "this is not the MCP endpoint; hint: use /mcp with the Streamable HTTP transport";
    Fault::request(status, reason).response()
}

/// After status 401, clients try to register for OAuth. They show their users only the error of this attempt.
fn no_oauth() -> Response {
    let error = json!({
        "error": "invalid_client_metadata",
        "error_description": "the token is missing or invalid, and Snakepit does not support OAuth; hint: send a \
            user's token in the header `Authorization: Bearer TOKEN`",
    });
    json_response(StatusCode::BAD_REQUEST, error.to_string())
}
