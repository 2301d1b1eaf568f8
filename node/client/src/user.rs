//! Users: people and services that connect with a token.

use snakepit_proto::cluster::{
    ListUsersRequest, ListUsersResponse, PutUserRequest, RemoveUserRequest,
    cluster_client::ClusterClient as Cluster,
};

use crate::call::rpc;
use crate::error::Result;
use crate::{Client, Indexed};

impl Client {
    /// Add a user, give it a new token, or change what it may do. Returns when its newest token ends, in milliseconds
    /// since 1970; 0: never.
    ///
    /// # Errors
    ///
    /// `AlreadyExists` if the user to add exists, `NotFound` if the user to change does not.
    pub async fn put_user(&self, request: PutUserRequest) -> Result<Indexed<u64>> {
        let answer = self.write(request, rpc!(Cluster::put_user)).await?;
        Ok(answer.map(|answer| answer.expires_ms))
    }

    /// Remove a user. Returns whether it existed.
    pub async fn remove_user(&self, name: &str) -> Result<Indexed<bool>> {
        let request = RemoveUserRequest {
            name: name.to_owned(),
        };
        let answer = self.write(request, rpc!(Cluster::remove_user)).await?;
        Ok(answer.map(|answer| answer.existed))
    }

    /// All users, and the public key for their connection strings.
    pub async fn list_users(&self) -> Result<ListUsersResponse> {
        let request = ListUsersRequest {};
        let answer = self.read(request, rpc!(Cluster::list_users)).await?;
        Ok(answer.value)
    }
}
