//! Sends several queued calls to one worker at once, so that a queue doesn't wait for one commit after another.
//!
//! The calls run speculatively: each sees the uncommitted changes of those before it. Each still has its own commit,
//! which lists the versions and values that it saw, and the state machine validates both. So a reordering, a failed
//! predecessor or an outside writer only causes a conflict, and the call runs again. The pool and the worker protocol
//! call a pipeline a *chain*, and its calls *links*.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join;
use snakepit_pool::{Busy, CallError, ChainLink, Load, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Transactions;
use crate::dispatch::prefetch::{ReadSet, SharedSnapshot, Snapshot};
use crate::failure::Failure;
use crate::replica::is_sealed;
use crate::tools::placement::{Target, candidates};

/// Counts the calls that ran on the uncommitted changes of earlier calls.
const SPECULATIVE_RUNS_METRIC: &str = "snakepit_tool_links_total";
/// If no call of a batch finishes for this long, the queue moves on.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_millis(150);

static NEXT_PIPELINE_ID: AtomicU64 = AtomicU64::new(1);

/// Makes the calls of a pipeline take a step in order, although each runs in its own task. Dropping a guard unblocks
/// the next call.
#[derive(Debug)]
pub(super) struct OrderGuard {
    previous: Option<CancellationToken>,
    /// Cancel this once the step is done, to unblock the next call early.
    pub(super) done: CancellationToken,
    _done_on_drop: DropGuard,
}

impl OrderGuard {
    /// Creates the guard that follows `last`, and makes it the new `last`.
    fn after(last: &mut Option<CancellationToken>) -> Self {
        let done = CancellationToken::new();
        Self {
            previous: last.replace(done.clone()),
            _done_on_drop: done.clone().drop_guard(),
            done,
        }
    }

    /// Waits until the previous call has taken the step, or has stalled.
    pub(super) async fn wait(&self) {
        if let Some(previous) = self
            .previous
            .as_ref()
            .filter(|previous| !previous.is_cancelled())
        {
            let _ = tokio::time::timeout(STALL_TIMEOUT, previous.cancelled()).await;
        }
    }
}

/// A call's position in a pipeline, and what it needs to run there.
#[derive(Debug)]
pub(super) struct PipelinedCall {
    /// The pipeline's id, and the call's number within it.
    position: ChainLink,
    pool: String,
    snapshot: SharedSnapshot,
    admission: OrderGuard,
    proposal: OrderGuard,
}

impl PipelinedCall {
    pub(super) fn pipeline_id(&self) -> u64 {
        self.position.chain
    }

    /// Whether the call may see uncommitted changes, as all but the first do.
    pub(super) fn is_speculative(&self) -> bool {
        self.position.number > 1
    }

    pub(super) fn target(&self) -> Target {
        Target {
            pool: self.pool.clone(),
            // The balancer may still move the call to another node while it is queued.
            may_move: true,
            ..Target::default()
        }
    }
}

impl Transactions {
    /// The local pool in which a call can be pipelined, if any.
    pub(super) fn pipeline_pool(&self, call: &ToolCall) -> Option<String> {
        if call.job.is_some() || call.version != 0 {
            return None;
        }
        // The state machine cannot compare sealed values.
        if is_sealed(call.session_id()) {
            return None;
        }
        let loads = candidates(&*self.catalog, call.tool(), &call.pool);
        let pool = &loads.first()?.pool;
        let is_usable = |load: &Load| {
            let has_workers = load.can_run() && !load.kind.is_external();
            load.node == self.replica.id() && load.pool == *pool && has_workers
        };
        let may_move = !self.catalog.pools.affinity(pool)?.is_strict();
        (may_move && loads.iter().any(is_usable)).then(|| pool.clone())
    }

    /// Whether a pipeline would have to wait here, while a single call could start on another node.
    pub(super) fn is_faster_elsewhere(&self, pool: &str) -> bool {
        let workers = self.catalog.pools.read_pool(pool, |pool| pool.workers());
        !workers.iter().flatten().any(|(_, busy)| *busy == Busy::No)
            && self.catalog.peers.free_slots(pool, None) > 0
    }

    /// Builds a pipeline for `count` calls of these tools. Empty if the session can't be read.
    pub(super) async fn build_pipeline(
        &self,
        session_id: &str,
        pool: &str,
        tools: BTreeSet<&String>,
        count: usize,
    ) -> Vec<PipelinedCall> {
        let mut read_set = ReadSet::default();
        for tool in tools {
            read_set.add(&self.dispatcher.prefetcher.predictor.predict(tool));
        }
        let Some(snapshot) = Snapshot::take(&self.replica, session_id, read_set).await else {
            return Vec::new();
        };
        let snapshot = SharedSnapshot::from(snapshot);
        let chain = NEXT_PIPELINE_ID.fetch_add(1, Ordering::Relaxed);
        let (mut last_admission, mut last_proposal) = (None, None);
        let new_call = |number| PipelinedCall {
            position: ChainLink { chain, number },
            pool: pool.to_owned(),
            snapshot: snapshot.clone(),
            admission: OrderGuard::after(&mut last_admission),
            proposal: OrderGuard::after(&mut last_proposal),
        };
        (1..).take(count).map(new_call).collect()
    }

    /// Runs a pipelined call. Returns its response and the guard that orders its commit, or `None` if it didn't run.
    pub(super) async fn run_pipelined(
        &self,
        mut call: ToolCall,
        pipelined: PipelinedCall,
    ) -> Result<Option<(ExecuteToolResponse, OrderGuard)>, Failure> {
        let is_speculative = pipelined.is_speculative();
        call.link = Some(pipelined.position);
        let prefetcher = &self.dispatcher.prefetcher;
        call.values = prefetcher.value_source(&call, pipelined.snapshot, !is_speculative);
        pipelined.admission.wait().await;
        // The pool admits the call when its future is first polled. `join` polls this future right afterwards, which
        // lets the next call follow.
        let unblock_next_call = async { drop(pipelined.admission) };
        match join(self.dispatcher.run_locally(call), unblock_next_call)
            .await
            .0
        {
            // The pool bounced the call without running it.
            Err(Failure::Call(CallError::NoneFree { .. })) => Ok(None),
            Err(failure) => Err(failure),
            Ok(response) => {
                if is_speculative {
                    metrics::counter!(SPECULATIVE_RUNS_METRIC).increment(1);
                }
                Ok(Some((response, pipelined.proposal)))
            }
        }
    }
}
