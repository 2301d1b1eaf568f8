//! Requests of operators: status, membership, leadership and snapshots.

use std::time::Duration;

use futures_util::future::join_all;
use snakepit_machine::wording::{join_hint, split_hint};
use snakepit_proto::cluster::{
    ChangeNodesRequest, ChangeNodesResponse, DescribeNodeRequest, InitializeRequest, JoinRequest,
    JoinResponse, ListSamplesRequest, Member, ReplaceNodeRequest, ReplaceNodeResponse, Sample,
    StatusRequest, StatusResponse, TakeSnapshotRequest, TransferLeaderRequest,
    TransferLeaderResponse, cluster_client::ClusterClient as Cluster,
};
use tokio::time::{Instant, sleep};

use crate::call::{Retry, Timeout, rpc};
use crate::error::{Result, rounded};
use crate::{Client, ClientError, Endpoint, Indexed, clock, retry};

/// Timeout for each member when all members are called.
pub(crate) const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);

/// Wait before the nodes of a new cluster are called again.
const MEMBERS_RETRY_AFTER: Duration = Duration::from_millis(50);

impl Client {
    /// Get the status of the current node. If it has not joined a cluster but another endpoint has, get the status of
    /// that node, because only it knows the members and the log.
    pub async fn status(&self) -> Result<StatusResponse> {
        let request = StatusRequest::default();
        let answer = self.read(request, rpc!(Cluster::status)).await?;
        clock::record(answer.value.time_ms);
        if !answer.value.members.is_empty() || self.pinned.is_some() {
            return Ok(answer.value);
        }
        let all = self.impatient().status_all().await;
        let mut others = all.into_iter().filter_map(|(_, status)| status.ok());
        let joined = others.find(|status| !status.members.is_empty());
        Ok(joined.unwrap_or(answer.value))
    }

    /// Get the status of the node at this address, with a single attempt. The address is not remembered.
    ///
    /// # Errors
    ///
    /// `Unavailable` or `Unknown` if the node does not answer, `Refused` if the client may not connect to this address.
    pub async fn status_at(&self, endpoint: &Endpoint) -> Result<StatusResponse> {
        let client = match self.endpoints().contains(endpoint) {
            true => self.at(endpoint)?,
            false => {
                self.connections.check_trust(endpoint)?;
                Self::new([endpoint.clone()], self.options().clone())?
            }
        };
        client.probe().await
    }

    /// Get the status of the current node, with a single attempt.
    pub(crate) async fn probe(&self) -> Result<StatusResponse> {
        let send = rpc!(Cluster::status);
        let request = StatusRequest::default();
        let answer = self.call(Retry::Probe, Timeout::Attempt, request, send);
        let status = answer.await?.value;
        clock::record(status.time_ms);
        Ok(status)
    }

    /// Get the status of whichever node has the address of a member, through the current node. This also works from behind
    /// a proxy, and for an empty node that knows no users.
    ///
    /// # Errors
    ///
    /// `Refused` if the member does not answer.
    pub async fn status_of(&self, of_node: u64) -> Result<StatusResponse> {
        let status = self.read(StatusRequest { of_node }, rpc!(Cluster::status));
        Ok(status.await?.value)
    }

    /// Like [`Self::status_of`], for a node that shall be added.
    pub async fn describe_node(&self, endpoint: &Endpoint) -> Result<StatusResponse> {
        let client_address = endpoint.to_string();
        let request = DescribeNodeRequest { client_address };
        let answer = self.read(request, rpc!(Cluster::describe_node)).await?;
        Ok(answer.value)
    }

    /// Get the status of all known nodes concurrently, in the order of `endpoints()`.
    pub async fn status_all(&self) -> Vec<(Endpoint, Result<StatusResponse>)> {
        let calls = self.endpoints().into_iter().map(async |endpoint| {
            let status = async { self.at(&endpoint)?.status().await }.await;
            (endpoint, status)
        });
        join_all(calls).await
    }

