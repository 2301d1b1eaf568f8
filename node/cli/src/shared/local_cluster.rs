//! What the commands for local clusters share: the --dir option, and their messages at startup and shutdown.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use snakepit_admin::Connect as _;
use snakepit_admin::status::NodeStatus;
use snakepit_client::Client;
use snakepit_local::{Layout, NodeRecord, Record};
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

/// Stop the nodes, and report how each one exited. A second stop signal kills them.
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

/// The directory of a local cluster.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ClusterDir {
    /// Directory of the local cluster [default: snakepit/default in your state directory]
    #[arg(long, env = "SNAKEPIT_CLUSTER_DIR", value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl ClusterDir {
    /// Whether the default directory is used.
    pub fn is_default(&self) -> bool {
        self.dir.is_none()
    }

    pub fn layout(&self) -> Result<Layout> {
        Layout::new(self.dir.as_deref())
    }

    /// The option that other commands need to find the same directory; empty if they need none.
    pub fn option(&self) -> String {
        let variable = std::env::var_os("SNAKEPIT_CLUSTER_DIR");
        match &self.dir {
            Some(dir) if variable.is_none() => format!(" --dir {}", dir.display()),
            _ => String::new(),
        }
    }

    /// A client for the cluster in this directory, and its nodes. Falls back to the usual endpoints, with no known
    /// nodes, if --endpoints is set, if the directory has no cluster, or if there is a login and no --dir.
    pub fn connect(&self, context: &Context) -> Result<(Client, Vec<NodeRecord>)> {
        let is_elsewhere = context.names_endpoints() || (self.is_default() && login::exists());
        if !is_elsewhere && let Some(record) = Record::find(&self.layout()?)? {
            return Ok((context.client_of(&record)?, record.nodes));
        }
        Ok((context.client()?, Vec::new()))
    }
}
