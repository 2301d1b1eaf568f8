//! How operations get their clients.

use snakepit_client::{Client, Endpoint};
use snakepit_local::Record;
use snakepit_report::Result;

/// Creates clients with the options of the user.
pub trait Connect {
    /// A client for the endpoints that the user has named, if there are any.
    fn named_client(&self) -> Result<Option<Client>>;

    /// A client for some nodes of a local cluster. They know the user, unless the cluster has a node key.
    fn client_at(&self, record: &Record, endpoints: Vec<Endpoint>) -> Result<Client>;

    /// A client for all nodes of a local cluster.
    fn client_of(&self, record: &Record) -> Result<Client> {
        let endpoints = record.nodes.iter().map(|node| node.client.parse());
        self.client_at(record, endpoints.collect::<Result<_, _>>()?)
    }
}
