//! Messages of the commands that run a local cluster until Ctrl-C.

use std::time::Duration;

use serde_json::json;
use snakepit_admin::status::NodeStatus;
use snakepit_local::Record;
use tokio::sync::watch;

use crate::input::login;
use crate::input::signals::stop_requested;
use crate::{Context, Result, note};

/// Say how to connect to the nodes.
pub(crate) fn note_addresses(record: &Record, nodes: &[NodeStatus]) {
    let endpoints = record.endpoints();
    note!("\nto connect clients: export SNAKEPIT_ENDPOINTS={endpoints}");
    if let Some(web) = nodes.iter().find_map(NodeStatus::web) {
        note!("in a browser:       http://{web}/");
        note!("the HTTP API:       http://{web}/v1/openapi.json");
        let server = json!({"type": "http", "url": format!("http://{web}/mcp")});
        note!(
            "for MCP clients:    {}",
            json!({"mcpServers": {"snakepit": server}})
        );
    }
    if record.address.is_some() {
        note!("to add other machines: snakepit cluster invite");
    }
    if login::exists() {
        note!(
            "warning: without this variable, commands connect to the cluster you are logged in to; `snakepit logout` removes the login"
        );
    }
}

/// Stop the nodes, and say how each has ended. A second stop signal kills them.
pub(crate) async fn stop_nodes(
    context: &Context,
    record: &Record,
    stop: watch::Receiver<u32>,
) -> Result {
    note!("stopping the cluster; press Ctrl-C again to kill the nodes");
    let members = context.members(Duration::ZERO);
    for (id, result) in members.stop_all(record, stop_requested(stop, 2)).await? {
        note!("node {id} {result}");
    }
    Ok(())
}
