//! Asks all nodes of a cluster for their status.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use snakepit_client::{
    Client, ClientError, Consistency, Endpoint, Member, StatusResponse, is_member,
};
use snakepit_evidence::source::last_index;
use snakepit_local::NodeRecord;
use snakepit_local::spawn::BUSY_HINT;
use snakepit_report::{Error, Result};

/// Time limit for each node to return its status.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// A node and its status.
#[derive(Clone, Debug, Default)]
pub struct NodeStatus {
    /// 0 if it is unknown.
    pub id: u64,
    /// Its address for clients.
    pub client: String,
    /// Its address for health checks and metrics; empty if it is unknown.
    pub http: String,
    /// Whether a local cluster has recorded the node, so that `pid` is known.
    pub is_local: bool,
    /// Its process, if it runs on this machine.
    pub pid: Option<u32>,
    /// `None` if the node does not answer.
    pub status: Option<StatusResponse>,
    /// Why the node gives no status, unless it only does not answer.
    pub refusal: Option<ClientError>,
    /// Whether the node was not asked, because the connection string neither names its address nor has a key that it
    /// could prove.
    pub is_unasked: bool,
    /// Number of committed entries that a node which does not lead has not applied yet.
    pub behind: Option<u64>,
    /// What is about to change, for example that the node joins; empty if nothing.
    pub change: String,
    /// Whether the cluster has the node among its members.
    pub is_member: bool,
    /// Time since the leader has last heard from it, in milliseconds, if the leader says so.
    pub silent_ms: Option<u64>,
}

impl NodeStatus {
    /// Whether the node answers but belongs to no cluster: it is new, or has lost its data.
    pub fn is_outside(&self) -> bool {
        let status = self.status.as_ref();
        status.is_some_and(|status| status.members.is_empty())
    }

    /// The address for MCP clients and browsers, if the node answers and has one.
    pub fn web(&self) -> Option<&str> {
        let own = self.status.as_ref()?.own.as_ref()?;
        Some(own.web_address.as_str()).filter(|web| !web.is_empty())
    }
}

/// The statuses of the nodes that answered.
pub fn statuses(nodes: &[NodeStatus]) -> impl Iterator<Item = &StatusResponse> {
    nodes.iter().flat_map(|node| &node.status)
}

/// Check that the cluster serves reads and writes. A leader keeps its role when it loses the majority of the nodes, so
/// only a read that the majority confirms gives the answer.
pub async fn check_service(client: &Client) -> Result {
    let began = Instant::now();
    match read_anywhere(client).await {
        Err(_) if may_ask_again(client, began) => read_anywhere(client).await,
        result => result,
    }
}

/// If no node has answered in time, this machine may have stood still. So they are asked once more, unless the user has
/// set a shorter time limit.
fn may_ask_again(client: &Client, began: Instant) -> bool {
    began.elapsed() >= STATUS_TIMEOUT / 2 && client.options().timeout > STATUS_TIMEOUT
}

async fn read_anywhere(client: &Client) -> Result {
    let client = client.with_timeout_at_most(STATUS_TIMEOUT);
    let client = client.with_consistency(Consistency::Linearizable);
    // All nodes at once, because one that does not answer would use up the whole time.
    let reads = client.endpoints().into_iter();
    let reads = reads.map(async |endpoint| last_index(&client.at(&endpoint)?).await);
    let mut problem = String::new();
    for read in join_all(reads).await {
        match read {
            Err(error) if error.is_outage() => error.reason().clone_into(&mut problem),
            _ => return Ok(()),
        }
    }
    let message = format!("the nodes are not serving reads and writes: {problem}");
    Err(Error::unavailable(message)
        .hint(format!("restore quorum: start a majority of the nodes, and check that they can reach each other; {BUSY_HINT}; if too many are permanently lost, see `snakepit restore --help`")))
}

/// Get the status of all members and of all other endpoints of the client. Nodes are compared by their ids, because a
/// node may be reached at another address than its own. `known` are the recorded nodes. `are_named` says whether the
/// user has named the endpoints.
pub async fn fetch(client: &Client, known: &[NodeRecord], are_named: bool) -> Vec<NodeStatus> {
    let began = Instant::now();
    let nodes = fetch_once(client, known, are_named).await;
    match nodes.iter().all(|node| node.status.is_none()) && may_ask_again(client, began) {
        true => fetch_once(client, known, are_named).await,
        false => nodes,
    }
}

