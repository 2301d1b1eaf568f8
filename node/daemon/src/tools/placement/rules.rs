//! The placement rules, which the parent module lists. They perform no I/O, so that `raft/simulation` can compile this
//! file too.

use std::cmp::Ordering;
use std::time::Duration;

use rand::seq::IndexedRandom as _;
use snakepit_pool::{Affinity, Busy, Load, ToolCall};

/// How many times busy nodes may bounce a call back instead of queueing it.
pub(crate) const BOUNCES_MAX: usize = 2;

/// The approximate round-trip time to another node under load.
pub(super) const ROUND_TRIP: Duration = Duration::from_millis(2);

/// What happened in the earlier attempts of a call.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// Nodes on which the call failed or bounced.
    pub(crate) failed_nodes: Vec<u64>,
    /// How many times a busy node bounced the call.
    pub(crate) bounces: usize,
    /// Whether the call has been bouncing for longer than the pool's queue timeout. The queues can't detect this,
    /// because each only measures the time that the call has spent in it.
    pub(crate) is_overdue: bool,
}

/// Where a call runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Target {
    /// `None` means this node.
    pub(crate) node: Option<u64>,
    /// Empty means any pool that has the tool.
    pub(crate) pool: String,
    /// Empty means any worker.
    pub(crate) worker: String,
    /// Whether the node should bounce the call instead of queueing it. See [`ToolCall::refuse_if_busy`].
    pub(crate) refuse_if_busy: bool,
    /// Whether the balancer may move the call to another node while it is queued. See [`ToolCall::may_move`].
    pub(crate) may_move: bool,
    /// Whether this call created the session's binding, so the worker holds no state for the session yet.
    pub(crate) newly_bound: bool,
}

impl Target {
    pub(super) fn node(load: &Load) -> Self {
        Self {
            node: Some(load.node),
            pool: load.pool.clone(),
            ..Self::default()
        }
    }
}

/// The result of [`place`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    Run(Target),
    /// The pool has strict affinity, so the binding stored in the session determines the worker.
    BoundWorker {
        pool: String,
    },
}

/// What is known about the workers of all nodes.
pub(crate) trait WorkerDirectory {
    /// The id of this node.
    fn node_id(&self) -> u64;
    /// Whether a node can serve sessions.
    fn is_ready(&self, node: u64) -> bool;
    /// The load of all pools that offer a tool.
    fn loads(&self, tool: &str) -> Vec<Load>;
    /// Whether the pool with this load has a version of the tool.
    fn has_version(&self, load: &Load, tool: &str, version: u64) -> bool;
    /// How a pool assigns sessions to workers.
    fn affinity(&self, pool: &str) -> Affinity;
    /// The workers of a pool on all nodes.
    fn workers(&self, pool: &str) -> Vec<(u64, String, Busy)>;
    /// Another node that runs this pool, if this node does not.
    fn other_node_with(&self, pool: &str) -> Option<u64>;
    /// How long a call would wait in a pool on this node, if its tool is quick.
    fn quick_wait(&self, pool: &str, tool: &str) -> Option<Duration>;
    /// Whether a pool on this node has found that a tool gains nothing from a session's preferred worker.
    fn needs_no_affinity(&self, pool: &str, tool: &str) -> bool;
    /// Two of the loads, chosen at random.
    fn sample<'a>(&self, loads: &[&'a Load]) -> impl Iterator<Item = &'a Load> {
        loads.sample(&mut rand::rng(), 2).copied()
    }
}

