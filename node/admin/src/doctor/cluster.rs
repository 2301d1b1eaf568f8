//! Checks a running cluster: its members, its leader, its clocks, its log and its workers.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt as _;
use snakepit_client::{Client, EventQuery, StatusResponse};
use snakepit_local::NodeRecord;
use snakepit_local::check::{Check, Checks, Verdict};
use snakepit_machine::VERSIONS;
use snakepit_raft::CLOCKS_AGREE_MS;
use snakepit_report::format::{counted, short_hash};
use snakepit_report::{Error, Result, failed};

use super::CLUSTER_TIMEOUT;
use crate::capacity::{self, DISK_HINT};
use crate::overlaps::{REMEDY, overlaps};
use crate::pools::{self, PoolStatus};
use crate::status::{NodeStatus, check_service, fetch, statuses};
use crate::{problems, uploads};

const COPYING_HINT: &str = "wait for the node to finish copying them";

pub(super) async fn checks(client: Client, known: &[NodeRecord], are_named: bool) -> Vec<Check> {
    let mut checks = Checks::new("cluster");
    let client = client.with_timeout_at_most(CLUSTER_TIMEOUT);
    let nodes = fetch(&client, known, are_named).await;
    let live: Vec<_> = statuses(&nodes).collect();
    if live.is_empty() {
        let refusal = nodes.iter().find_map(|node| node.refusal.clone());
        if let Some(refusal) = refusal.filter(|_| are_named) {
            let error = Error::from(refusal);
            checks.fail("reachable", error.message, error.hint.unwrap_or_default());
            return checks.checks;
        }
        let (verdict, remedy) = match known.is_empty() {
            _ if are_named => (
                Verdict::Fail,
                "check that the nodes are running and that --endpoints is correct",
            ),
            false => (
                Verdict::Warn,
                "start the cluster with `snakepit cluster up`",
            ),
            true => (Verdict::Ok, ""),
        };
        checks.add("reachable", verdict, "no node answers", remedy);
        return checks.checks;
    }
    versions(&mut checks, &live);
    machine_version(&mut checks, &live);
    if let Some(problem) = problems::two_histories(&nodes) {
        checks.fail("leader", problem, problems::HISTORIES_HINT);
        return checks.checks;
    }
    let service = check_service(&client).await;
    let is_serving = service.is_ok();
    // The read may have waited for an election, so the first answers may be outdated.
    let is_unsettled = leaders(&live).1.is_empty() || !problems::unready(&nodes).is_empty();
    let latest = match is_serving && is_unsettled {
        true => fetch(&client, known, are_named).await,
        false => nodes.clone(),
    };
    match service {
        Ok(()) => leader(&mut checks, &Vec::from_iter(statuses(&latest))),
        Err(error) => checks.fail("leader", error.message, error.hint.unwrap_or_default()),
    }
    members(&mut checks, &nodes);
    super::losses::check(&mut checks, &live);
    if let Some(problem) = problems::stuck_writes(&nodes, &latest) {
        checks.fail("writes", problem, problems::UNREADY_HINT);
    }
    readiness(&mut checks, &latest);
    completeness(&mut checks, &nodes);
    room(&mut checks, &nodes);
    archive(&mut checks, &client, &nodes).await;
    clocks(&mut checks, &live);
    chain(&mut checks, &client, &nodes).await;
    signing(&mut checks, &client, &live).await;
    match pools::fetch(&client, |_| {}).await {
        Ok(pools) if pools.is_empty() => {
            let remedy = "to call tools, add a pool with `snakepit pool add`";
            checks.warn("pools", "there are no pools", remedy);
            // An offer whose workers are all refused isn't a pool.
            super::packages::check(&mut checks, &live, &[]);
        }
        Ok(pools) => {
            pools.iter().for_each(|pool| check_pool(&mut checks, pool));
            for overlap in overlaps(&pools, None) {
                checks.warn("tools", overlap, REMEDY);
            }
            super::tools::check(&mut checks, &client).await;
            // Other checks report nodes that do not answer.
            let members = client.list_workers_of_members().await.unwrap_or_default();
            let workers = members.into_iter().filter_map(|(_, workers)| workers.ok());
            let workers = snakepit_client::merge_streams(workers.flatten());
            super::workers::check_crashes(&mut checks, &workers);
            super::workers::check_outliers(&mut checks, &workers);
            super::packages::check(&mut checks, &live, &workers);
        }
        Err(error) => checks.warn("pools", error.message, error.hint.unwrap_or_default()),
    }
    if is_serving {
        let pauses = problems::pauses(&nodes);
        super::jobs::check(&mut checks, &client, &pauses).await;
        super::schedules::check(&mut checks, &client, &pauses).await;
        super::questions::check(&mut checks, &client).await;
        super::failures::check(&mut checks, &client).await;
    }
    checks.checks
}