async fn fetch_once(client: &Client, known: &[NodeRecord], are_named: bool) -> Vec<NodeStatus> {
    let client = &client.with_timeout_at_most(STATUS_TIMEOUT);
    let mut answers = ask(client, client.endpoints()).await;
    let newest = answered(&answers).max_by_key(|(_, s)| {
        let rank = s.history.as_ref().map_or(0, |history| history.rank);
        (rank, s.term, s.role == "leader", s.applied_index)
    });
    let relay = newest.and_then(|(at, _)| client.at(&at.parse().ok()?).ok());
    let mut members = newest.map_or(Vec::new(), |(_, status)| status.members.clone());
    let others = members.iter().map(|member| &member.client_address);
    let others = others.filter(|address| answers.iter().all(|(asked, _)| asked != *address));
    let others = others.filter_map(|address| address.parse().ok());
    answers.extend(ask(client, others.collect()).await);

    if let Some(relay) = relay {
        ask_through(&relay, &members, &mut answers).await;
    }
    // The leader knows why a change of its members takes so long, and whom it reaches.
    let leaders = answered(&answers).map(|(_, status)| status);
    let leaders =
        leaders.filter(|s| s.role == "leader" && members.iter().any(|member| is_member(s, member)));
    if let Some(leader) = leaders.max_by_key(|status| status.term) {
        members = leader.members.clone();
    }
    let mut nodes = merge(answers, &members, known);
    if !are_named && nodes.iter().any(|node| node.status.is_some()) {
        // Nobody has named the default endpoints, so a cluster need not have a node at each.
        nodes.retain(|node| node.id != 0);
    }
    nodes
}

type Answers = Vec<(String, Result<StatusResponse, ClientError>)>;

/// The nodes that have answered.
fn answered(answers: &Answers) -> impl Iterator<Item = (&String, &StatusResponse)> {
    let answers = answers.iter();
    answers.filter_map(|(at, status)| Some((at, status.as_ref().ok()?)))
}

async fn ask(client: &Client, endpoints: Vec<Endpoint>) -> Answers {
    let requests = endpoints
        .iter()
        .map(async |endpoint| (endpoint.to_string(), client.status_at(endpoint).await));
    join_all(requests).await
}

/// Let a node ask the members that have not answered: they may be behind a proxy, or empty and without users.
async fn ask_through(relay: &Client, members: &[Member], answers: &mut Answers) {
    let is_silent = |member: &&Member| {
        !answered(answers)
            .any(|(at, status)| *at == member.client_address || is_member(status, member))
    };
    let requests = members.iter().filter(is_silent).map(async |member| {
        let status = relay.status_of(member.node_id).await.ok()?;
        Some((member.client_address.clone(), Ok(status)))
    });
    let found: Answers = join_all(requests).await.into_iter().flatten().collect();
    answers.retain(|(at, _)| found.iter().all(|(found, _)| found != at));
    answers.extend(found);
}

