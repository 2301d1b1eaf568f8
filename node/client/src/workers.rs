//! Requests to list and control workers and their pools.

use snakepit_proto::cluster::{
    ControlWorkersRequest, ListPoolsRequest, ListWorkersRequest, Member, Pool, PutPoolRequest,
    ReadWorkerLogsRequest, ReadWorkerLogsResponse, RemovePoolRequest, Worker, WorkerLogCursor,
    cluster_client::ClusterClient as Cluster,
};

use crate::call::{Retry, Timeout, rpc};
use crate::error::{Result, check_whole};
use crate::{Client, Indexed};

snakepit_machine::text_enum! {
    /// An action on workers. The text is the name in requests.
    pub enum WorkerAction as name {
        /// Start a replacement first, then finish the running calls and stop.
        Restart = "restart",
        /// Finish the running calls, then stop and be replaced.
        Drain = "drain",
        /// Stop immediately. Running calls are lost.
        Kill = "kill",
    }
}

/// Merges the streams of each external worker that connects to several nodes into the one on which it takes jobs.
pub fn merge_streams(workers: impl IntoIterator<Item = Worker>) -> Vec<Worker> {
    let (mut merged, secondary): (Vec<_>, Vec<_>) = workers
        .into_iter()
        .partition(|it| it.secondary_of.is_empty());
    for stream in secondary {
        let is_same =
            |it: &&mut Worker| it.pool == stream.pool && it.id.starts_with(&stream.secondary_of);
        match merged.iter_mut().find(is_same) {
            Some(worker) => {
                worker.calls += stream.calls;
                worker.running += stream.running;
                worker.failing_tools.extend(stream.failing_tools);
                worker.failing_tools.sort_unstable();
                worker.failing_tools.dedup();
            }
            None => merged.push(stream),
        }
    }
    merged
}

impl Client {
    /// List the workers of the current node.
    pub async fn list_workers(&self) -> Result<Indexed<Vec<Worker>>> {
        let request = ListWorkersRequest {};
        let answer = self.read(request, rpc!(Cluster::list_workers)).await?;
        check_whole(answer.value.left_out, "workers")?;
        Ok(answer.map(|answer| answer.workers))
    }

    /// List the workers of all members. The result contains an error for each member that does not respond.
    ///
    /// # Errors
    ///
    /// If no node returns the list of members.
    pub async fn list_workers_of_members(&self) -> Result<Vec<(Member, Result<Vec<Worker>>)>> {
        self.call_members(async |client| Ok(client.list_workers().await?.value))
            .await
    }

    /// The recent output of the workers of a member, through the current node; 0 is the current node itself. The default
    /// cursor selects all lines that the member has.
    ///
    /// # Errors
    ///
    /// `Refused` if the member does not answer.
    pub async fn worker_logs(
        &self,
        of_node: u64,
        after: WorkerLogCursor,
    ) -> Result<ReadWorkerLogsResponse> {
        let after = Some(after);
        let request = ReadWorkerLogsRequest { of_node, after };
        let answer = self.read(request, rpc!(Cluster::read_worker_logs)).await?;
        Ok(answer.value)
    }

    /// Restart, drain or kill workers of the current node: one worker, the workers of a pool, or all workers if both
    /// arguments are empty. Returns the ids of the affected workers. A request for a single worker can be retried
    /// safely, because its replacement has a different id. Other requests are retried only if they have definitely not
    /// started.
    ///
    /// # Errors
    ///
    /// `NotFound` if the node does not have this worker or pool.
    pub async fn control_workers(
        &self,
        action: WorkerAction,
        worker_id: &str,
        pool: &str,
    ) -> Result<Indexed<Vec<String>>> {
        let request = ControlWorkersRequest {
            action: action.name().to_owned(),
            worker_id: worker_id.to_owned(),
            pool: pool.to_owned(),
        };
        let retry = if worker_id.is_empty() {
            Retry::IfNotStarted
        } else {
            Retry::Deduplicated
        };
        let send = rpc!(Cluster::control_workers);
        let answer = self.call(retry, Timeout::Remaining, request, send).await?;
        Ok(answer.map(|answer| answer.worker_ids))
    }

    /// List all pools, with their status on the current node.
    pub async fn list_pools(&self) -> Result<Indexed<Vec<Pool>>> {
        let request = ListPoolsRequest {};
        let answer = self.read(request, rpc!(Cluster::list_pools)).await?;
        check_whole(answer.value.left_out, "pools")?;
        Ok(answer.map(|answer| answer.pools))
    }

    /// List the pools of all members. The result contains an error for each member that does not respond.
    ///
    /// # Errors
    ///
    /// If no node returns the list of members.
    pub async fn list_pools_of_members(&self) -> Result<Vec<(Member, Result<Vec<Pool>>)>> {
        self.call_members(async |client| Ok(client.list_pools().await?.value))
            .await
    }

    /// Create or change a pool on all nodes, and return its new version. `definition_json` contains all settings of the
    /// pool. With `expected_version` 0, any version is accepted.
    ///
    /// # Errors
    ///
    /// `Invalid` if a setting is unknown or out of range, `AlreadyExists` if `create_only` is set and the pool exists,
    /// `Conflict` if the pool does not have the expected version.
    pub async fn put_pool(
        &self,
        name: &str,
        definition_json: &str,
        expected_version: u64,
        create_only: bool,
    ) -> Result<Indexed<u64>> {
        let request = PutPoolRequest {
            name: name.to_owned(),
            definition_json: definition_json.to_owned(),
            expected_version,
            create_only,
            refuse_overlaps: false,
        };
        let answer = self.write(request, rpc!(Cluster::put_pool)).await?;
        Ok(answer.map(|answer| answer.version))
    }

    /// Create a pool, or change the one that has `expected_version`, and return its new version. Without `force`, this fails
    /// if the pool gets a tool that another project or adapter has.
    pub async fn put_pool_checked(
        &self,
        name: &str,
        definition_json: &str,
        expected_version: Option<u64>,
        force: bool,
    ) -> Result<u64> {
        let request = PutPoolRequest {
            name: name.to_owned(),
            definition_json: definition_json.to_owned(),
            expected_version: expected_version.unwrap_or(0),
            create_only: expected_version.is_none(),
            refuse_overlaps: !force,
        };
        let answer = self.write(request, rpc!(Cluster::put_pool)).await?;
        Ok(answer.value.version)
    }

    /// Remove a pool from all nodes. Its workers finish the running calls. Returns whether the pool existed.
    pub async fn remove_pool(&self, name: &str) -> Result<Indexed<bool>> {
        let request = RemovePoolRequest {
            name: name.to_owned(),
        };
        let answer = self.write(request, rpc!(Cluster::remove_pool)).await?;
        Ok(answer.map(|answer| answer.existed))
    }
}
