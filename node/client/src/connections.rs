//! One channel for each known node, and the node that receives the next request.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use snakepit_proto::transport;
use tonic::transport::{Channel, Endpoint as TonicEndpoint};

use crate::discovery::Discovery;
use crate::error::Result;
use crate::histories::Histories;
use crate::{Access, ClientError, Endpoint};

/// Maximum number of nodes, including leaders that the client learned from other nodes.
const ENDPOINTS_MAX: usize = 64;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// On a slow link, a ping waits until the requests before it have passed.
const PATIENT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub endpoint: Endpoint,
    pub channel: Channel,
}

/// The known nodes. There is always at least one.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    access: Access,
    nodes: Mutex<Vec<Node>>,
    /// Second channels to some of these nodes.
    patient: Mutex<BTreeMap<Endpoint, Channel>>,
    current: AtomicUsize,
    pub discovery: Discovery,
    pub histories: Histories,
    /// Whether an endpoint has accepted a connection.
    had_contact: AtomicBool,
}

impl Connections {
    pub fn new(endpoints: impl IntoIterator<Item = Endpoint>, access: Access) -> Result<Self> {
        let connections = Self {
            access,
            ..Self::default()
        };
        for endpoint in endpoints {
            connections.add(&endpoint)?;
        }
        if connections.len() == 0 {
            return Err(ClientError::Invalid("no endpoint is given".into()));
        }
        Ok(connections)
    }

    /// The node that receives the next request, and its index.
    pub fn current(&self) -> (usize, Node) {
        let index = self.current.load(Ordering::Relaxed);
        (index, self.node(index))
    }

    /// The node at an index.
    pub fn node(&self, index: usize) -> Node {
        self.nodes()[index].clone()
    }

    /// A channel for large requests to a known node, which waits long for the answers to its pings.
    pub fn patient_channel(&self, endpoint: &Endpoint) -> Result<Channel> {
        let mut channels = self.patient.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(endpoint) {
            return Ok(channel.clone());
        }
        let node = connect(endpoint, &self.access, PATIENT_TIMEOUT)?;
        channels.insert(node.endpoint, node.channel.clone());
        Ok(node.channel)
    }

    pub fn len(&self) -> usize {
        self.nodes().len()
    }

    pub fn record_contact(&self) {
        self.had_contact.store(true, Ordering::Relaxed);
    }

    pub fn had_contact(&self) -> bool {
        self.had_contact.load(Ordering::Relaxed)
    }

    pub fn endpoints(&self) -> Vec<Endpoint> {
        let nodes = self.nodes();
        nodes.iter().map(|node| node.endpoint.clone()).collect()
    }

    /// After a failure, use the leader that the node returned, or else the next node. This has no effect if a
    /// concurrent call has already switched.
    pub fn switch(&self, failed: usize, leader: Option<&Endpoint>) {
        let leader = leader.and_then(|leader| self.index_of(leader).ok());
        let next = match leader {
            Some(leader) if leader != failed => leader,
            _ => (failed + 1) % self.len(),
        };
        let order = Ordering::Relaxed;
        let _ = self.current.compare_exchange(failed, next, order, order);
    }

    /// Add the nodes that another one has named.
    pub fn add_named(&self) {
        for endpoint in self.discovery.take() {
            // There may be too many, or one may be invalid. The others are still useful.
            let _ = self.add(&endpoint);
        }
    }

    /// The index of a node. A new node is added, if the client may connect to it.
    pub fn index_of(&self, endpoint: &Endpoint) -> Result<usize> {
        self.check_trust(endpoint)?;
        self.add(endpoint)
    }

    /// Check that the client may connect to an address, which a node may have named.
    pub fn check_trust(&self, endpoint: &Endpoint) -> Result<()> {
        let is_known = self.nodes().iter().any(|node| node.endpoint == *endpoint);
        if is_known || self.access.trusts_other_addresses() {
            return Ok(());
        }
        Err(ClientError::Refused(format!(
            "the connection string does not include {endpoint}; hint: add this address, or use a connection string with ?key="
        ).into()))
    }

    fn add(&self, endpoint: &Endpoint) -> Result<usize> {
        let mut nodes = self.nodes();
        if let Some(index) = nodes.iter().position(|node| node.endpoint == *endpoint) {
            return Ok(index);
        }
        if nodes.len() >= ENDPOINTS_MAX {
            let message = format!("the client already has {ENDPOINTS_MAX} endpoints");
            return Err(ClientError::Exhausted(message.into()));
        }
        nodes.push(connect(endpoint, &self.access, KEEP_ALIVE_TIMEOUT)?);
        Ok(nodes.len() - 1)
    }

    fn nodes(&self) -> MutexGuard<'_, Vec<Node>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn connect(endpoint: &Endpoint, access: &Access, ping_timeout: Duration) -> Result<Node> {
    let address = TonicEndpoint::from_shared(format!("http://{endpoint}"))
        .map_err(|error| {
            ClientError::Invalid(format!("{endpoint} is not a valid endpoint: {error}").into())
        })?
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(ping_timeout)
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20);
    Ok(Node {
        endpoint: endpoint.clone(),
        channel: transport::connect(address, access.security().clone()),
    })
}

#[cfg(test)]
mod tests {
    use snakepit_proto::transport::{PublicKey, Security};

    use super::*;
    use crate::{Client, ClientOptions};

    #[tokio::test]
    async fn hosts_that_only_a_node_has_named_get_no_token() {
        let key = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo";
        let key: PublicKey = key.parse().unwrap();
        let options = ClientOptions {
            access: Security::TlsToHost(key.client_config()).into(),
            ..ClientOptions::default()
        };
        let own: Endpoint = "a.invalid:1".parse().unwrap();
        let other: Endpoint = "b.invalid:1".parse().unwrap();
        let client = Client::new([own.clone()], options).unwrap();
        assert!(client.at(&own).is_ok());
        assert!(matches!(client.at(&other), Err(ClientError::Refused(_))));
        let status = client.status_at(&other).await;
        assert!(matches!(status, Err(ClientError::Refused(_))), "{status:?}");
    }
}
