//! Asks all nodes for their own state. A node knows only its own workers and pools.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
pub(crate) use snakepit_client::Reached as Node;
use snakepit_client::{Client, Pool, StatusResponse};

use crate::html::{Block, Table, Text, count};
use crate::links::url;

/// Timeout of each request to a node.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The members of a cluster that answer, by id. A node without a cluster stands for itself.
pub(crate) async fn ask(client: &Client, status: &StatusResponse) -> BTreeMap<u64, Node> {
    let client = client.clone().with_timeout(TIMEOUT);
    if status.members.is_empty() {
        let status = status.clone();
        return BTreeMap::from([(status.node_id, Node { client, status })]);
    }
    let members = client.locate(status.members.clone()).await.into_iter();
    members
        .filter_map(|(member, node)| Some((member.node_id, node.ok()?)))
        .collect()
}

/// The pools of each node.
pub(super) async fn pools(nodes: &BTreeMap<u64, Node>) -> Vec<Pool> {
    let pools = join_all(nodes.values().map(|node| node.client.list_pools())).await;
    let pools = pools.into_iter().flatten().flat_map(|pools| pools.value);
    pools.filter(|pool| pool.placed).collect()
}

pub(super) fn table(status: &StatusResponse, nodes: &BTreeMap<u64, Node>, pools: &[Pool]) -> Block {
    let committed = nodes
        .values()
        .map(|node| node.status.committed_index)
        .max()
        .unwrap_or(0);
    let rows = status.members.iter().map(|member| {
        let id = member.node_id;
        let mut cells = vec![
            Text::count(id),
            Text::plain(&member.client_address).unbroken(),
        ];
        let Some(Node { status, .. }) = nodes.get(&id) else {
            cells.push(Text::bad("not responding"));
            cells.resize(8, Text::none());
            return cells;
        };
        let problems = pools
            .iter()
            .filter(|pool| pool.node_id == id && !pool.problem.is_empty());
        let problems =
            problems.map(|pool| Text::bad(format!("pool {}: {}", pool.name, pool.problem)));
        let change = (!member.change.is_empty()).then(|| Text::plain(&member.change));
        let missing = status.missing.unwrap_or_default().describe();
        let missing = (!missing.is_empty()).then(|| Text::bad(missing));
        let reason = &status.unready_reason;
        let unready = (!reason.is_empty()).then(|| Text::bad(format!("not ready: {reason}")));
        let unreachable = status
            .unreachable_nodes
            .iter()
            .filter(|id| nodes.contains_key(id));
        let unreachable = unreachable.map(|id| Text::bad(format!("cannot reach node {id}")));
        let problems = unready.into_iter().chain(unreachable).chain(problems);
        cells.extend([
            match status.role.as_str() {
                "leader" => Text::good("leader"),
                role => Text::plain(role),
            },
            Text::count(committed.saturating_sub(status.applied_index)),
            Text::plain(format!("{:+} ms", status.clock_offset_ms)).number(),
            Text::plain(format!("{} GiB", count(status.disk_free_bytes >> 30))).number(),
            workers(
                status.workers_ready,
                status.workers,
                url("/workers", &[("node", &id.to_string())]),
            ),
            Text::join(problems.chain(missing).chain(change)),
        ]);
        cells
    });
    let columns = [
        "Node",
        "Address",
        "Role",
        "Behind",
        "Clock",
        "Disk free",
        "Workers",
        "Problem",
    ];
    Table::new("Nodes", &columns, rows).or("This node has not joined a cluster.")
}

fn workers(ready: u32, desired: u32, link: String) -> Text {
    match (ready, desired) {
        (0, 0) => Text::none(),
        _ if ready >= desired => Text::link(format!("{ready} ready"), link),
        _ => Text::link(format!("{ready} of {desired} ready"), link).class("bad"),
    }
}

/// One row for each pool, with the sums of all nodes.
pub(super) fn pool_table(pools: &[Pool]) -> Block {
    let names: BTreeSet<_> = pools.iter().map(|pool| pool.name.as_str()).collect();
    let rows = names.into_iter().map(|name| {
        let parts = || pools.iter().filter(|pool| pool.name == name);
        let sum = |number: fn(&Pool) -> u64| Text::count(parts().map(number).sum());
        let circuits = parts().flat_map(|pool| &pool.circuits).map(|circuit| {
            let (tool, state) = (&circuit.tool, circuit.state.replace('_', " "));
            let s = circuit.retry_after_ms / 1_000;
            Text::bad(format!("{tool}: {state}, retry in {s} s"))
        });
        let ready = parts().map(|pool| pool.ready - pool.secondary).sum();
        let desired = parts().map(|pool| pool.desired).sum();
        vec![
            Text::plain(name),
            workers(ready, desired, url("/workers", &[("pool", name)])),
            sum(|pool| pool.running.into()),
            sum(|pool| pool.queued.into()),
            sum(|pool| pool.calls_ok),
            sum(|pool| pool.calls_suspended),
            sum(|pool| pool.calls_raised),
            sum(|pool| pool.calls_lost),
            Text::join(circuits),
        ]
    });
    let columns = [
        "Pool",
        "Workers",
        "Running",
        "Waiting",
        "Succeeded",
        "Suspended",
        "Raised",
        "Lost",
        "Circuits",
    ];
    Table::new("Pools", &columns, rows).or("There are no pools. Add one with: snakepit pool add")
}
