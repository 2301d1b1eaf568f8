//! Calls, which the real placement sends to a node. It knows the other nodes only from their last poll.

use std::sync::Arc;
use std::time::Duration;

use simulated_raft::simulation::{sleep, timeout};
use snakepit_pool::model::{TOOLS, Work};
use snakepit_pool::{Affinity, Busy, CallError, Load, PoolSettings, ToolCall};

use super::node::Node;
use super::placement::{History, Placement, WorkerDirectory, place};
use crate::world::lock;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a call takes to reach another node.
const HOP: Duration = Duration::from_millis(1);

impl WorkerDirectory for Node {
    /// These machines have no faults.
    fn is_ready(&self, _: u64) -> bool {
        true
    }

    fn node_id(&self) -> u64 {
        self.id
    }

    fn loads(&self, tool: &str) -> Vec<Load> {
        let mut loads = Vec::from_iter(self.read(|pool| pool.load(self.id, tool)));
        loads.extend(lock(&self.peers).get(tool).cloned().unwrap_or_default());
        loads
    }

    fn has_version(&self, _: &Load, _: &str, _: u64) -> bool {
        true
    }

    fn affinity(&self, _: &str) -> Affinity {
        Affinity::Hint
    }

    fn workers(&self, _: &str) -> Vec<(u64, String, Busy)> {
        Vec::new()
    }

    fn other_node_with(&self, _: &str) -> Option<u64> {
        None
    }

    fn quick_wait(&self, _: &str, tool: &str) -> Option<Duration> {
        self.read(|pool| pool.quick_wait(tool))
    }

    /// No tool here is atomic.
    fn needs_no_affinity(&self, _: &str, _: &str) -> bool {
        false
    }

    /// There are only two other nodes.
    fn sample<'a>(&self, loads: &[&'a Load]) -> impl Iterator<Item = &'a Load> {
        loads.iter().copied()
    }
}

/// Poll the other nodes, and send back the waiting calls for which they have free slots.
pub(super) async fn poll_peers(node: Arc<Node>, nodes: Arc<[Arc<Node>]>) {
    loop {
        sleep(POLL_INTERVAL).await;
        let versions = nodes.iter().filter(|other| other.id != node.id);
        *lock(&node.peer_versions) = versions
            .flat_map(|it| it.read(|pool| pool.versions()))
            .collect();
        let mut peers = lock(&node.peers);
        for tool in TOOLS.map(|tool| format!("{tool:?}")) {
            let others = nodes.iter().filter(|other| other.id != node.id);
            let loads = others.filter_map(|other| other.read(|pool| pool.load(other.id, &tool)));
            peers.insert(tool.clone(), loads.collect());
        }
        let free_slots = |tool: &str| {
            let is_usable = |load: &&Load| load.waiting == 0 && load.can_run();
            let usable = peers[tool].iter().filter(is_usable);
            usable.map(|load| load.free as usize).sum()
        };
        node.update(|pool| pool.give_back(free_slots));
    }
}

/// One call of a user.
#[derive(Clone, Copy)]
pub(super) struct Call {
    pub user: &'static str,
    pub work: Work,
    pub timeout: Option<Duration>,
    /// When the caller goes away.
    pub patience: Duration,
}

impl Call {
    /// Run the call through a node, and check its answer.
    pub(super) async fn run(self, entry: &Node, nodes: &[Arc<Node>]) -> Result<(), String> {
        let (mut call, began) = (self.work.call(), entry.clock.now());
        call.principal.name = self.user.into();
        call.deadline = self.timeout.map(|timeout| began + timeout);
        let queue_timeout = Duration::from_millis(PoolSettings::default().queue_timeout_ms);
        let mut history = History::default();
        loop {
            let Placement::Run(target) = place(entry, &call, &history) else {
                return Err("a call without a session is bound to a worker".into());
            };
            let node = &nodes[target.node.unwrap_or(entry.id) as usize - 1];
            if node.id != entry.id {
                sleep(HOP).await;
            }
            let placed = ToolCall {
                refuse_if_busy: target.refuse_if_busy,
                may_move: target.may_move,
                ..call.clone()
            };
            let (error, has_begun) = match node.update(|pool| pool.call(placed, self.work)) {
                Err(error) => (Some(error), false),
                Ok((key, answer)) => {
                    let Ok(answer) = timeout(self.patience, answer).await else {
                        node.update(|pool| pool.cancel(key));
                        return Ok(());
                    };
                    let answer = answer.map_err(|_| "a call is never answered")?;
                    (answer.err(), node.read(|pool| pool.begun(key).is_some()))
                }
            };
            let waited = entry.clock.now() - began;
            return match error {
                None if has_begun => Ok(()),
                None => Err("a call has succeeded without running".into()),
                Some(error) if has_begun && !error.maybe_done() => {
                    Err(format!("a call has begun, but: {error}"))
                }
                Some(CallError::NoneFree { .. }) => {
                    history.bounces += 1;
                    history.is_overdue = waited >= queue_timeout;
                    history.failed_nodes.push(node.id);
                    continue;
                }
                Some(CallError::CircuitOpen { .. }) if self.user == "bob" => {
                    Err("the circuit breaker has rejected a healthy call".into())
                }
                Some(CallError::QueueTimeout { .. }) if waited < queue_timeout => {
                    Err(format!("a call has left the queue after {waited:?}"))
                }
                Some(CallError::DeadlineExceeded { .. }) if Some(waited) < self.timeout => {
                    Err(format!("a call has timed out after {waited:?}"))
                }
                Some(_) => Ok(()),
            };
        }
    }
}