/// Reports the nodes that respond, but can't do their work.
fn readiness(checks: &mut Checks, nodes: &[NodeStatus]) {
    let verdict = match problems::has_ready_quorum(nodes) {
        true => Verdict::Warn,
        false => Verdict::Fail,
    };
    for problem in problems::unready(nodes) {
        checks.add("ready", verdict, problem, problems::UNREADY_HINT);
    }
    for link in problems::broken_links(nodes) {
        checks.warn("network", link, problems::UNREADY_HINT);
    }
}

fn completeness(checks: &mut Checks, nodes: &[NodeStatus]) {
    let lacks = problems::missing(nodes);
    let is_checked =
        statuses(nodes).all(|it| it.dropped_position == 0 || it.dropping_problem.is_empty());
    if let Some(lost) = uploads::lost_events(nodes, false) {
        let problem = format!("the dropped events {lost} are missing or damaged in the archive");
        let remedy = "put their files back, or copy all files of another backup into the archive; if they are gone for good, run `snakepit backup URL --accept-loss`";
        checks.fail("complete", problem, remedy);
    } else if lacks.is_empty() && is_checked {
        let but = uploads::lost_events(nodes, true);
        let but = but.map(|lost| format!(", except {lost}, whose loss was accepted"));
        let found = format!(
            "all nodes have all keys and archived events{}",
            but.unwrap_or_default()
        );
        checks.ok("complete", found);
    }
    for (problem, is_lost) in lacks {
        match is_lost {
            true => checks.fail("complete", problem, problems::LOST_HINT),
            false => checks.warn("complete", problem, COPYING_HINT),
        }
    }
    if problems::are_disks_full(nodes) {
        let problem = "the cluster is rejecting writes, because too many voters have full disks";
        checks.fail("writes", problem, DISK_HINT);
    }
}

/// Check how close the cluster is to its limits, and to full disks.
fn room(checks: &mut Checks, nodes: &[NodeStatus]) {
    let has_limits = statuses(nodes).any(|status| !status.limits.is_empty());
    let limits = has_limits.then(|| "no limit is near".to_owned());
    let (low_disks, fullest) = (capacity::low_disks(nodes), capacity::fullest_disk(nodes));
    for (name, warnings, otherwise) in [
        ("limits", capacity::near_limits(nodes), limits),
        ("disks", low_disks, fullest),
    ] {
        if let Some(found) = otherwise.filter(|_| warnings.is_empty()) {
            checks.ok(name, found);
        }
        for warning in warnings {
            checks.warn(name, warning.problem, warning.hint);
        }
    }
}

/// Check the continuous backup, if there is one.
async fn archive(checks: &mut Checks, client: &Client, nodes: &[NodeStatus]) {
    let warnings = uploads::warnings(nodes);
    if let Some(progress) = uploads::progress(nodes).filter(|_| warnings.is_empty()) {
        checks.ok("archive", progress);
    }
    for warning in warnings {
        checks.warn("archive", warning.problem, warning.hint);
    }
    if let Some(pinned) = capacity::most_pinned(nodes) {
        checks.ok("pinned events", pinned);
    }
    if let Some(warning) = uploads::uncopied_keys(client, nodes).await {
        checks.warn("key backup", warning.problem, warning.hint);
    }
    if let Some(warning) = uploads::without_second_backup(nodes) {
        checks.warn("second backup", warning.problem, warning.hint);
    }
}

fn versions(checks: &mut Checks, live: &[&StatusResponse]) {
    if let Some(problem) = problems::unsupported_releases(live.iter().copied()) {
        return checks.fail("versions", problem, problems::UNSUPPORTED_HINT);
    }
    let own = env!("CARGO_PKG_VERSION");
    let others: Vec<_> = live
        .iter()
        .filter(|status| status.version != own)
        .map(|status| format!("node {} has {}", status.node_id, status.version))
        .collect();
    if others.is_empty() {
        return checks.ok("versions", format!("all nodes have {own}"));
    }
    let found = format!("the CLI has {own}, {}", others.join(", "));
    let remedy = "use the same release for all nodes and the CLI";
    checks.warn("versions", found, remedy);
}