    /// Start a cluster of all nodes that this client knows, as soon as all of them respond, and wait until they have joined.
    /// A repeated call succeeds, and tells nodes that have all moved where the others are.
    ///
    /// # Errors
    ///
    /// `Unavailable` if a node does not respond, `Refused` if one already belongs to a cluster.
    pub async fn initialize_cluster(&self) -> Result<Vec<Member>> {
        let deadline = Instant::now() + self.options.timeout;
        let client = self.clone().with_timeout(MEMBER_TIMEOUT);
        let mut attempts = 0;
        let nodes: Vec<_> = loop {
            let calls = self.endpoints().into_iter();
            let calls = calls.map(async |endpoint| client.at(&endpoint)?.probe().await);
            match join_all(calls).await.into_iter().collect() {
                Ok(nodes) => break nodes,
                Err(_) if Instant::now() < deadline => attempts += 1,
                Err(ClientError::Unavailable(text) | ClientError::Unknown(text)) => {
                    let (reason, hint) = split_hint(&text);
                    let time = rounded(self.options.timeout);
                    let hint = hint.unwrap_or("start all nodes, or wait longer with --timeout");
                    let text = format!("not all nodes have responded within {time}: {reason}");
                    return Err(ClientError::Unavailable(join_hint(&text, hint).into()));
                }
                Err(error) => return Err(error),
            }
            sleep(retry::backoff(attempts, 1)).await;
        };
        let members = initial_members(&nodes)?;
        let request = InitializeRequest {
            members: members.clone(),
        };
        let mut endpoints = self.endpoints();
        if !have_joined(&nodes) {
            // The other nodes join when the first one connects to them. It must be one that has its id.
            let keeps_id = |node: &StatusResponse| {
                let own = node.own.clone().unwrap_or_default();
                members.contains(&own)
            };
            let first = nodes.iter().position(keeps_id).unwrap_or(0);
            endpoints = vec![endpoints.swap_remove(first)];
        }
        let calls = endpoints.into_iter().map(async |endpoint| {
            let node = self.at(&endpoint)?;
            node.long_write(request.clone(), rpc!(Cluster::initialize))
                .await
        });
        for result in join_all(calls).await {
            result?;
        }
        // The cluster uses new features, such as membership changes, only after every node has reported its release.
        while Instant::now() < deadline && !client.has_reached_all().await {
            sleep(MEMBERS_RETRY_AFTER).await;
        }
        Ok(members)
    }

    /// Whether every member has responded to the leader.
    async fn has_reached_all(&self) -> bool {
        self.leader_status().await.is_ok_and(|status| {
            let mut members = status.members.iter();
            members.all(|member| member.matched_index.is_some())
        })
    }

    /// Add, change and remove nodes. Nodes to add must be running with empty data directories. Returns their ids in the
    /// cluster. The members then change in the background: see `change` of each member in the status.
    ///
    /// # Errors
    ///
    /// `Refused` if a node cannot join, or if too few of the other ones respond.
    pub async fn change_nodes(&self, put: Vec<Member>, remove: Vec<u64>) -> Result<Vec<u64>> {
        let forwarded = false;
        let request = ChangeNodesRequest {
            put,
            remove,
            forwarded,
        };
        let change = self.ask_leader(request, |leader, request| async move {
            leader.call_once(request, rpc!(Cluster::change_nodes)).await
        });
        Ok(change.await?.node_ids)
    }

    /// Replace a node by a new one, which must be running with an empty data directory, and wait until it has its vote.
    /// Returns its id in the cluster.
    ///
    /// # Errors
    ///
    /// `Refused` if the new node cannot join.
    pub async fn replace_node(&self, lost: u64, by: Member) -> Result<u64> {
        let request = ReplaceNodeRequest {
            lost,
            by: Some(by),
            forwarded: false,
        };
        let change = self.ask_leader(request, |leader, request| async move {
            leader.call_once(request, rpc!(Cluster::replace_node)).await
        });
        Ok(change.await?.node_id)
    }

    /// For nodes: pass a request on to the leader, which must be the only endpoint.
    pub async fn forward_change(
        &self,
        mut request: ChangeNodesRequest,
    ) -> Result<ChangeNodesResponse> {
        request.forwarded = true;
        self.call_once(request, rpc!(Cluster::change_nodes)).await
    }

    /// Like [`Self::forward_change`].
    pub async fn forward_replacement(
        &self,
        mut request: ReplaceNodeRequest,
    ) -> Result<ReplaceNodeResponse> {
        request.forwarded = true;
        self.call_once(request, rpc!(Cluster::replace_node)).await
    }

    /// Like [`Self::forward_change`].
    pub async fn forward_transfer(
        &self,
        mut request: TransferLeaderRequest,
    ) -> Result<TransferLeaderResponse> {
        request.forwarded = true;
        self.call_once(request, rpc!(Cluster::transfer_leader))
            .await
    }

