//! Picks the node and the worker for a call.
//!
//! 1. Pools that declare the tool take precedence over wildcard adapters. The nodes' own pools take precedence over
//!    fleets, and fleets over offers, which could otherwise intercept calls that aren't meant for them.
//! 2. With session affinity, all calls of a session go to one worker. Every node computes the same worker.
//! 3. Otherwise, the call stays local while this node has a free slot. If it has none, the call goes to the less loaded
//!    of two random nodes, provided that node is less loaded than this one.
//! 4. A quick call stays local anyway if its wait would be shorter than a network round trip. That overrides rule 2
//!    only if `affinity` isn't set, the tool is atomic, and the first calls of sessions were quick too.
//! 5. A call with a session avoids unready nodes, unless no other can run it or strict affinity has bound it there.
//!
//! Load reports from other nodes are a fraction of a second old. So a busy node may bounce a call back while a third
//! node has a free slot, up to [`rules::BOUNCES_MAX`] times. After that the call queues, but the balancer can still
//! move it, since the call ahead of it may be slow.

mod rules;

use std::time::Duration;

use snakepit_pool::{Affinity, Busy, Load};

pub(crate) use self::rules::{
    History, Placement, Target, WorkerDirectory, candidates, place, preferred_worker,
};
use super::Catalog;

impl WorkerDirectory for Catalog {
    fn node_id(&self) -> u64 {
        self.replica.id()
    }

    fn is_ready(&self, node: u64) -> bool {
        match node == self.replica.id() {
            true => self.replica.can_serve_sessions(),
            false => self.peers.is_ready(node),
        }
    }

    fn loads(&self, tool: &str) -> Vec<Load> {
        self.collect_from("", |pool| pool.load(tool))
    }

    fn has_version(&self, load: &Load, tool: &str, version: u64) -> bool {
        let versions = self.versions(tool, &load.pool, |_| ());
        versions
            .iter()
            .any(|it| it.is_eligible && it.node == load.node && it.id == version)
    }

    fn affinity(&self, pool: &str) -> Affinity {
        let reported = || {
            self.collect_from(pool, |pool| pool.affinity())
                .first()
                .copied()
        };
        self.pools
            .affinity(pool)
            .or_else(reported)
            .unwrap_or_default()
    }

    fn workers(&self, pool: &str) -> Vec<(u64, String, Busy)> {
        self.collect_from(pool, |pool| {
            let node = pool.node();
            pool.workers()
                .into_iter()
                .map(move |(worker, busy)| (node, worker, busy))
        })
    }

    fn other_node_with(&self, pool: &str) -> Option<u64> {
        let first = self
            .collect_from(pool, |pool| Some(pool.node()))
            .first()
            .copied();
        first.filter(|node| *node != self.replica.id())
    }

    fn quick_wait(&self, pool: &str, tool: &str) -> Option<Duration> {
        self.pools.quick_wait(pool, tool)
    }

    fn needs_no_affinity(&self, pool: &str, tool: &str) -> bool {
        self.pools.needs_no_affinity(pool, tool)
    }
}

#[cfg(test)]
mod tests {
    use snakepit_pool::{Obstacle, PoolKind, ToolCall};
    use snakepit_proto::bridge::ExecuteToolRequest;

    use super::rules::*;
    use super::*;

    /// The cluster as node 1 sees it.
    #[derive(Default)]
    struct KnownWorkers {
        loads: Vec<Load>,
        unready: Vec<u64>,
        affinity: Affinity,
        workers: Vec<(u64, String, Busy)>,
        starting_elsewhere: Option<u64>,
        quick_wait: Option<Duration>,
        needs_no_affinity: bool,
    }

    impl WorkerDirectory for KnownWorkers {
        fn node_id(&self) -> u64 {
            1
        }
        fn is_ready(&self, node: u64) -> bool {
            !self.unready.contains(&node)
        }
        fn loads(&self, _: &str) -> Vec<Load> {
            self.loads.clone()
        }
        fn has_version(&self, load: &Load, _: &str, version: u64) -> bool {
            load.node == version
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
        fn needs_no_affinity(&self, _: &str, _: &str) -> bool {
            self.needs_no_affinity
        }
    }

