//! Helpers for calls of tools, pools of workers, and the files that tools write.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Map, Value as Json, json};
use snakepit_client::{CallAnswer, CallRequest, Client, ClientError, Pool, Worker};
use snakepit_machine::Event;
use snakepit_proto::bridge::ExecuteToolRequest;
use tempfile::TempDir;

use crate::deadline::{eventually, within};
use crate::{Cluster, audit, programs};

/// Time limit for workers to change their state, on a busy machine.
pub const WORKERS: Duration = Duration::from_secs(60);

/// A call of a tool.
pub fn call(tool: &str, parameters: Json) -> CallRequest {
    let Json::Object(parameters) = parameters else {
        panic!("parameters have names: {parameters}");
    };
    CallRequest {
        tool: tool.into(),
        parameters: parameters.into_iter().collect(),
        deadline: Some(Duration::from_secs(60)),
        ..CallRequest::default()
    }
}

/// The same call in a session.
#[must_use]
pub fn in_session(call: CallRequest, session: &str) -> CallRequest {
    CallRequest {
        session: session.into(),
        ..call
    }
}

/// The same call in a pool.
#[must_use]
pub fn in_pool(call: CallRequest, pool: &str) -> CallRequest {
    CallRequest {
        pool: pool.into(),
        ..call
    }
}

/// The same call as a gRPC request, for tests of errors that the client would handle.
pub fn wire_request(call: &CallRequest) -> ExecuteToolRequest {
    let mut metadata = BTreeMap::new();
    if !call.pool.is_empty() {
        metadata.insert("pool".to_owned(), call.pool.clone());
    }
    let parameters = call.parameters.iter();
    ExecuteToolRequest {
        session_id: call.session.clone(),
        tool_name: call.tool.clone(),
        parameters: parameters
            .map(|(name, value)| (name.clone(), snakepit_client::any_from_json(value, None).0))
            .collect(),
        metadata,
        ..ExecuteToolRequest::default()
    }
}

/// Call a tool, and return its response.
///
/// # Panics
///
/// If the call fails, or the tool raises an exception.
pub async fn run_tool(client: &Client, call: CallRequest) -> CallAnswer {
    let tool = call.tool.clone();
    let answer = client
        .call_tool(call)
        .await
        .unwrap_or_else(|error| panic!("{tool}: {error:?}"))
        .value;
    if let Err(error) = &answer.outcome {
        panic!("{tool}: {error:?}");
    }
    answer
}

/// The definition of a pool with an adapter of these tests. `further` has more settings.
pub fn definition(adapter: &str, size: usize, further: Json) -> String {
    let Json::Object(mut further) = further else {
        panic!("settings have names: {further}");
    };
    let mut env = Map::new();
    env.insert("PYTHONPATH".into(), json!(programs::adapters()));
    env.insert("PYTHONDONTWRITEBYTECODE".into(), json!("1"));
    if let Some(Json::Object(variables)) = further.remove("env") {
        env.extend(variables);
    }
    let mut settings = Map::new();
    settings.insert("adapter".into(), json!(adapter));
    settings.insert("size".into(), json!(size));
    settings.insert("python".into(), json!(programs::python()));
    settings.insert("env".into(), env.into());
    // As in the pools of the nodes' settings files. Tests that leave a tool hanging would otherwise wait for minutes.
    if !further.contains_key("cancel_grace_ms") {
        settings.insert("cancel_yield_ms".into(), json!(30_000));
    }
    settings.insert("drain_timeout_ms".into(), json!(5_000));
    settings.insert("typed_results".into(), json!(false));
    settings.extend(further);
    Json::Object(settings).to_string()
}

impl Cluster {
    /// The status of a pool on a node.
    pub async fn pool(&self, id: u64, name: &str) -> Result<Pool, String> {
        let pools = self.client_of(id).list_pools().await;
        let pools = pools.map_err(|error| error.to_string())?.value;
        let names: Vec<_> = pools.iter().map(|pool| pool.name.clone()).collect();
        let pool = pools.into_iter().find(|pool| pool.name == name);
        pool.ok_or_else(|| format!("node {id} has no pool {name}, only {names:?}"))
    }