    /// Get what a new node needs to join the cluster. An invitation allows only this.
    pub async fn join(&self) -> Result<JoinResponse> {
        let answer = self.read(JoinRequest {}, rpc!(Cluster::join)).await?;
        Ok(answer.value)
    }

    /// The status of the leader, which knows most about the members.
    pub async fn leader_status(&self) -> Result<StatusResponse> {
        let status = self.leader().await?.status().await?;
        if [0, status.node_id].contains(&status.leader_id) {
            return Ok(status);
        }
        let relayed = self.status_of(status.leader_id).await;
        Ok(relayed
            .ok()
            .filter(|leader| leader.role == "leader")
            .unwrap_or(status))
    }

    /// Send a request to the leader, and again to the next leader if it changes meanwhile. The request must be harmless if
    /// it is repeated.
    async fn ask_leader<Q: Clone, A, F: Future<Output = Result<A>>>(
        &self,
        request: Q,
        send: impl Fn(Self, Q) -> F,
    ) -> Result<A> {
        let deadline = Instant::now() + self.options.timeout;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let leader = self.leader().await?.with_timeout(remaining);
            match send(leader, request.clone()).await {
                Err(error)
                    if error.is_outage() && Instant::now() + MEMBERS_RETRY_AFTER < deadline =>
                {
                    sleep(MEMBERS_RETRY_AFTER).await;
                }
                result => return result,
            }
        }
    }

    /// A client of the leader if it is known and answers, else this client.
    async fn leader(&self) -> Result<Self> {
        if self.pinned.is_some() {
            return Ok(self.clone());
        }
        let mut status = self.status().await?;
        if status.leader_id == status.node_id && !status.unready_reason.is_empty() {
            // A leader that is cut off, or whose disk hangs, doesn't learn of its successor.
            let members = self.locate(status.members.clone()).await.into_iter();
            let statuses = members.filter_map(|(_, reached)| Some(reached.ok()?.status));
            status = statuses.max_by_key(|other| other.term).unwrap_or(status);
        }
        let mut members = status.members.into_iter();
        let leader = members.find(|member| member.node_id == status.leader_id);
        let Some(leader) = leader else {
            return Ok(self.clone());
        };
        let reached = self.reach(&leader).await;
        Ok(reached.map_or_else(|_| self.clone(), |leader| leader.client))
    }

    /// Transfer leadership to a node. With 0, the leader chooses the node.
    pub async fn transfer_leader(&self, to: u64) -> Result<Indexed<()>> {
        let leader = self.leader().await?;
        let request = TransferLeaderRequest {
            to,
            forwarded: false,
        };
        // A repeated transfer is harmless.
        let answer = leader.write(request, rpc!(Cluster::transfer_leader));
        Ok(answer.await?.map(|_| ()))
    }

    /// Take a snapshot on the current node. Returns the last log index of the snapshot.
    pub async fn take_snapshot(&self) -> Result<u64> {
        let request = TakeSnapshotRequest {};
        let answer = self.long_write(request, rpc!(Cluster::take_snapshot));
        Ok(answer.await?.value.index)
    }

    /// Get the activity of the current node in the last hour.
    pub async fn list_samples(&self) -> Result<Vec<Sample>> {
        let answer = self.read(ListSamplesRequest {}, rpc!(Cluster::list_samples));
        Ok(answer.await?.value.samples)
    }

    /// Send a request to all members concurrently, each with its own timeout. Returns a response or an error for each
    /// member.
    ///
    /// # Errors
    ///
    /// If no node returns the list of members.
    pub(crate) async fn call_members<T>(
        &self,
        request: impl AsyncFn(Client) -> Result<T>,
    ) -> Result<Vec<(Member, Result<T>)>> {
        let timeout = self.options.timeout.min(MEMBER_TIMEOUT);
        let members = self.status().await?.members;
        if members.is_empty() {
            return Err(ClientError::Unavailable(
                "the node has not joined a cluster; hint: create one with `snakepit cluster init`, or use another node"
                    .into(),
            ));
        }
        let members = self.locate(members).await;
        let calls = members.into_iter().map(async |(member, reached)| {
            let call = async { request(reached?.client.with_timeout(timeout)).await };
            let result = call.await;
            (member, result)
        });
        Ok(join_all(calls).await)
    }
}

/// Whether a status is that of a member. Empty nodes and nodes of other histories may have the same id.
pub fn is_member(status: &StatusResponse, member: &Member) -> bool {
    let own = status.own.as_ref();
    status.node_id == member.node_id && own.is_none_or(|own| own.incarnation == member.incarnation)
}

