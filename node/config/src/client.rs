//! How a node connects to its cluster as a client.

use snakepit_client::{Access, ClientError, Endpoint};
use snakepit_proto::transport::NodeKeys;

use crate::NodeSettings;

impl NodeSettings {
    /// Parses the addresses in `node.join`.
    pub fn join_endpoints(&self) -> Result<Vec<Endpoint>, ClientError> {
        let addresses = self.join.split(',').map(str::trim);
        let addresses = addresses.filter(|address| !address.is_empty());
        addresses.map(str::parse).collect()
    }

    /// Returns the credentials that this node uses to connect to its cluster as a client.
    ///
    /// # Errors
    ///
    /// Fails if the node key can't be read.
    pub fn access(&self) -> Result<Access, ClientError> {
        // Insecure nodes accept plaintext connections, and some of them may not have a key yet.
        if self.insecure || self.key.as_os_str().is_empty() {
            return Ok(Access::default());
        }
        let keys = NodeKeys::load(&self.key);
        keys.map(Access::node)
            .map_err(|error| ClientError::Invalid(error.to_string().into()))
    }
}
