//! The server for MCP clients and browsers.

use std::sync::Arc;

use axum::Router;
use axum::routing::any;
use tokio_util::sync::CancellationToken;

use crate::gate::{Users, WebGate};
use crate::listen::{Listener, REQUESTS_GRACE, serve_http};
use crate::mcp;
use crate::services::Node;

/// Serve MCP clients and browsers until `stop`.
pub(crate) async fn serve(
    node: Arc<Node>,
    users: Arc<Users>,
    listener: Listener,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let gate = WebGate::new(&node.replica.settings, Some(users));
    let endpoint = mcp::Endpoint::new(node, gate);
    let router = Router::new().route("/mcp", any(mcp::serve).with_state(endpoint));
    Ok(serve_http(listener, router, stop, REQUESTS_GRACE).await?)
}
