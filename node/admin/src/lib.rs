//! Administers any cluster through the client: the status and the changes of its members, its pools, and its tokens.
//! Also checks an installation, and replays recorded calls.

pub mod capacity;
pub mod change;
pub mod doctor;
pub mod members;
pub mod overlaps;
pub mod pools;
pub mod problems;
pub mod releases;
pub mod replay;
pub mod status;
pub mod tokens;
pub mod uploads;
pub mod wait;

use snakepit_client::{Client, Endpoint};
use snakepit_local::Record;
use snakepit_report::Result;

/// Creates clients with the options of the user.
pub trait Connect {
    /// A client for the endpoints that the user passed, if any.
    fn named_client(&self) -> Result<Option<Client>>;

    /// A client for some nodes of a local cluster. It authenticates with the node key if the cluster has one.
    fn client_at(&self, record: &Record, endpoints: Vec<Endpoint>) -> Result<Client>;

    /// A client for all nodes of a local cluster.
    fn client_of(&self, record: &Record) -> Result<Client> {
        let endpoints = record.nodes.iter().map(|node| node.client.parse());
        self.client_at(record, endpoints.collect::<Result<_, _>>()?)
    }
}