/// Reports the upgraded nodes whose settings keep the cluster on the rules of an earlier release.
fn machine_version(checks: &mut Checks, live: &[&StatusResponse]) {
    let newest = *VERSIONS.end();
    let upgraded = live
        .iter()
        .filter(|it| it.version == env!("CARGO_PKG_VERSION"));
    let limits = upgraded.filter_map(|it| Some((it.node_id, it.own.as_ref()?.machine_version)));
    let limits = limits.filter(|(_, max)| *max < newest);
    let limits = Vec::from_iter(limits.map(|(id, max)| format!("{max} on node {id}")));
    if !limits.is_empty() {
        let found = format!(
            "raft.machine_version_max is {}, so the fixes that need state machine version {newest} are off",
            limits.join(", ")
        );
        let remedy = "once you no longer need to roll back, remove the setting, and restart these nodes one at a time";
        checks.warn("state machine", found, remedy);
    }
}

/// The newest term, and the leaders that its nodes name.
fn leaders(live: &[&StatusResponse]) -> (u64, Vec<u64>) {
    let term = live.iter().map(|status| status.term).max().unwrap_or(0);
    let newest = live.iter().filter(|status| status.term == term);
    let leaders: BTreeSet<_> = newest.map(|status| status.leader_id).collect();
    (term, leaders.into_iter().filter(|id| *id != 0).collect())
}

fn leader(checks: &mut Checks, live: &[&StatusResponse]) {
    let (term, leaders) = leaders(live);
    match leaders[..] {
        [leader] => checks.ok("leader", format!("node {leader}, in term {term}")),
        [] => checks.fail(
            "leader",
            "there is no leader, so writes are unavailable",
            "restore quorum: start a majority of the nodes, and check that they can reach each other",
        ),
        _ => checks.fail(
            "leader",
            format!("the nodes report different leaders in term {term}: {leaders:?}"),
            "this should never happen: stop the cluster and preserve its data directories",
        ),
    }
}

fn members(checks: &mut Checks, nodes: &[NodeStatus]) {
    let missing = nodes.iter().filter(|node| node.status.is_none());
    let missing: Vec<_> = missing.map(|node| node.client.as_str()).collect();
    let outside = nodes.iter().filter(|node| node.is_outside());
    let outside: Vec<_> = outside.map(|node| node.id.to_string()).collect();
    // Without half of the nodes, there is no majority.
    let verdict = match (missing.len() + outside.len()) * 2 >= nodes.len() {
        true => Verdict::Fail,
        false => Verdict::Warn,
    };
    if !missing.is_empty() {
        let found = format!("no answer from {}", missing.join(", "));
        let remedy = "start them with `snakepit cluster start`, or check the network";
        checks.add("members", verdict, found, remedy);
    }
    if !outside.is_empty() {
        let found = format!("empty and not a voter: node {}", outside.join(", node "));
        let remedy = "create a new cluster with `snakepit cluster init`, or replace a node that has lost its data with `snakepit cluster replace`";
        checks.add("members", verdict, found, remedy);
    }
    if missing.is_empty() && outside.is_empty() {
        checks.ok("members", format!("all {} nodes answer", nodes.len()));
    }
}

/// Check whether the clocks of the nodes agree with the cluster's time.
fn clocks(checks: &mut Checks, live: &[&StatusResponse]) {
    let wrong = live.iter().filter(|status| {
        // A node that has not joined does not know the cluster's time.
        let offset_ms = status.clock_offset_ms.unsigned_abs();
        !status.members.is_empty() && offset_ms > CLOCKS_AGREE_MS
    });
    let wrong = wrong.map(|status| {
        let offset_s = status.clock_offset_ms as f64 / 1_000.0;
        format!("node {} is off by {offset_s:+.1} s", status.node_id)
    });
    let wrong: Vec<_> = wrong.collect();
    if wrong.is_empty() {
        return checks.ok("clocks", "all clocks agree with the cluster's time");
    }
    checks.warn(
        "clocks",
        wrong.join(", "),
        "synchronize these machines' clocks with NTP; a single wrong clock does not affect the cluster's time",
    );
}