    /// Wait until the status of a pool on a node meets a condition, and return it.
    pub async fn pool_when(
        &self,
        id: u64,
        name: &str,
        description: &str,
        condition: impl Fn(&Pool) -> bool,
    ) -> Pool {
        within(WORKERS, description, || async {
            let pool = self.pool(id, name).await?;
            if condition(&pool) {
                Ok(pool)
            } else {
                Err(format!("{pool:?}"))
            }
        })
        .await
    }

    /// The workers of a pool on a node.
    pub async fn workers_of(&self, id: u64, pool: &str) -> Result<Vec<Worker>, String> {
        let workers = self.client_of(id).list_workers().await;
        let mut workers = workers.map_err(|error| error.to_string())?.value;
        workers.retain(|worker| worker.pool == pool);
        Ok(workers)
    }

    /// Wait until the workers of a pool on a node meet a condition, and return them.
    pub async fn workers_when(
        &self,
        id: u64,
        pool: &str,
        description: &str,
        condition: impl Fn(&[Worker]) -> bool,
    ) -> Vec<Worker> {
        within(WORKERS, description, || async {
            let workers = self.workers_of(id, pool).await?;
            if condition(&workers) {
                Ok(workers)
            } else {
                Err(format!("{workers:?}"))
            }
        })
        .await
    }

    /// Create or change a pool of the cluster. Wait until all of its workers are ready on these nodes. Returns its
    /// version.
    pub async fn put_pool(&self, name: &str, definition: &str, nodes: &[u64]) -> u64 {
        let version = self.client().put_pool(name, definition, 0, false).await;
        let version = version.expect("the pool is accepted").value;
        for id in nodes {
            self.pool_when(*id, name, "the workers of the pool are ready", |pool| {
                pool.version == version && pool.desired > 0 && pool.ready >= pool.desired
            })
            .await;
        }
        version
    }

    /// Wait until a call on a node succeeds. Nodes learn about the tools of other nodes with a delay.
    pub async fn wait_for_tool(&self, id: u64, call: &CallRequest) {
        eventually("the node knows which nodes have the tool", || async {
            let response = self.client_of(id).call_tool(call.clone()).await;
            response.map(drop).map_err(|error| error.to_string())
        })
        .await;
    }

    /// Create a session.
    pub async fn session(&self, name: &str) {
        self.client()
            .create_session(name, None, BTreeMap::new())
            .await
            .expect("the session is created");
    }

    /// All events on a node.
    pub async fn events(&self, id: u64) -> Vec<Event> {
        audit::session_events(&self.client_of(id), "").await
    }
}

/// Whether an error says that the call definitely did not run.
pub fn not_done(error: &ClientError) -> bool {
    !error.maybe_done()
}

/// A file that tools append lines to.
#[derive(Debug)]
pub struct Lines {
    dir: TempDir,
}

impl Default for Lines {
    fn default() -> Self {
        let dir = tempfile::Builder::new().prefix("spt-lines-").tempdir();
        Self {
            dir: dir.expect("the folder for temporary files can be written"),
        }
    }
}

impl Lines {
    /// The path of the file.
    pub fn path(&self) -> PathBuf {
        self.dir.path().join("lines")
    }

    /// All lines, in order; none if the file does not exist.
    pub fn all(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.path()).unwrap_or_default();
        text.lines().map(ToOwned::to_owned).collect()
    }

    /// The number of occurrences of each line.
    pub fn counts(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for line in self.all() {
            *counts.entry(line).or_default() += 1;
        }
        counts
    }

    /// The number of occurrences of a line.
    pub fn count(&self, line: &str) -> usize {
        self.all().iter().filter(|other| *other == line).count()
    }

    /// Wait until the file contains a line.
    pub async fn wait_for(&self, line: &str) {
        eventually(&format!("{line:?} is in the file"), || async {
            if self.count(line) > 0 {
                Ok(())
            } else {
                Err(self.all())
            }
        })
        .await;
    }
}
