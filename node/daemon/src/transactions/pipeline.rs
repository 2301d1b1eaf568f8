//! Chains: calls of a line that go to one worker together. Each link sees the changes of those before it, although these
//! are not committed yet. So the line does not wait for one commit after the other.
//!
//! Each link has its own commit, which names the versions and the values that it has seen of earlier links. The state
//! machine checks both. So a wrong order, a failed link or another writer is only a conflict, and the link runs again.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join;
use snakepit_machine::CHAINS_SINCE;
use snakepit_pool::{Affinity, CallError, ChainLink, Load, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::SessionQueues;
use crate::dispatch::placement::candidates;
use crate::dispatch::prefetch::predictor::Wanted;
use crate::dispatch::prefetch::snapshot::Moment;
use crate::dispatch::{SharedMoment, Target};
use crate::failure::Failure;
use crate::replica::is_sealed;

/// Calls that ran with the changes of earlier links.
const LINKS: &str = "snakepit_tool_links_total";
/// If no call of a round ends for this long, the next round begins.
pub(super) const PATIENCE: Duration = Duration::from_millis(150);

static NEXT_CHAIN: AtomicU64 = AtomicU64::new(1);

/// Lets the links take a step in their order, although each is a task of its own. Dropping it lets the next one go on.
#[derive(Debug)]
pub(super) struct Baton {
    before: Option<CancellationToken>,
    /// Cancel this when the step is taken.
    pub(super) passed: CancellationToken,
    _pass_on_drop: DropGuard,
}

impl Baton {
    /// The baton after `last`, which it then replaces.
    fn after(last: &mut Option<CancellationToken>) -> Self {
        let passed = CancellationToken::new();
        Self {
            before: last.replace(passed.clone()),
            _pass_on_drop: passed.clone().drop_guard(),
            passed,
        }
    }

    /// Waits until the link before has taken the step.
    pub(super) async fn wait(&self) {
        if let Some(before) = self.before.as_ref().filter(|before| !before.is_cancelled()) {
            let _ = tokio::time::timeout(PATIENCE, before.cancelled()).await;
        }
    }
}

/// What a call needs to run in a chain.
#[derive(Debug)]
pub(super) struct Link {
    link: ChainLink,
    pool: String,
    moment: SharedMoment,
    admission: Baton,
    proposal: Baton,
}

impl Link {
    pub(super) fn chain(&self) -> u64 {
        self.link.chain
    }

    /// Whether it may see changes that are not committed.
    pub(super) fn follows(&self) -> bool {
        self.link.number > 1
    }

    pub(super) fn target(&self) -> Target {
        Target {
            pool: self.pool.clone(),
            may_move: true,
            ..Target::default()
        }
    }
}

impl SessionQueues {
    /// The pool on this node in which a call can be a link.
    pub(super) fn chain_pool(&self, call: &ToolCall) -> Option<String> {
        if call.job.is_some() {
            return None;
        }
        // The state machine cannot compare sealed values.
        if self.replica.machine_version() < CHAINS_SINCE || is_sealed(call.session_id()) {
            return None;
        }
        let loads = candidates(&*self.catalog, call);
        let pool = &loads.first()?.pool;
        let is_usable = |load: &Load| {
            let has_workers = load.slots > 0 && !load.circuit_open && !load.offer;
            load.node == self.replica.id() && load.pool == *pool && has_workers
        };
        let may_move = self.pools.affinity(pool) == Some(Affinity::Hint);
        (may_move && loads.iter().any(is_usable)).then(|| pool.clone())
    }

    /// Whether a chain would wait here, while a single call could run on another node.
    pub(super) fn is_quicker_elsewhere(&self, pool: &str) -> bool {
        let workers = self.pools.serving_workers(pool);
        !workers.iter().any(|(_, is_free)| *is_free) && self.peers.free_slots(pool, None) > 0
    }

    /// A link for each of `count` calls of these tools, or none if they cannot form a chain.
    pub(super) async fn make_chain(
        &self,
        session_id: &str,
        pool: &str,
        tools: BTreeSet<&String>,
        count: usize,
    ) -> Vec<Link> {
        let mut wanted = Wanted::default();
        for tool in tools {
            wanted.add(&self.prefetcher.habits.wanted(tool));
        }
        let Some(moment) = Moment::take(&self.replica, session_id, wanted).await else {
            return Vec::new();
        };
        let moment = SharedMoment::from(moment);
        let chain = NEXT_CHAIN.fetch_add(1, Ordering::Relaxed);
        let (mut admitted, mut proposed) = (None, None);
        let link = |number| Link {
            link: ChainLink { chain, number },
            pool: pool.to_owned(),
            moment: moment.clone(),
            admission: Baton::after(&mut admitted),
            proposal: Baton::after(&mut proposed),
        };
        (1..).take(count).map(link).collect()
    }

    /// Runs a call as a link. Returns its response and the baton for its commit, or `None` if it has not run.
    pub(super) async fn run_link(
        &self,
        mut call: ToolCall,
        link: Link,
    ) -> Result<Option<(ExecuteToolResponse, Baton)>, Failure> {
        let follows = link.follows();
        call.link = Some(link.link);
        call.values = self.prefetcher.value_source(&call, link.moment, !follows);
        link.admission.wait().await;
        // The pool admits the call when it is polled for the first time.
        let admitted = async { drop(link.admission) };
        match join(self.dispatcher.run_here(call), admitted).await.0 {
            Err(Failure::Call(CallError::NoneFree { .. })) => Ok(None),
            Err(failure) => Err(failure),
            Ok(response) => {
                if follows {
                    metrics::counter!(LINKS).increment(1);
                }
                Ok(Some((response, link.proposal)))
            }
        }
    }
}