/// Compare each node's last hash with the logs of all nodes that have this event.
async fn chain(checks: &mut Checks, client: &Client, nodes: &[NodeStatus]) {
    let name = "chain heads";
    let live = nodes.iter().filter(|node| !node.is_outside());
    let live: Vec<_> = live
        .filter_map(|node| Some((node, node.status.as_ref()?)))
        .collect();
    let mut ends = Vec::from_iter(live.iter().map(|(_, status)| *status));
    ends.sort_by_key(|status| status.position);
    ends.dedup_by_key(|status| status.position);
    let head_of = |end: &StatusResponse| {
        format!(
            "{} at position {}",
            short_hash(&end.chain_head),
            end.position
        )
    };
    let mut errors = BTreeMap::new();
    for end in ends.iter().filter(|end| end.position > 0) {
        let mut different = Vec::new();
        for (node, _) in live.iter().filter(|(_, it)| it.position >= end.position) {
            if errors.contains_key(&node.id) {
                continue;
            }
            match hash_at(client, node, end.position).await {
                Ok(hash) if hash == end.chain_head => {}
                Ok(_) => different.push(node.id.to_string()),
                Err(error) => {
                    errors.insert(node.id, format!("node {}: {}", node.id, error.message));
                }
            }
        }
        if !different.is_empty() {
            let found = format!(
                "node {} has {}, but these nodes have a different hash: {}",
                end.node_id,
                head_of(end),
                different.join(", ")
            );
            let remedy = "stop all writes, and find the faulty node with `snakepit log verify`";
            return checks.fail(name, found, remedy);
        }
    }
    if !errors.is_empty() {
        let remedy = "run the check again when all nodes are up";
        return checks.warn(
            name,
            Vec::from_iter(errors.into_values()).join(", "),
            remedy,
        );
    }
    let found = match ends[..] {
        [] => return,
        [end, ..] if end.position > 0 => format!("all nodes have {}", head_of(end)),
        [_] => "there are no events yet".to_owned(),
        [end, ..] => format!(
            "node {} has no events yet, and the others agree",
            end.node_id
        ),
    };
    checks.ok(name, found);
}

/// Check that all nodes sign checkpoints, and with the same key.
async fn signing(checks: &mut Checks, client: &Client, live: &[&StatusResponse]) {
    let (mut keys, mut unsigned) = (BTreeSet::new(), Vec::new());
    for status in live {
        // The check of the chain heads reports the nodes that can't be asked.
        if let Some(own) = &status.own
            && let Ok(reached) = client.reach(own).await
            && let Ok(checkpoint) = reached.client.checkpoint(status.position).await
        {
            if checkpoint.key.is_empty() {
                unsigned.push(status.node_id.to_string());
            }
            keys.insert(checkpoint.key);
        }
    }
    let remedy =
        "set audit.signing_key to the same key on every node; `snakepit log keygen` creates one";
    if !unsigned.is_empty() {
        let found = format!(
            "node {} cannot sign checkpoints or exports",
            unsigned.join(", ")
        );
        checks.warn("signing", found, remedy);
    } else if keys.len() > 1 {
        checks.warn("signing", "the nodes sign with different keys", remedy);
    } else if !keys.is_empty() {
        checks.ok("signing", "checkpoints and exports are signed");
    }
}

/// The hash of a node's event log at a position.
async fn hash_at(client: &Client, node: &NodeStatus, position: u64) -> Result<Vec<u8>> {
    let query = EventQuery::range(position, 0).with_limit(1);
    let own = node.status.as_ref().and_then(|status| status.own.clone());
    let reached = client.reach(&own.unwrap_or_default()).await?;
    let mut events = reached.client.read_events(query);
    match events.next().await {
        Some(event) => Ok(event?.hash.to_vec()),
        None => Err(failed!("there is no event {position}")),
    }
}

/// Check whether the workers of a pool are ready.
fn check_pool(checks: &mut Checks, pool: &PoolStatus) {
    let (ready, desired) = (pool.ready(), pool.sum(|node| node.desired));
    let code = Vec::from_iter(pool.code()).join(" and ");
    let mut found = match pool.is_external() {
        true if code.is_empty() => format!("it has {}", counted(ready, "external worker")),
        true => format!(
            "it has {} with code {code}",
            counted(ready, "external worker")
        ),
        false => format!("{ready} of {desired} workers are ready"),
    };
    let mut has_problem = false;
    for node in &pool.nodes {
        let circuits = node.circuits.iter();
        let circuits =
            circuits.map(|c| format!("the circuit breaker of {} is {}", c.tool, c.state));
        let problem = Some(node.problem.clone()).filter(|problem| !problem.is_empty());
        for problem in problem.into_iter().chain(circuits) {
            found += &format!("; node {}: {problem}", node.node_id);
            has_problem = true;
        }
    }
    let verdict = match ready {
        0 if desired > 0 => Verdict::Fail,
        _ if ready < desired || has_problem => Verdict::Warn,
        _ => Verdict::Ok,
    };
    let name = &pool.name;
    let remedy = format!("check `snakepit pool show {name}` and `snakepit worker ls --wide`");
    checks.add(&format!("pool {name}"), verdict, found, remedy);
    if let Some((problem, hint)) = pool.starvation() {
        checks.warn(&format!("slots {name}"), problem, hint);
    }
    if pool.code().len() > 1 {
        let nodes = pool.nodes.iter().filter(|node| !node.code.is_empty());
        let nodes =
            nodes.map(|node| format!("node {} has {}", node.node_id, node.code.join(" and ")));
        let nodes = nodes.collect::<Vec<_>>().join(", ");
        let found = format!("the workers of pool {name} run different code: {nodes}");
        let remedy = match pool.is_external() {
            true => format!(
                "unless an update is in progress, restart the outdated workers in `snakepit worker ls --pool {name}`"
            ),
            false => format!(
                "unless a rollout is in progress, install the same code everywhere, and run `snakepit worker restart --pool {name}`"
            ),
        };
        checks.warn("code", found, remedy);
    }
}

