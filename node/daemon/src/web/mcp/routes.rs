//! Routes for the MCP endpoint, and helpful errors at the paths where clients commonly look for it by mistake.

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{any, post};
use serde_json::json;

use super::response::{RpcError, json_response};
use super::{Endpoint, serve};

/// Adds the MCP routes. The error routes give everyone the same answer, so they need no authentication.
pub(crate) fn add_routes(router: Router, endpoint: Arc<Endpoint>) -> Router {
    let endpoint = any(serve).with_state(endpoint);
    let wrong_root = async || wrong_path(StatusCode::METHOD_NOT_ALLOWED);
    router
        .route("/mcp", endpoint.clone())
        .route("/mcp/", endpoint)
        .route("/", post(wrong_root))
        .route("/sse", any(async || wrong_path(StatusCode::NOT_FOUND)))
        .route("/mcp/sse", any(async || wrong_path(StatusCode::NOT_FOUND)))
        .route("/register", post(async || no_oauth()))
}

fn wrong_path(status: StatusCode) -> Response {
    let reason = "this is not the MCP endpoint; hint: use /mcp with the Streamable HTTP transport";
    RpcError::invalid_request(status, reason).response()
}

/// After a 401, clients try OAuth client registration, and show their users only the error from that attempt.
fn no_oauth() -> Response {
    let error = json!({
        "error": "invalid_client_metadata",
        "error_description": "the token is missing or invalid, and Snakepit does not support OAuth; hint: send a \
            user's token in the header `Authorization: Bearer TOKEN`",
    });
    json_response(StatusCode::BAD_REQUEST, error.to_string())
}
