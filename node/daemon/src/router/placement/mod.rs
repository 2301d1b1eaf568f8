//! Selects the node and the worker for a call.
//!
//! 1. Pools that offer the tool by name come before adapters that accept any name. The nodes' own pools come before
//!    tools offered by other processes, which could otherwise take calls that are not meant for them.
//! 2. With session affinity, the calls of a session go to one worker. All nodes compute the same worker.
//! 3. Otherwise the call stays here while this node has a free slot. Else it goes to the less loaded of two random
//!    nodes, if that node is less loaded than this one.
//! 4. A quick call stays here anyway if it would wait less than the way to another node costs, unless rule 2 applies.
//!
//! What a node knows about other nodes is a fraction of a second old. So a call may return from a node that would let
//! it wait while a third node has a free slot, up to [`BOUNCES_MAX`] times. After that it waits, but the balancer can
//! still move it: the call ahead of it may be slow.

mod balance;
pub(super) mod bindings;

use std::cmp::Ordering;
use std::time::Duration;

use rand::seq::IndexedRandom as _;
use snakepit_pool::{Affinity, Load, ToolCall};

use crate::peers::Busy;
use crate::router::catalog::Catalog;

/// How often a call may return from busy nodes without waiting there.
pub(super) const BOUNCES_MAX: usize = 2;

/// About the time that the way to another node and back takes under load.
const HOP: Duration = Duration::from_millis(2);

/// The earlier attempts of a call.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// Nodes that failed the call or sent it back.
    pub(super) failed_nodes: Vec<u64>,
    /// How often a busy node sent the call back.
    pub(super) bounces: usize,
    /// Whether it has moved for longer than the pool's queue timeout. Each queue measures only its own time.
    pub(super) is_overdue: bool,
}

/// Where a call runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Target {
    /// `None`: this node.
    pub(super) node: Option<u64>,
    /// Empty: any pool that offers the tool.
    pub(super) pool: String,
    /// Empty: any worker.
    pub(super) worker: String,
    /// See [`ToolCall::refuse_if_busy`].
    pub(super) refuse_if_busy: bool,
    /// See [`ToolCall::may_move`].
    pub(super) may_move: bool,
    /// Whether the session was bound to the worker for this call, so that it has no state there.
    pub(super) newly_bound: bool,
}

impl Target {
    fn node(load: &Load) -> Self {
        Self {
            node: Some(load.node),
            pool: load.pool.clone(),
            ..Self::default()
        }
    }
}

/// The result of the selection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Placement {
    Run(Target),
    /// The pool binds each session to one worker. The binding is a row of the session.
    BoundWorker {
        pool: String,
    },
}

/// What is known about the workers of all nodes.
pub(super) trait WorkerDirectory {
    /// The id of this node.
    fn node_id(&self) -> u64;
    /// The load of all pools that offer a tool.
    fn loads(&self, tool: &str) -> Vec<Load>;
    /// How a pool assigns sessions to workers.
    fn affinity(&self, pool: &str) -> Affinity;
    /// The workers of a pool on all nodes.
    fn workers(&self, pool: &str) -> Vec<(u64, String, Busy)>;
    /// Another node that runs this pool, if this node does not.
    fn other_node_with(&self, pool: &str) -> Option<u64>;
    /// How long a call would wait in a pool on this node, if its tool is quick.
    fn quick_wait(&self, pool: &str, tool: &str) -> Option<Duration>;
}