/// Selects where a call runs.
pub(crate) fn place(
    directory: &impl WorkerDirectory,
    call: &ToolCall,
    history: &History,
) -> Placement {
    let mut loads = candidates(directory, call.tool(), &call.pool);
    let has_version = |load: &Load| directory.has_version(load, call.tool(), call.version);
    if call.version != 0 && loads.iter().any(has_version) {
        loads.retain(has_version);
    }
    if !call.session_id().is_empty() {
        remove_unready(directory, &mut loads);
    }
    let local_node = directory.node_id();
    let mut target = None;
    if let Some(load) = loads.first().filter(|_| !call.session_id().is_empty()) {
        match directory.affinity(&load.pool) {
            Affinity::None => {}
            Affinity::Hint => {
                let worker = preferred_worker(directory, call.session_id(), &load.pool);
                target = worker.and_then(|worker| {
                    use_preferred(
                        local_node,
                        &load.pool,
                        worker,
                        &loads,
                        &history.failed_nodes,
                    )
                });
            }
            Affinity::StrictQueue | Affinity::StrictFailFast => {
                let pool = load.pool.clone();
                return Placement::BoundWorker { pool };
            }
        }
    }
    let target = target
        .or_else(|| least_loaded(directory, &loads, &history.failed_nodes))
        // The call has failed on every node, so try them again.
        .or_else(|| least_loaded(directory, &loads, &[]))
        .or_else(|| node_of_unusable_pool(local_node, &loads))
        .or_else(|| node_of_unknown_pool(directory, &call.pool))
        .unwrap_or_default();
    let target = match history.failed_nodes.contains(&local_node) {
        true => target,
        false => prefer_local_if_quick(directory, call, target, &loads),
    };
    Placement::Run(allow_bounce(target, &loads, history))
}

/// Removes the unready nodes of each pool that has workers on a ready one.
fn remove_unready(directory: &impl WorkerDirectory, loads: &mut Vec<Load>) {
    let is_ready = |load: &Load| directory.is_ready(load.node);
    if loads.iter().all(is_ready) {
        return;
    }
    let usable = loads.iter().filter(|load| is_ready(load) && load.can_run());
    let served_pools: Vec<_> = usable.map(|load| load.pool.clone()).collect();
    loads.retain(|load| is_ready(load) || !served_pools.contains(&load.pool));
}

/// Replaces a remote target with the same pool on this node, if that is faster. Overrides a preferred worker only if the
/// tool doesn't need it.
fn prefer_local_if_quick(
    directory: &impl WorkerDirectory,
    call: &ToolCall,
    target: Target,
    loads: &[Load],
) -> Target {
    let needs_worker =
        || !target.worker.is_empty() && !directory.needs_no_affinity(&target.pool, call.tool());
    if target.node.is_none() || call.request.stream || needs_worker() {
        return target;
    }
    let runs_locally = |load: &Load| {
        load.pool == target.pool && load.node == directory.node_id() && load.can_run()
    };
    let wait = || directory.quick_wait(&target.pool, call.tool());
    if !loads.iter().any(runs_locally) || wait().is_none_or(|wait| wait > ROUND_TRIP) {
        return target;
    }
    Target {
        pool: target.pool,
        ..Target::default()
    }
}

/// The pools that are eligible for a call of a tool, sorted by name, with those that have no workers last. An empty
/// `pool` means any pool.
pub(crate) fn candidates(directory: &impl WorkerDirectory, tool: &str, pool: &str) -> Vec<Load> {
    let mut loads = directory.loads(tool);
    let lacks_workers = |load: &Load| load.slots == 0 && !load.can_run();
    loads.sort_by(|one, other| {
        (lacks_workers(one), &one.pool).cmp(&(lacks_workers(other), &other.pool))
    });
    loads.retain(|load| pool.is_empty() || load.pool == pool);
    if loads.iter().any(|load| load.exact) {
        loads.retain(|load| load.exact);
    }
    let best_kind = loads.iter().map(|load| load.kind).max();
    loads.retain(|load| Some(load.kind) == best_kind);
    loads
}

/// Picks a session's worker by rendezvous hashing: all nodes agree on it, and losing a worker only moves that worker's
/// sessions. Workers on ready nodes come first.
pub(crate) fn preferred_worker(
    directory: &impl WorkerDirectory,
    session_id: &str,
    pool: &str,
) -> Option<(u64, String, Busy)> {
    let workers = directory.workers(pool).into_iter();
    workers.max_by_key(|(node, worker, _)| (directory.is_ready(*node), weight(session_id, worker)))
}

