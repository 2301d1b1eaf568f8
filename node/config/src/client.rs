//! How a node connects to its cluster as a client.

use snakepit_client::{Access, ClientError, Endpoint};
use snakepit_proto::transport::NodeKeys;

use crate::NodeSettings;

impl NodeSettings {
    /// The addresses in `node.join`.
    pub fn join_endpoints(&self) -> Result<Vec<Endpoint>, ClientError> {
        let addresses = self.join.split(',').map(str::trim);
        let addresses = addresses.filter(|address| !address.is_empty());
        addresses.map(str::parse).collect()
    }

    /// How this node connects to the nodes of its cluster as a client.
    ///
    /// # Errors
    ///
    /// If the node key cannot be read.
    pub fn access(&self) -> Result<Access, ClientError> {
        // Insecure nodes accept plain text, and some of them may have no key yet.
        if self.insecure || self.key.as_os_str().is_empty() {
            return Ok(Access::default());
        }
        let keys = NodeKeys::load(&self.key);
        keys.map(Access::node)
            .map_err(|error| ClientError::Invalid(error.to_string().into()))
    }
}