/// Whether all nodes belong to a cluster.
fn have_joined(nodes: &[StatusResponse]) -> bool {
    nodes.iter().all(|node| !node.members.is_empty())
}

/// The members of a new cluster, from the status of its nodes.
fn initial_members(nodes: &[StatusResponse]) -> Result<Vec<Member>> {
    let mut members: Vec<Member> = Vec::new();
    for node in nodes {
        let id = node.node_id;
        if let Some(other) = nodes
            .iter()
            .find(|other| other.cluster_id != node.cluster_id)
        {
            return Err(ClientError::Refused(format!(
                "node {id} is configured for cluster {}, node {} for {}; hint: give all nodes the same node.cluster_id",
                node.cluster_id, other.node_id, other.cluster_id
            ).into()));
        }
        let mut own = node.own.clone().unwrap_or_default();
        if own.has_no_id {
            let mut known = nodes.iter().flat_map(|node| &node.members);
            let known = known.find(|member| member.incarnation == own.incarnation);
            let is_free = |id: &u64| {
                let has_id = |node: &StatusResponse| {
                    node.node_id == *id && node.own.as_ref().is_none_or(|own| !own.has_no_id)
                };
                !nodes.iter().any(has_id) && members.iter().all(|member| member.node_id != *id)
            };
            let free = (1..u64::MAX).find(is_free);
            own.node_id = known.map(|member| member.node_id).or(free).unwrap_or(id);
        }
        let is_same = |member: &Member| {
            member.node_id == own.node_id
                || (own.has_no_id && member.incarnation == own.incarnation)
        };
        if members.iter().any(is_same) {
            return Err(ClientError::Refused(format!(
                "two endpoints belong to node {id}; hint: give each node its own node.id, and list each node once"
            ).into()));
        }
        members.push(own);
    }
    members.sort_by_key(|member| member.node_id);
    let directories = |members: &[Member]| -> Vec<(u64, String)> {
        let directories = members
            .iter()
            .map(|member| (member.node_id, member.incarnation.clone()));
        directories.collect()
    };
    let expected = directories(&members);
    // A running cluster may have lost some of its nodes.
    let is_running = have_joined(nodes);
    let has_other_members = |node: &&StatusResponse| {
        let known = directories(&node.members);
        let is_member = |member| known.contains(member);
        let is_same = known == expected || (is_running && expected.iter().all(is_member));
        !known.is_empty() && !is_same
    };
    if let Some(node) = nodes.iter().find(has_other_members) {
        return Err(ClientError::Refused(format!(
            "node {} already belongs to a cluster; hint: see `snakepit cluster status`; a new cluster needs empty data directories",
            node.node_id
        ).into()));
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64, members: &[u64]) -> StatusResponse {
        let member = |id: u64| Member {
            node_id: id,
            incarnation: format!("d{id}"),
            ..Default::default()
        };
        StatusResponse {
            node_id: id,
            cluster_id: "c".into(),
            own: Some(member(id)),
            members: members.iter().map(|id| member(*id)).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn a_new_cluster_needs_nodes_without_a_cluster() {
        let members_of = |nodes: &[StatusResponse]| {
            initial_members(nodes)
                .map(|members| members.iter().map(|m| m.node_id).collect::<Vec<_>>())
                .map_err(|error| error.to_string())
        };
        assert_eq!(members_of(&[node(2, &[]), node(1, &[])]), Ok(vec![1, 2]));
        assert_eq!(
            members_of(&[node(2, &[1, 2]), node(1, &[])]),
            Ok(vec![1, 2])
        );
        // Node 3 is lost, and the others have moved.
        let moved = [node(2, &[1, 2, 3]), node(1, &[1, 2, 3])];
        assert_eq!(members_of(&moved), Ok(vec![1, 2]));
        let error_of = |nodes: &[StatusResponse]| members_of(nodes).unwrap_err();
        assert!(error_of(&[node(2, &[1, 2, 3]), node(1, &[])]).contains("already belongs"));
        assert!(error_of(&[node(1, &[]), node(1, &[])]).contains("two endpoints belong to node 1"));
        assert!(
            error_of(&[node(1, &[]), node(2, &[2, 3])])
                .contains("node 2 already belongs to a cluster")
        );
        let other = StatusResponse {
            cluster_id: "d".into(),
            ..node(2, &[])
        };
        assert!(error_of(&[node(1, &[]), other]).contains("configured for cluster"));
    }
}
