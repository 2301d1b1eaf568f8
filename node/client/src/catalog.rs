//! Lists the tools of a cluster, and looks up a tool's description.

use std::time::Duration;

use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::cluster::{ListToolsRequest, cluster_client::ClusterClient as Cluster};
use snakepit_proto::tools::ANY_TOOL;
use tokio::time::{Instant, sleep};

use crate::call::rpc;
use crate::error::Result;
use crate::{Client, ClientError, Indexed, Pool};

/// Maximum time to wait for a tool whose pool is starting. A call would wait for it too.
const START_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A tool, and the nodes whose workers offer it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tool {
    /// Name, description and parameters of the tool.
    pub spec: ToolSpec,
    /// Nodes whose workers offer the tool.
    pub nodes: Vec<u64>,
}

impl Client {
    /// List the tools of all nodes that the current node can reach.
    pub async fn list_tools(&self) -> Result<Indexed<Vec<Tool>>> {
        let (mut tools, mut page_token) = (Vec::new(), String::new());
        loop {
            let request = ListToolsRequest { page_token };
            let mut answer = self.read(request, rpc!(Cluster::list_tools)).await?;
            tools.extend(answer.value.tools.drain(..).map(|tool| Tool {
                spec: tool.spec.unwrap_or_default(),
                nodes: tool.nodes,
            }));
            page_token = std::mem::take(&mut answer.value.next_page_token);
            if page_token.is_empty() {
                tools.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
                return Ok(answer.map(|_| tools));
            }
        }
    }

    /// The description of a tool. `None` if the cluster does not know it, for example because a session or an adapter
    /// dispatches its calls.
    pub async fn find_tool(&self, name: &str) -> Result<Option<ToolSpec>> {
        let deadline = Instant::now() + START_MAX.min(self.options.timeout);
        loop {
            let tools = match self.list_tools().await {
                Ok(tools) => tools.value,
                Err(error @ ClientError::Unavailable(_)) => return Err(error),
                // The call itself may be allowed.
                Err(_) => return Ok(None),
            };
            let find = |name| tools.iter().find(|tool: &&Tool| tool.spec.name == name);
            if let Some(tool) = find(name) {
                return Ok(Some(tool.spec.clone()));
            }
            let is_known = find(ANY_TOOL).is_some();
            if is_known || Instant::now() >= deadline || !self.expects_tool(name).await {
                return Ok(None);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a node may soon offer the tool: a pool is starting, or other nodes do not know the tool yet.
    async fn expects_tool(&self, name: &str) -> bool {
        let pools = self.list_pools_of_members().await.unwrap_or_default();
        let mut pools = pools.into_iter().filter_map(|(_, pools)| pools.ok());
        let is_starting =
            |pool: &Pool| pool.ready == 0 && pool.desired > 0 && pool.problem.is_empty();
        pools.any(|pools| {
            let mut placed = pools.iter().filter(|pool| pool.placed);
            placed.any(|pool| is_starting(pool) || pool.tools.iter().any(|tool| tool == name))
        })
    }
}
