//! Finds the description of a tool, for example to give arguments the types of its parameters.

use std::time::Duration;

use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::tools::ANY_TOOL;
use tokio::time::{Instant, sleep};

use crate::error::Result;
use crate::{Client, ClientError, Pool, Tool};

/// Maximum time to wait for the tool of a pool that is starting. A call would wait there, too.
const START_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Client {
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