/// Selects where a call runs.
pub(super) fn place(
    directory: &impl WorkerDirectory,
    call: &ToolCall,
    history: &History,
) -> Placement {
    let loads = candidates(directory, call);
    let own = directory.node_id();
    let mut target = None;
    if let Some(load) = loads.first().filter(|_| !call.session_id().is_empty()) {
        match directory.affinity(&load.pool) {
            Affinity::Hint => {
                let worker = preferred_worker(directory, call.session_id(), &load.pool);
                target = worker.and_then(|worker| {
                    use_preferred(own, &load.pool, worker, &loads, &history.failed_nodes)
                });
            }
            Affinity::StrictQueue | Affinity::StrictFailFast => {
                let pool = load.pool.clone();
                return Placement::BoundWorker { pool };
            }
        }
    }
    let target = target
        .or_else(|| least_loaded(own, &loads, &history.failed_nodes))
        // All nodes have failed the call. Try them again.
        .or_else(|| least_loaded(own, &loads, &[]))
        .or_else(|| node_of_unusable_pool(own, &loads))
        .or_else(|| node_of_unknown_pool(directory, &call.pool))
        .unwrap_or_default();
    let target = match history.failed_nodes.contains(&own) {
        true => target,
        false => keep_if_quick(directory, call, target, &loads),
    };
    Placement::Run(allow_return(target, &loads, history))
}

/// Replaces a target on another node with the same pool on this one, if that is quicker. A preferred worker stays.
fn keep_if_quick(
    directory: &impl WorkerDirectory,
    call: &ToolCall,
    target: Target,
    loads: &[Load],
) -> Target {
    if target.node.is_none() || !target.worker.is_empty() || call.request.stream {
        return target;
    }
    let runs_here = |load: &Load| {
        load.pool == target.pool && load.node == directory.node_id() && !load.circuit_open
    };
    let wait = || directory.quick_wait(&target.pool, call.tool());
    if !loads.iter().any(runs_here) || wait().is_none_or(|wait| wait > HOP) {
        return target;
    }
    Target {
        pool: target.pool,
        ..Target::default()
    }
}

/// The pools that may run the call, sorted by name. Those that lack workers are last.
pub(super) fn candidates(directory: &impl WorkerDirectory, call: &ToolCall) -> Vec<Load> {
    let mut loads = directory.loads(call.tool());
    let lacks_workers = |load: &Load| load.slots == 0 && load.circuit_open;
    loads.sort_by(|one, other| {
        (lacks_workers(one), &one.pool).cmp(&(lacks_workers(other), &other.pool))
    });
    loads.retain(|load| call.pool.is_empty() || load.pool == call.pool);
    if loads.iter().any(|load| load.exact) {
        loads.retain(|load| load.exact);
    }
    if loads.iter().any(|load| !load.offer) {
        loads.retain(|load| !load.offer);
    }
    loads
}

/// The worker of a session by rendezvous hashing: all nodes find the same worker, and the end of a worker moves only
/// the sessions that it had.
pub(super) fn preferred_worker(
    directory: &impl WorkerDirectory,
    session_id: &str,
    pool: &str,
) -> Option<(u64, String, Busy)> {
    let workers = directory.workers(pool).into_iter();
    workers.max_by_key(|(_, worker, _)| weight(session_id, worker))
}

/// Uses the preferred worker, unless the call would wait there while another worker is free.
fn use_preferred(
    own: u64,
    pool: &str,
    (node, worker, busy): (u64, String, Busy),
    loads: &[Load],
    failed_nodes: &[u64],
) -> Option<Target> {
    let usable = |load: &&Load| load.node == node && load.pool == pool && !load.circuit_open;
    let load = loads.iter().find(usable)?;
    if failed_nodes.contains(&node) {
        return None;
    }
    let is_best = match busy {
        Busy::No => true,
        Busy::Yes => false,
        // If the worker is busy, its node sends the call back, or no other node is less loaded.
        Busy::Perhaps => {
            has_room_elsewhere(loads, node, failed_nodes)
                || !loads.iter().any(|other| compare_room(other, load).is_gt())
        }
    };
    is_best.then(|| Target {
        node: (node != own).then_some(node),
        pool: pool.to_owned(),
        worker,
        ..Target::default()
    })
}

