//! Which limits a cluster is about to reach, and what uses the disks of its nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use snakepit_client::StatusResponse;
use snakepit_machine::wording::FEWER_SESSIONS;
use snakepit_proto::cluster::LimitUsage;
use snakepit_report::format::human_bytes;

use crate::status::{NodeStatus, statuses};

/// What to do about full disks.
pub const DISK_HINT: &str = "add disk space, or archive events to another disk with audit.archive_dir and `snakepit log archive`; \
    deleting sessions keeps their history; see docs/operations/operating.md#the-disk-is-full";

/// A limit that is near, or reached.
#[derive(Debug)]
pub struct Warning {
    /// How much of it is used.
    pub problem: String,
    /// What to do.
    pub hint: String,
}

/// One warning for each limit that is near. The settings of the nodes may differ, and any of them can become the leader,
/// so the node with the least room counts.
pub fn near_limits(nodes: &[NodeStatus]) -> Vec<Warning> {
    let limits = statuses(nodes).flat_map(|status| &status.limits);
    let mut near: Vec<_> = limits.filter(|limit| limit.is_near).collect();
    near.sort_by_key(|limit| (limit.name.clone(), limit.max.saturating_sub(limit.used)));
    near.dedup_by(|one, other| one.name == other.name);
    near.into_iter().map(warning).collect()
}

fn warning(limit: &LimitUsage) -> Warning {
    let LimitUsage {
        name, used, max, ..
    } = limit;
    let raise = format!("raise limits.{name}_max on all nodes");
    let or_raise = |remedy: &str| format!("{remedy}, or {raise}");
    let (noun, hint) = match name.as_str() {
        "sessions" => ("sessions", or_raise(FEWER_SESSIONS)),
        "pools" => ("pools", or_raise("remove pools")),
        "global_programs" => ("global programs", or_raise("delete programs")),
        "jobs_per_session" => (
            "open jobs in one session",
            or_raise("add workers, cancel jobs, spread them over more sessions"),
        ),
        "variables_per_session" => (
            "variables in the session of a pool's schedules",
            or_raise("delete those that runs have left in the session schedules:POOL"),
        ),
        "watches" => (
            "watches on one node",
            or_raise("spread the clients over more nodes"),
        ),
        "users" => (
            "users",
            "remove users with `snakepit user rm`; this limit is fixed".into(),
        ),
        "nodes" => (
            "nodes",
            "remove nodes with `snakepit cluster remove`; this limit is fixed".into(),
        ),
        other => (other, raise.clone()),
    };
    let state = if used < max { "near" } else { "at" };
    let problem = format!("the cluster is {state} a limit: {used} of {max} {noun}");
    Warning { problem, hint }
}

/// One warning for each node whose free space is close to its reserve, or below it.
pub fn low_disks(nodes: &[NodeStatus]) -> Vec<Warning> {
    let low = statuses(nodes).filter(|status| status.is_disk_low);
    let warning = |status: &StatusResponse| Warning {
        problem: format!(
            "the disk of node {} is filling up: {} free",
            status.node_id,
            size(status.disk_free_bytes)
        ),
        hint: DISK_HINT.into(),
    };
    low.map(warning).collect()
}

/// What the node with the least free space stores. `None` if no node has measured it yet.
pub fn fullest_disk(nodes: &[NodeStatus]) -> Option<String> {
    let measured = statuses(nodes).filter(|status| !status.disk_used_bytes.is_empty());
    let fullest = measured.min_by_key(|status| (status.disk_free_bytes >> 30, status.node_id))?;
    let parts = disk_parts(&fullest.disk_used_bytes);
    Some(format!("node {} stores {parts}", fullest.node_id))
}

/// How much the node with the most pinned events keeps, what holds them, and how to free them. `None` without pins.
pub fn most_pinned(nodes: &[NodeStatus]) -> Option<String> {
    let total = |status: &StatusResponse| status.pinned_bytes.values().sum::<u64>();
    let most = statuses(nodes).min_by_key(|status| (Reverse(total(status)), status.node_id))?;
    let mut holders = Vec::from_iter(&most.pinned_bytes);
    holders.sort_by_key(|(_, bytes)| Reverse(**bytes));
    let release = match holders.first()?.0.strip_suffix("_jobs") {
        Some("open") => "; see `snakepit job ls --state open`".to_owned(),
        Some(state) => format!(
            "; {state} jobs hold theirs while they can be retried, see `snakepit job ls --state {state}`"
        ),
        None => String::new(),
    };
    let holder = |(name, bytes): (&String, &u64)| {
        format!("{} {}", name.replace('_', " "), human_bytes(*bytes))
    };
    Some(format!(
        "node {} pins {} of old events, which archive.local_bytes_max doesn't limit: {}{release}",
        most.node_id,
        human_bytes(total(most)),
        Vec::from_iter(holders.into_iter().map(holder)).join(", ")
    ))
}

/// The parts of a node's data, the largest first.
fn disk_parts(used_bytes: &BTreeMap<String, u64>) -> String {
    let mut parts: Vec<_> = used_bytes.iter().collect();
    parts.sort_by(|one, other| other.1.cmp(one.1));
    let parts = parts.into_iter();
    let parts = parts.map(|(part, bytes)| format!("{part} {}", size(*bytes)));
    parts.collect::<Vec<_>>().join(", ")
}

fn size(bytes: u64) -> String {
    match bytes >> 20 {
        mib @ ..10_240 => format!("{mib} MiB"),
        mib => format!("{} GiB", mib >> 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_holder_of_pins_comes_first() {
        let node = |node_id, pinned: &[(&str, u64)]| NodeStatus {
            status: Some(StatusResponse {
                node_id,
                pinned_bytes: pinned.iter().map(|(by, n)| ((*by).into(), *n)).collect(),
                ..StatusResponse::default()
            }),
            ..NodeStatus::default()
        };
        assert_eq!(most_pinned(&[node(1, &[])]), None);
        let pinned = [("subjects", 1 << 10), ("cancelled_jobs", 4 << 20)];
        assert_eq!(
            most_pinned(&[node(1, &[("other", 9)]), node(2, &pinned)]).unwrap(),
            "node 2 pins 4097 KiB of old events, which archive.local_bytes_max doesn't limit: cancelled jobs 4096 KiB, subjects 1024 B; \
             cancelled jobs hold theirs while they can be retried, see `snakepit job ls --state cancelled`"
        );
    }
}