/// One entry for each node.
fn merge(mut answers: Answers, members: &[Member], known: &[NodeRecord]) -> Vec<NodeStatus> {
    let mut nodes = Vec::new();
    for member in members {
        let (id, address) = (member.node_id, &member.client_address);
        // A node that has lost its data directory still stands for the member with its address.
        let is_node = |(at, status): &&(String, Result<StatusResponse, _>)| {
            let is_successor = |status: &StatusResponse| at == address && status.members.is_empty();
            status
                .as_ref()
                .is_ok_and(|status| is_member(status, member) || is_successor(status))
        };
        let own = answers.iter().filter(is_node).find(|(at, _)| at == address);
        let found = own.or_else(|| answers.iter().find(is_node)).cloned();
        let (client, status) = match found {
            Some((client, status)) => (client, status.ok()),
            None => (address.clone(), None),
        };
        let is_unasked = answers
            .iter()
            .any(|(at, status)| at == address && matches!(status, Err(ClientError::Refused(_))));
        answers.retain(|answer| !is_node(&answer) && (answer.0 != *address || answer.1.is_ok()));
        nodes.push(NodeStatus {
            id,
            http: member.http_address.clone(),
            client,
            is_unasked: is_unasked && status.is_none(),
            status,
            change: member.change.clone(),
            is_member: true,
            silent_ms: member.silent_ms,
            ..Default::default()
        });
    }
    // Other errors have a remedy if there is more to say, for example that the node has another key.
    let is_refusal = |error: &&ClientError| {
        matches!(error, ClientError::Denied(_) | ClientError::Other(_)) || error.hint().is_some()
    };
    // An endpoint that does not answer may be another address of a member that is down.
    if nodes.iter().any(|node| node.status.is_none()) {
        answers.retain(|(_, status)| status.is_ok());
    }
    nodes.extend(answers.into_iter().map(|(client, status)| NodeStatus {
        id: status.as_ref().map_or(0, |status| status.node_id),
        client,
        refusal: status.as_ref().err().filter(is_refusal).cloned(),
        status: status.ok(),
        ..Default::default()
    }));
    let committed = statuses(&nodes).map(|s| s.committed_index).max();
    let committed = committed.unwrap_or(0);
    for node in &mut nodes {
        let status = node.status.as_ref().filter(|s| s.role != "leader");
        node.behind = status.map(|s| committed.saturating_sub(s.applied_index));
        let Some(record) = known.iter().find(|record| record.client == node.client) else {
            continue;
        };
        node.is_local = true;
        node.pid = record.running().map(|process| process.pid);
        if node.id == 0 {
            node.id = record.id;
        }
        if node.http.is_empty() {
            node.http.clone_from(&record.http);
        }
    }
    nodes.sort_by(|a, b| (a.id, &a.client).cmp(&(b.id, &b.client)));
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64) -> Member {
        Member {
            node_id: id,
            client_address: format!("node-{id}:7001"),
            ..Default::default()
        }
    }

    fn up(address: &str, id: u64) -> (String, Result<StatusResponse, ClientError>) {
        let status = StatusResponse {
            node_id: id,
            ..Default::default()
        };
        (address.into(), Ok(status))
    }

    fn down(address: &str) -> (String, Result<StatusResponse, ClientError>) {
        (address.into(), Err(ClientError::Unavailable("x".into())))
    }

    fn merged(answers: Answers, members: u64) -> Vec<(u64, String, bool)> {
        let members: Vec<_> = (1..=members).map(member).collect();
        let nodes = merge(answers, &members, &[]).into_iter();
        nodes
            .map(|node| (node.id, node.client, node.status.is_some()))
            .collect()
    }

    #[test]
    fn nodes_in_containers_are_listed_once() {
        let mapped = vec![
            up("h:1", 1),
            up("h:2", 2),
            down("h:3"),
            down("node-1:7001"),
            down("node-2:7001"),
            down("node-3:7001"),
        ];
        let expected = [
            (1, "h:1".into(), true),
            (2, "h:2".into(), true),
            (3, "node-3:7001".into(), false),
        ];
        assert_eq!(merged(mapped, 3), expected);
    }

    #[test]
    fn nodes_that_the_connection_string_does_not_name_are_not_down() {
        let refused = Err(ClientError::Refused("not named".into()));
        let answers = vec![
            up("lb:1", 1),
            ("node-2:7001".into(), refused),
            down("node-3:7001"),
        ];
        let members: Vec<_> = (1..=3).map(member).collect();
        let nodes = merge(answers, &members, &[]);
        let unasked = nodes.iter().map(|node| node.is_unasked);
        assert!(unasked.eq([false, true, false]), "{nodes:?}");
    }

    #[test]
    fn a_node_behind_a_load_balancer_is_listed_with_its_own_address() {
        let answers = vec![up("lb:1", 2), up("node-1:7001", 1), up("node-2:7001", 2)];
        let nodes = merged(answers, 2);
        assert_eq!(nodes[1], (2, "node-2:7001".into(), true));
        assert_eq!(nodes.len(), 2);
    }

    #[test]
    fn endpoints_outside_of_the_cluster_are_listed() {
        let answers = vec![up("node-1:7001", 1), down("x:1"), up("y:1", 7)];
        let nodes = merged(answers, 1);
        let others = [(0, "x:1".into(), false), (7, "y:1".into(), true)];
        assert_eq!([&nodes[0], &nodes[2]], [&others[0], &others[1]]);
    }
}