/// This node or another one, by load. `None` if no node is usable.
fn least_loaded(own: u64, loads: &[Load], failed_nodes: &[u64]) -> Option<Target> {
    let usable = |load: &&Load| !load.circuit_open && !failed_nodes.contains(&load.node);
    let (here, elsewhere): (Vec<&Load>, Vec<&Load>) = loads
        .iter()
        .filter(usable)
        .partition(|load| load.node == own);
    let here = here
        .into_iter()
        .max_by(|one, other| compare_room(one, other));
    if here.is_some_and(|here| here.free > 0) {
        return Some(Target::default());
    }
    let two = elsewhere.sample(&mut rand::rng(), 2).copied();
    let there = two.max_by(|one, other| compare_room(one, other));
    match (here, there) {
        (None, None) => None,
        (None, Some(there)) => Some(Target::node(there)),
        (Some(here), Some(there)) if compare_room(there, here).is_gt() => Some(Target::node(there)),
        (Some(_), _) => Some(Target::default()),
    }
}

/// If no node can run the tool now, one of its nodes lets the call wait for a worker, or says why it cannot.
fn node_of_unusable_pool(own: u64, loads: &[Load]) -> Option<Target> {
    match loads.iter().any(|load| load.node == own) {
        true => Some(Target::default()),
        false => loads.first().map(Target::node),
    }
}

/// While the workers of a pool start, or fail to start, its tools are unknown. Only its own nodes can say why.
fn node_of_unknown_pool(directory: &impl WorkerDirectory, pool: &str) -> Option<Target> {
    let node = (!pool.is_empty()).then(|| directory.other_node_with(pool))??;
    Some(Target {
        node: Some(node),
        pool: pool.to_owned(),
        ..Target::default()
    })
}

/// Lets the call return from a node where it would wait while another node seems to have a free slot.
fn allow_return(mut target: Target, loads: &[Load], history: &History) -> Target {
    let may_bounce = history.bounces < BOUNCES_MAX;
    let has_several_nodes = || loads.iter().any(|load| load.node != loads[0].node);
    target.may_move = may_bounce || (!history.is_overdue && has_several_nodes());
    target.refuse_if_busy = may_bounce
        && target
            .node
            .is_some_and(|node| has_room_elsewhere(loads, node, &history.failed_nodes));
    target
}

/// Whether a different node seems to have a free slot.
fn has_room_elsewhere(loads: &[Load], node: u64, failed_nodes: &[u64]) -> bool {
    loads.iter().any(|load| {
        load.node != node
            && load.free > 0
            && !load.circuit_open
            && !failed_nodes.contains(&load.node)
    })
}

/// Greater if the first pool has more room: a free slot, or fewer waiting calls for each slot.
fn compare_room(one: &Load, other: &Load) -> Ordering {
    let has_free = |load: &Load| load.free > 0;
    let waiting = |load: &Load| u64::from(load.waiting) * 1_000 / u64::from(load.slots.max(1));
    has_free(one)
        .cmp(&has_free(other))
        .then_with(|| waiting(other).cmp(&waiting(one)))
}

fn weight(session_id: &str, worker: &str) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(session_id.len() as u64).to_le_bytes());
    hasher.update(session_id.as_bytes());
    hasher.update(worker.as_bytes());
    let mut bytes = [0; 8];
    hasher.finalize_xof().fill(&mut bytes);
    u64::from_le_bytes(bytes)
}

impl WorkerDirectory for Catalog {
    fn node_id(&self) -> u64 {
        self.replica.id()
    }

    fn loads(&self, tool: &str) -> Vec<Load> {
        let mut loads = self.pools.loads(tool);
        loads.extend(self.peers.loads(tool));
        loads
    }

    fn affinity(&self, pool: &str) -> Affinity {
        self.pools
            .affinity(pool)
            .or_else(|| self.peers.affinity(pool))
            .unwrap_or_default()
    }

    fn workers(&self, pool: &str) -> Vec<(u64, String, Busy)> {
        let busy = |is_free| if is_free { Busy::No } else { Busy::Yes };
        let own = self.pools.serving_workers(pool).into_iter();
        let own = own.map(|(worker, is_free)| (self.replica.id(), worker, busy(is_free)));
        own.chain(self.peers.workers(pool)).collect()
    }

    fn other_node_with(&self, pool: &str) -> Option<u64> {
        match self.pools.affinity(pool) {
            Some(_) => None,
            None => self.peers.node_with_pool(pool),
        }
    }