/// Uses the preferred worker, unless the call would wait there while another worker is free.
fn use_preferred(
    local_node: u64,
    pool: &str,
    (node, worker, busy): (u64, String, Busy),
    loads: &[Load],
    failed_nodes: &[u64],
) -> Option<Target> {
    let is_usable = |load: &&Load| load.node == node && load.pool == pool && load.can_run();
    let load = loads.iter().find(is_usable)?;
    if failed_nodes.contains(&node) {
        return None;
    }
    let is_best = match busy {
        Busy::No => true,
        Busy::Yes => false,
        // Try a worker that may be busy if that costs little. Either another node has a free slot, so that the worker's
        // node can bounce the call, or no other node is less loaded anyway.
        Busy::Perhaps => {
            has_free_slot_elsewhere(loads, node, failed_nodes)
                || !loads
                    .iter()
                    .any(|other| compare_capacity(other, load).is_gt())
        }
    };
    is_best.then(|| Target {
        node: (node != local_node).then_some(node),
        pool: pool.to_owned(),
        worker,
        ..Target::default()
    })
}

/// Picks a node by load. `None` if no node is usable.
fn least_loaded(
    directory: &impl WorkerDirectory,
    loads: &[Load],
    failed_nodes: &[u64],
) -> Option<Target> {
    let is_usable = |load: &&Load| load.can_run() && !failed_nodes.contains(&load.node);
    let (local, others): (Vec<&Load>, Vec<&Load>) = loads
        .iter()
        .filter(is_usable)
        .partition(|load| load.node == directory.node_id());
    let local = local
        .into_iter()
        .max_by(|one, other| compare_capacity(one, other));
    if local.is_some_and(|local| local.free > 0) {
        return Some(Target::default());
    }
    let sampled_loads = directory.sample(&others);
    let remote = sampled_loads.max_by(|one, other| compare_capacity(one, other));
    match (local, remote) {
        (None, None) => None,
        (None, Some(remote)) => Some(Target::node(remote)),
        (Some(local), Some(remote)) if compare_capacity(remote, local).is_gt() => {
            Some(Target::node(remote))
        }
        (Some(_), _) => Some(Target::default()),
    }
}

/// If no node can run the tool right now, picks one that has the pool. It will queue the call or return a specific
/// error.
fn node_of_unusable_pool(local_node: u64, loads: &[Load]) -> Option<Target> {
    match loads.iter().any(|load| load.node == local_node) {
        true => Some(Target::default()),
        false => loads.first().map(Target::node),
    }
}

/// A pool's tools are unknown while its workers are starting or failing to start. Only a node that runs the pool can
/// explain that.
fn node_of_unknown_pool(directory: &impl WorkerDirectory, pool: &str) -> Option<Target> {
    let node = (!pool.is_empty()).then(|| directory.other_node_with(pool))??;
    Some(Target {
        node: Some(node),
        pool: pool.to_owned(),
        ..Target::default()
    })
}

/// Allows the target to bounce the call instead of queueing it, if another node seems to have a free slot.
pub(super) fn allow_bounce(mut target: Target, loads: &[Load], history: &History) -> Target {
    let may_bounce = history.bounces < BOUNCES_MAX;
    let has_several_nodes = || loads.iter().any(|load| load.node != loads[0].node);
    target.may_move = may_bounce || (!history.is_overdue && has_several_nodes());
    target.refuse_if_busy = may_bounce
        && target
            .node
            .is_some_and(|node| has_free_slot_elsewhere(loads, node, &history.failed_nodes));
    target
}

/// Whether a different node seems to have a free slot.
fn has_free_slot_elsewhere(loads: &[Load], node: u64, failed_nodes: &[u64]) -> bool {
    loads.iter().any(|load| {
        load.node != node && load.free > 0 && load.can_run() && !failed_nodes.contains(&load.node)
    })
}

/// Orders pools by spare capacity: first by having a free slot, then by fewer queued calls per slot.
fn compare_capacity(one: &Load, other: &Load) -> Ordering {
    let has_free = |load: &Load| load.free > 0;
    let waiting_per_slot =
        |load: &Load| u64::from(load.waiting) * 1_000 / u64::from(load.slots.max(1));
    has_free(one)
        .cmp(&has_free(other))
        .then_with(|| waiting_per_slot(other).cmp(&waiting_per_slot(one)))
}

pub(super) fn weight(session_id: &str, worker: &str) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(session_id.len() as u64).to_le_bytes());
    hasher.update(session_id.as_bytes());
    hasher.update(worker.as_bytes());
    let mut bytes = [0; 8];
    hasher.finalize_xof().fill(&mut bytes);
    u64::from_le_bytes(bytes)
}