#[cfg(test)]
mod tests {
    use Verdict::{Fail, Ok, Warn};
    use snakepit_client::Pool;

    use super::*;

    fn status(id: u64, term: u64, leader_id: u64, version: &str) -> StatusResponse {
        StatusResponse {
            node_id: id,
            term,
            leader_id,
            version: version.into(),
            ..Default::default()
        }
    }

    fn verdicts(checks: &Checks) -> Vec<Verdict> {
        checks.checks.iter().map(|check| check.verdict).collect()
    }

    #[test]
    fn only_nodes_before_the_oldest_supported_release_fail_the_check() {
        let releases = ["0.1.0", "0.9.12", "0.10.0", "0.100.0", "1.0.0"];
        let nodes = Vec::from_iter((1..).zip(releases).map(|(id, it)| status(id, 1, 1, it)));
        let mut checks = Checks::new("cluster");
        versions(&mut checks, &Vec::from_iter(&nodes));
        assert_eq!(verdicts(&checks), [Fail]);
        assert_eq!(
            checks.checks[0].found,
            "this release does not work with nodes older than 0.10.0: node 1 has 0.1.0, node 2 has 0.9.12"
        );
    }

    #[test]
    fn missing_nodes_missing_leaders_and_other_versions_are_reported() {
        let own = env!("CARGO_PKG_VERSION");
        let (first, second) = (status(1, 2, 1, own), status(2, 1, 2, "0.10.0"));
        let mut checks = Checks::new("cluster");
        versions(&mut checks, &[&first, &second]);
        leader(&mut checks, &[&first, &second]);
        leader(&mut checks, &[&second]);
        leader(&mut checks, &[&status(1, 2, 0, own)]);
        assert_eq!(verdicts(&checks), [Warn, Ok, Ok, Fail]);
        let with_members = |mut status: StatusResponse| {
            status.members = vec![Default::default()];
            Some(status)
        };
        let outside = Some(status(3, 0, 0, own));
        let nodes = [with_members(first), with_members(second), None, outside];
        let nodes = nodes.map(|status| NodeStatus {
            status,
            ..Default::default()
        });
        let mut checks = Checks::new("cluster");
        members(&mut checks, &nodes[..3]);
        members(&mut checks, &nodes[1..3]);
        members(&mut checks, &nodes[..2]);
        assert_eq!(verdicts(&checks), [Warn, Fail, Ok]);
        members(&mut checks, &nodes);
        assert_eq!(verdicts(&checks)[3..], [Fail, Fail]);
    }

    #[test]
    fn wrong_clocks_are_reported() {
        let mut checks = Checks::new("cluster");
        for offset_ms in [-1_500, 7_200_000] {
            let mut second = status(2, 1, 1, "");
            second.clock_offset_ms = offset_ms;
            second.members = vec![Default::default()];
            clocks(&mut checks, &[&status(1, 1, 1, ""), &second]);
        }
        assert_eq!(verdicts(&checks), [Ok, Warn]);
        assert_eq!(checks.checks[1].found, "node 2 is off by +7200.0 s");
    }

    #[test]
    fn pools_are_checked_by_their_workers_and_problems() {
        let node = |ready, problem: &str| Pool {
            desired: 2,
            ready,
            node_id: 1,
            problem: problem.into(),
            ..Default::default()
        };
        let mut checks = Checks::new("cluster");
        for nodes in [
            vec![node(2, ""), node(2, "")],
            vec![node(2, ""), node(1, "")],
            vec![node(2, "no module named x")],
            vec![node(0, "")],
        ] {
            let pool = PoolStatus {
                nodes,
                ..Default::default()
            };
            check_pool(&mut checks, &pool);
        }
        assert_eq!(verdicts(&checks), [Ok, Warn, Warn, Fail]);
        let found = &checks.checks[2].found;
        assert!(found.ends_with("node 1: no module named x"), "{found}");
    }
}