    fn quick_wait(&self, pool: &str, tool: &str) -> Option<Duration> {
        self.pools.quick_wait(pool, tool)
    }
}

#[cfg(test)]
mod tests {
    use snakepit_proto::bridge::ExecuteToolRequest;

    use super::*;

    /// A cluster as node 1 knows it.
    #[derive(Default)]
    struct KnownWorkers {
        loads: Vec<Load>,
        affinity: Affinity,
        workers: Vec<(u64, String, Busy)>,
        starting_elsewhere: Option<u64>,
        quick_wait: Option<Duration>,
    }

    impl WorkerDirectory for KnownWorkers {
        fn node_id(&self) -> u64 {
            1
        }
        fn loads(&self, _: &str) -> Vec<Load> {
            self.loads.clone()
        }
        fn affinity(&self, _: &str) -> Affinity {
            self.affinity
        }
        fn workers(&self, _: &str) -> Vec<(u64, String, Busy)> {
            self.workers.clone()
        }
        fn other_node_with(&self, _: &str) -> Option<u64> {
            self.starting_elsewhere
        }
        fn quick_wait(&self, _: &str, _: &str) -> Option<Duration> {
            self.quick_wait
        }
    }

    fn load(node: u64, free: u32, waiting: u32) -> Load {
        Load {
            node,
            pool: "p".into(),
            offer: false,
            exact: true,
            slots: 2,
            free,
            waiting,
            circuit_open: false,
        }
    }

    fn call(session_id: &str, pool: &str) -> ToolCall {
        ToolCall {
            request: ExecuteToolRequest {
                tool_name: "t".into(),
                session_id: session_id.into(),
                ..Default::default()
            },
            pool: pool.into(),
            ..ToolCall::default()
        }
    }

    fn target(known: &KnownWorkers, call: &ToolCall, history: &History) -> Target {
        match place(known, call, history) {
            Placement::Run(target) => target,
            bound @ Placement::BoundWorker { .. } => panic!("{bound:?}"),
        }
    }

    #[test]
    fn calls_stay_here_while_a_slot_is_free_and_go_to_a_node_with_more_room_otherwise() {
        let known = |loads| KnownWorkers {
            loads,
            ..KnownWorkers::default()
        };
        let node = |loads| target(&known(loads), &call("", ""), &History::default()).node;
        assert_eq!(node(vec![load(1, 1, 0), load(2, 2, 0)]), None);
        assert_eq!(node(vec![load(1, 0, 3), load(2, 1, 0)]), Some(2));
        assert_eq!(node(vec![load(1, 0, 1), load(2, 0, 5)]), None);
        let broken = Load {
            circuit_open: true,
            ..load(1, 2, 0)
        };
        assert_eq!(node(vec![broken, load(2, 0, 5)]), Some(2));
        assert_eq!(node(Vec::new()), None);
    }

    #[test]
    fn quick_calls_stay_here_unless_their_preferred_worker_is_free() {
        let node = |session_id, quick_wait, busy| {
            let known = KnownWorkers {
                loads: vec![load(1, 0, 0), load(2, 1, 0)],
                workers: vec![(2, "w".into(), busy)],
                quick_wait,
                ..KnownWorkers::default()
            };
            target(&known, &call(session_id, ""), &History::default()).node
        };
        assert_eq!(node("", Some(HOP), Busy::No), None);
        assert_eq!(node("", Some(2 * HOP), Busy::No), Some(2));
        assert_eq!(node("", None, Busy::No), Some(2));
        assert_eq!(node("s", Some(HOP), Busy::No), Some(2));
        assert_eq!(node("s", Some(HOP), Busy::Yes), None);
    }

    #[test]
    fn named_tools_and_own_pools_come_first() {
        let wildcard = Load {
            exact: false,
            ..load(1, 2, 0)
        };
        let offered = Load {
            offer: true,
            ..load(1, 2, 0)
        };
        for other in [wildcard, offered] {
            let known = KnownWorkers {
                loads: vec![other, load(2, 0, 5)],
                ..KnownWorkers::default()
            };
            let target = target(&known, &call("", ""), &History::default());
            assert_eq!(target.node, Some(2));
        }
    }

