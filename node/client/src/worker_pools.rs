//! Requests to list and change worker pools.

use snakepit_proto::cluster::{
    ListPoolsRequest, Member, PutPoolRequest, RemovePoolRequest,
    cluster_client::ClusterClient as Cluster,
};

use crate::call::rpc;
use crate::error::{Result, check_whole};
use crate::{Client, Indexed};

/// The messages for the status of a pool on one node, and for the circuit breaker of a tool.
pub use snakepit_proto::cluster::{Circuit, Pool};

impl Client {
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
        };
        let answer = self.write(request, rpc!(Cluster::put_pool)).await?;
        Ok(answer.map(|answer| answer.version))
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
