//! Requests whose responses are made for people.

use snakepit_proto::cluster::{ListSamplesRequest, cluster_client::ClusterClient as Cluster};
use snakepit_proto::session::sessions_client::SessionsClient as Sessions;

use crate::Client;
use crate::call::rpc;
use crate::error::Result;

/// Ten seconds of one node.
pub use snakepit_proto::cluster::Sample;
/// A session at one moment.
pub use snakepit_proto::session::{SessionView, VariableView, ViewSessionRequest};

impl Client {
    /// Get a page of the variables of a session at any moment, as text and with their authors.
    pub async fn view_session(&self, request: ViewSessionRequest) -> Result<SessionView> {
        Ok(self
            .read(request, rpc!(Sessions::view_session))
            .await?
            .value)
    }

    /// Get the activity of the current node in the last hour.
    pub async fn list_samples(&self) -> Result<Vec<Sample>> {
        let answer = self.read(ListSamplesRequest {}, rpc!(Cluster::list_samples));
        Ok(answer.await?.value.samples)
    }
}