    fn load(node: u64, free: u32, waiting: u32) -> Load {
        Load {
            node,
            pool: "p".into(),
            kind: PoolKind::Managed,
            only_calls: false,
            exact: true,
            slots: 2,
            free,
            waiting,
            obstacle: None,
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
    fn calls_stay_local_while_a_slot_is_free_and_otherwise_go_to_a_less_loaded_node() {
        let known = |loads| KnownWorkers {
            loads,
            ..KnownWorkers::default()
        };
        let node = |loads| target(&known(loads), &call("", ""), &History::default()).node;
        assert_eq!(node(vec![load(1, 1, 0), load(2, 2, 0)]), None);
        assert_eq!(node(vec![load(1, 0, 3), load(2, 1, 0)]), Some(2));
        assert_eq!(node(vec![load(1, 0, 1), load(2, 0, 5)]), None);
        let broken = Load {
            obstacle: Some(Obstacle::CircuitOpen),
            ..load(1, 2, 0)
        };
        assert_eq!(node(vec![broken, load(2, 0, 5)]), Some(2));
        assert_eq!(node(Vec::new()), None);
    }

    #[test]
    fn quick_calls_stay_local_unless_their_preferred_worker_is_free() {
        let node = |session_id, quick_wait, busy| {
            let known = KnownWorkers {
                loads: vec![load(1, 0, 0), load(2, 1, 0)],
                workers: vec![(2, "w".into(), busy)],
                quick_wait,
                ..KnownWorkers::default()
            };
            target(&known, &call(session_id, ""), &History::default()).node
        };
        assert_eq!(node("", Some(ROUND_TRIP), Busy::No), None);
        assert_eq!(node("", Some(2 * ROUND_TRIP), Busy::No), Some(2));
        assert_eq!(node("", None, Busy::No), Some(2));
        assert_eq!(node("s", Some(ROUND_TRIP), Busy::No), Some(2));
        assert_eq!(node("s", Some(ROUND_TRIP), Busy::Yes), None);
    }

    #[test]
    fn a_tool_that_needs_no_affinity_stays_local_unless_it_would_wait() {
        let node = |quick_wait| {
            let known = KnownWorkers {
                loads: vec![load(1, 1, 0), load(2, 1, 0)],
                workers: vec![(2, "w".into(), Busy::No)],
                quick_wait: Some(quick_wait),
                needs_no_affinity: true,
                ..KnownWorkers::default()
            };
            target(&known, &call("s", ""), &History::default()).node
        };
        assert_eq!(node(Duration::ZERO), None);
        assert_eq!(node(2 * ROUND_TRIP), Some(2));
    }

    #[test]
    fn session_calls_avoid_unready_nodes_while_another_can_run_them() {
        let nodes_used = |unready: &[u64], sessions: &[String], busy| {
            let known = KnownWorkers {
                loads: vec![load(1, 2, 0), load(2, 2, 0), load(3, 0, 9)],
                workers: (1..=3).map(|id| (id, format!("w{id}"), busy)).collect(),
                unready: unready.to_vec(),
                quick_wait: Some(Duration::ZERO),
                ..KnownWorkers::default()
            };
            let node = |id: &String| {
                target(&known, &call(id, ""), &History::default())
                    .node
                    .unwrap_or(1)
            };
            Vec::from_iter(std::collections::BTreeSet::from_iter(
                sessions.iter().map(node),
            ))
        };
        let sessions: Vec<_> = (0..100).map(|number| format!("s{number}")).collect();
        assert_eq!(nodes_used(&[2], &sessions, Busy::No), [1, 3]);
        assert_eq!(nodes_used(&[1, 2], &sessions, Busy::No), [3]);
        assert_eq!(nodes_used(&[1, 2], &sessions, Busy::Yes), [3]);
        assert_eq!(nodes_used(&[1, 2, 3], &sessions, Busy::No), [1, 2, 3]);
        assert_eq!(nodes_used(&[1], &[String::new()], Busy::No), [1]);
    }

    #[test]
    fn named_tools_and_own_pools_come_first() {
        let wildcard = Load {
            exact: false,
            ..load(1, 2, 0)
        };
        let offered = Load {
            kind: PoolKind::Offer,
            ..load(1, 2, 0)
        };
        let fleet = |load| Load {
            kind: PoolKind::Fleet,
            ..load
        };
        let busy = || load(2, 0, 5);
        for loads in [
            vec![wildcard, busy()],
            vec![offered.clone(), busy()],
            vec![fleet(load(1, 2, 0)), busy()],
            vec![offered, fleet(busy())],
        ] {
            let known = KnownWorkers {
                loads,
                ..KnownWorkers::default()
            };
            let target = target(&known, &call("", ""), &History::default());
            assert_eq!(target.node, Some(2));
        }
    }

    #[test]
    fn a_call_for_a_version_waits_for_it_unless_it_has_gone() {
        let known = KnownWorkers {
            loads: vec![load(1, 2, 0), load(2, 0, 5)],
            ..KnownWorkers::default()
        };
        let node = |version| {
            let call = ToolCall {
                version,
                ..call("", "")
            };
            target(&known, &call, &History::default()).node
        };
        assert_eq!((node(2), node(3)), (Some(2), None));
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
    fn without_affinity_a_session_call_stays_local_while_a_slot_is_free() {
        let placed = |own_load, unready: &[u64]| {
            let known = KnownWorkers {
                loads: vec![own_load, load(2, 1, 0)],
                workers: vec![(2, "w".into(), Busy::No)],
                unready: unready.to_vec(),
                affinity: Affinity::None,
                ..KnownWorkers::default()
            };
            let target = target(&known, &call("s", ""), &History::default());
            assert_eq!(target.worker, "");
            target.node
        };
        assert_eq!(placed(load(1, 1, 0), &[]), None);
        assert_eq!(placed(load(1, 0, 3), &[]), Some(2));
        assert_eq!(placed(load(1, 1, 0), &[1]), Some(2));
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
    fn a_call_bounces_only_if_another_node_has_a_free_slot() {
        let loads = [load(1, 0, 3), load(2, 0, 0), load(3, 1, 0)];
        let bounces_back = |target: Target, failed_nodes: &[u64], bounces| {
            let history = History {
                failed_nodes: failed_nodes.to_vec(),
                bounces,
                is_overdue: false,
            };
            allow_bounce(target, &loads, &history).refuse_if_busy
        };
        let second = || Target::node(&loads[1]);
        assert!(bounces_back(second(), &[], 0));
        assert!(!bounces_back(second(), &[3], 1), "node 3 has sent it back");
        assert!(
            !bounces_back(second(), &[1], BOUNCES_MAX),
            "it returned often enough"
        );
        assert!(
            !bounces_back(Target::default(), &[], 0),
            "it waits on this node"
        );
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
            allow_bounce(Target::default(), loads, &history).may_move
        };
        assert!(may_move(&loads, false));
        assert!(!may_move(&loads, true));
        assert!(!may_move(&loads[..1], false), "no other node has its tool");
    }

    #[test]
    fn losing_a_worker_moves_only_its_own_sessions() {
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
