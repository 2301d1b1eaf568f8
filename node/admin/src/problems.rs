//! What is wrong with a cluster although its nodes answer: unsupported releases, unready nodes, broken links, two
//! histories, missing data, full disks, or paused jobs.

use snakepit_client::{Pauses, StatusResponse};
use snakepit_proto::versions::{OLDEST_SUPPORTED, is_before};

use crate::status::NodeStatus;

/// What to do about keys and segments that no responding member has.
pub const LOST_HINT: &str = "start all members, and keep the directories of removed nodes; see docs/operations/operating.md#keys-or-segments-are-missing";
/// What to do about unready nodes and broken links.
pub const UNREADY_HINT: &str = "see docs/operations/operating.md#a-node-is-not-ready";
/// What to do about two histories.
pub const HISTORIES_HINT: &str =
    "stop the nodes of the abandoned cluster, and move their data directories away";
/// What to do about nodes of an unsupported release.
pub const UNSUPPORTED_HINT: &str =
    "stop all nodes, upgrade them, and start them again; see docs/operations/upgrade.md";

/// Names the nodes that are too old for this release's nodes and commands.
pub fn unsupported_releases<'a>(
    statuses: impl Iterator<Item = &'a StatusResponse>,
) -> Option<String> {
    let is_too_old = |status: &&StatusResponse| is_before(&status.version, OLDEST_SUPPORTED);
    let describe = |it: &StatusResponse| format!("node {} has {}", it.node_id, it.version);
    let nodes = Vec::from_iter(statuses.filter(is_too_old).map(describe)).join(", ");
    (!nodes.is_empty()).then(|| {
        format!("this release does not work with nodes older than {OLDEST_SUPPORTED}: {nodes}")
    })
}

fn members(nodes: &[NodeStatus]) -> impl Iterator<Item = (&NodeStatus, &StatusResponse)> {
    let statuses = nodes
        .iter()
        .filter_map(|node| Some((node, node.status.as_ref()?)));
    statuses.filter(|(_, status)| !status.members.is_empty())
}

/// Names each member that responds but is unready, with the cause.
pub fn unready(nodes: &[NodeStatus]) -> Vec<String> {
    let unready = members(nodes).filter(|(_, status)| !status.unready_reason.is_empty());
    unready
        .map(|(node, status)| format!("node {} is not ready: {}", node.id, status.unready_reason))
        .collect()
}

/// Names the running members that can't reach each other.
pub fn broken_links(nodes: &[NodeStatus]) -> Vec<String> {
    let mut links = Vec::new();
    for (from, status) in members(nodes) {
        let unreachable =
            members(nodes).filter(|(to, _)| status.unreachable_nodes.contains(&to.id));
        links.extend(
            unreachable.map(|(to, _)| format!("node {} cannot reach node {}", from.id, to.id)),
        );
    }
    links
}

/// Why the latest leader has completed none of its pending writes since the `earlier` status.
pub fn stuck_writes(earlier: &[NodeStatus], nodes: &[NodeStatus]) -> Option<String> {
    let term = members(nodes).map(|(_, status)| status.term).max()?;
    let (node, leader) =
        members(nodes).find(|(_, it)| it.term == term && it.leader_id == it.node_id)?;
    let reason = &leader.unready_reason;
    let has_advanced = members(earlier)
        .any(|(_, it)| it.node_id == leader.node_id && it.applied_index < leader.applied_index);
    let is_stuck =
        !has_advanced && !reason.is_empty() && leader.last_log_index > leader.applied_index;
    is_stuck.then(|| {
        format!(
            "the leader, node {}, cannot serve writes: {reason}",
            node.id
        )
    })
}

/// Whether a majority of the voters respond and are ready.
pub(crate) fn has_ready_quorum(nodes: &[NodeStatus]) -> bool {
    let is_ready =
        |id| members(nodes).any(|(node, status)| node.id == id && status.unready_reason.is_empty());
    let newest = members(nodes).max_by_key(|(_, status)| (status.term, status.last_log_index));
    let all = newest.iter().flat_map(|(_, status)| &status.members);
    let (ready, unready): (Vec<_>, Vec<_>) = all
        .filter(|it| it.voter)
        .partition(|it| is_ready(it.node_id));
    ready.len() > unready.len()
}

/// Whether two nodes have the same id of a cluster, but not the same history.
fn are_rivals(one: &StatusResponse, other: &StatusResponse) -> bool {
    let differ = match (&one.history, &other.history) {
        (Some(one), Some(other)) => one.ids != other.ids,
        // One has no events yet.
        _ => one.members.iter().all(|member| {
            let mut others = other.members.iter();
            others.all(|other| other.incarnation != member.incarnation)
        }),
    };
    differ && one.cluster_id == other.cluster_id
}

/// Names both sides if the nodes are two clusters with one id.
pub fn two_histories(nodes: &[NodeStatus]) -> Option<String> {
    let rank = |status: &StatusResponse| status.history.as_ref().map_or(0, |history| history.rank);
    let (_, newer) = members(nodes).max_by_key(|(_, status)| rank(status))?;
    let (_, older) = members(nodes).find(|(_, status)| are_rivals(newer, status))?;
    let side = |own: &StatusResponse| {
        let nodes = members(nodes).filter(|(_, status)| !are_rivals(own, status));
        let addresses: Vec<_> = nodes.map(|(node, _)| node.client.as_str()).collect();
        let id = own.history.as_ref().and_then(|history| history.ids.last());
        format!(
            "history {} at {}",
            id.map_or("unknown", |id| id),
            addresses.join(", ")
        )
    };
    let line =
        |status: &StatusResponse| status.history.as_ref().map(|history| history.line.clone());
    let relation = match rank(newer) > rank(older)
        && line(older).is_none_or(|older| Some(older) == line(newer))
    {
        true => "was restored, and has replaced",
        false => "and",
    };
    Some(format!(
        "two clusters have the id {}: {} {relation} {}",
        newer.cluster_id,
        side(newer),
        side(older)
    ))
}

/// What each node lacks besides the log, and whether no responding member has some of it.
pub fn missing(nodes: &[NodeStatus]) -> Vec<(String, bool)> {
    let lacks = members(nodes).filter_map(|(node, status)| {
        let missing = status.missing.filter(|missing| !missing.all().is_empty())?;
        Some((
            format!("node {} {}", node.id, missing.describe()),
            !missing.lost().is_empty(),
        ))
    });
    lacks.collect()
}

/// Whether the cluster refuses writes because of full disks.
pub fn are_disks_full(nodes: &[NodeStatus]) -> bool {
    members(nodes).any(|(_, status)| status.refuses_writes)
}

/// Where jobs are paused, as the node with the most entries knows it.
pub fn pauses(nodes: &[NodeStatus]) -> Pauses {
    let newest = members(nodes).max_by_key(|(_, status)| status.applied_index);
    newest.map_or_else(Pauses::default, |(_, status)| status.into())
}
