//! One channel for each known node, and the node that receives the next request.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use snakepit_proto::transport;
use tonic::transport::{Channel, Endpoint as TonicEndpoint};

use crate::error::Result;
use crate::lineage::Lineages;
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
    pub lineages: Lineages,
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
        lock(&self.nodes)[index].clone()
    }

    /// A channel for large requests to a known node, which waits long for the answers to its pings.
    pub fn patient_channel(&self, endpoint: &Endpoint) -> Result<Channel> {
        let mut channels = lock(&self.patient);
        if let Some(channel) = channels.get(endpoint) {
            return Ok(channel.clone());
        }
        let node = connect(endpoint, &self.access, PATIENT_TIMEOUT)?;
        channels.insert(node.endpoint, node.channel.clone());
        Ok(node.channel)
    }

    pub fn len(&self) -> usize {
        lock(&self.nodes).len()
    }

    pub fn record_contact(&self) {
        self.had_contact.store(true, Ordering::Relaxed);
    }

    pub fn had_contact(&self) -> bool {
        self.had_contact.load(Ordering::Relaxed)
    }

    pub fn endpoints(&self) -> Vec<Endpoint> {
        let nodes = lock(&self.nodes);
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

    /// Add the nodes that discovery has found.
    pub fn add_discovered(&self) {
        let discovered = std::mem::take(&mut *lock(&self.discovery.endpoints));
        for endpoint in discovered {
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
        let is_known = lock(&self.nodes)
            .iter()
            .any(|node| node.endpoint == *endpoint);
        if is_known || self.access.trusts_other_addresses() {
            return Ok(());
        }
        Err(ClientError::Refused(format!(
            "the connection string does not include {endpoint}; hint: add this address, or use a connection string with ?key="
        ).into()))
    }

    fn add(&self, endpoint: &Endpoint) -> Result<usize> {
        let mut nodes = lock(&self.nodes);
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

/// Minimum time between two requests for the members' addresses.
const INTERVAL: Duration = Duration::from_secs(300);

/// The addresses of all members, as reported by one of them. The client falls back to them if its own endpoints fail.
#[derive(Debug, Default)]
pub(crate) struct Discovery {
    asked: Mutex<Option<Instant>>,
    endpoints: Mutex<Vec<Endpoint>>,
}

impl Discovery {
    /// Whether to ask a node now. Returns true at most once per interval.
    pub fn begin(&self, now: Instant) -> bool {
        let mut asked = lock(&self.asked);
        let is_due = asked.is_none_or(|asked| now >= asked + INTERVAL);
        if is_due {
            *asked = Some(now);
        }
        is_due
    }

    pub fn set(&self, endpoints: Vec<Endpoint>) {
        *lock(&self.endpoints) = endpoints;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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

    #[test]
    fn nodes_are_asked_at_most_every_five_minutes() {
        let (discovery, start) = (Discovery::default(), Instant::now());
        assert!(discovery.begin(start));
        assert!(!discovery.begin(start + INTERVAL / 2));
        assert!(discovery.begin(start + INTERVAL));
        assert!(!discovery.begin(start + INTERVAL));
    }
}