    #[test]
    fn a_failed_node_is_avoided_unless_all_have_failed() {
        let known = KnownWorkers {
            loads: vec![load(1, 1, 0), load(2, 1, 0)],
            ..KnownWorkers::default()
        };
        let failed = |nodes: &[u64]| History {
            failed_nodes: nodes.to_vec(),
            ..History::default()
        };
        assert_eq!(target(&known, &call("", ""), &failed(&[1])).node, Some(2));
        assert_eq!(target(&known, &call("", ""), &failed(&[1, 2])).node, None);
    }

    #[test]
    fn a_session_uses_its_preferred_worker_unless_that_is_busy() {
        let known = |busy| KnownWorkers {
            loads: vec![load(1, 1, 0), load(2, 1, 0)],
            workers: vec![(2, "w".into(), busy)],
            ..KnownWorkers::default()
        };
        let worker = |busy| target(&known(busy), &call("s", ""), &History::default()).worker;
        assert_eq!(worker(Busy::No), "w");
        assert_eq!(worker(Busy::Perhaps), "w");
        assert_eq!(worker(Busy::Yes), "");
        let strict = KnownWorkers {
            affinity: Affinity::StrictQueue,
            ..known(Busy::No)
        };
        let placement = place(&strict, &call("s", ""), &History::default());
        assert_eq!(placement, Placement::BoundWorker { pool: "p".into() });
        assert_eq!(
            target(&strict, &call("", ""), &History::default()).node,
            None
        );
    }

    #[test]
    fn the_nodes_of_a_starting_pool_answer_for_it() {
        let known = KnownWorkers {
            starting_elsewhere: Some(3),
            ..KnownWorkers::default()
        };
        let target = |pool: &str| target(&known, &call("", pool), &History::default()).node;
        assert_eq!((target("new"), target("")), (Some(3), None));
    }

    #[test]
    fn a_call_returns_only_if_another_node_has_room() {
        let loads = [load(1, 0, 3), load(2, 0, 0), load(3, 1, 0)];
        let returns = |target: Target, failed_nodes: &[u64], bounces| {
            let history = History {
                failed_nodes: failed_nodes.to_vec(),
                bounces,
                is_overdue: false,
            };
            allow_return(target, &loads, &history).refuse_if_busy
        };
        let second = || Target::node(&loads[1]);
        assert!(returns(second(), &[], 0));
        assert!(!returns(second(), &[3], 1), "node 3 has sent it back");
        assert!(
            !returns(second(), &[1], BOUNCES_MAX),
            "it returned often enough"
        );
        assert!(!returns(Target::default(), &[], 0), "it waits on this node");
    }

    #[test]
    fn a_waiting_call_moves_until_it_is_overdue() {
        let loads = [load(1, 0, 0), load(2, 0, 0)];
        let may_move = |loads, is_overdue| {
            let history = History {
                bounces: BOUNCES_MAX,
                is_overdue,
                ..History::default()
            };
            allow_return(Target::default(), loads, &history).may_move
        };
        assert!(may_move(&loads, false));
        assert!(!may_move(&loads, true));
        assert!(!may_move(&loads[..1], false), "no other node has its tool");
    }

    #[test]
    fn the_end_of_a_worker_moves_only_its_own_sessions() {
        let workers = ["a", "b", "c", "d"];
        let preferred = |session: &str, missing: &str| {
            let remaining = workers.iter().filter(|worker| **worker != missing);
            *remaining
                .max_by_key(|worker| weight(session, worker))
                .unwrap()
        };
        let mut moved = 0;
        for number in 0..1_000 {
            let session = format!("s{number}");
            let (before, after) = (preferred(&session, ""), preferred(&session, "c"));
            if before != after {
                assert_eq!(before, "c");
                moved += 1;
            }
        }
        assert!((150..350).contains(&moved), "{moved} of 1000 moved");
    }
}
