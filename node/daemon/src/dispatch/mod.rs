//! Runs a call, and retries it if that is safe.

pub(crate) mod journal;
mod lost_calls;
pub(crate) mod placement;
pub(crate) mod prefetch;
mod response;

use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_pool::{
    CallError, CallErrorKind, CallOutcome, CallResult, Load, PoolSettings, Pools, ToolCall, events,
};
use snakepit_proto::bridge::ExecuteToolResponse;
use tonic::Code;

pub(crate) use self::journal::{
    CallEnd, CallJournal, CallRecorder, LoggedOutcome, OpenCall, StreamRun,
};
pub(crate) use self::lost_calls::LostCalls;
pub(crate) use self::placement::WorkerDirectory;
pub(crate) use self::prefetch::{Prefetcher, SharedMoment};
use crate::calls::accept::{start_span, to_peer};
use crate::dispatch::placement::bindings::Bindings;
use crate::failure::{ErrorKind, Failure, after_lost_attempt, call_class, error_kind, maybe_done};
use crate::peers::Peers;
use crate::replica::Replica;
use crate::telemetry::trace::keys;
use crate::tools::Catalog;
use journal::take_reads;
pub(crate) use placement::{History, Placement, Target, place};

/// Name of the span of a call on this node's workers.
const SPAN: &str = "ToolCall";
/// The random part of a pause between two attempts.
const JITTER: f64 = 0.25;
/// How often a call that did not start may move to another node.
const MOVES_MAX: u32 = 2;
/// How often a session may be bound again during one call. What a node knows about workers of other nodes may be old, so
/// the new worker may have ended too.
const REBINDS_MAX: u32 = 3;

/// How a failed call may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Retry {
    No,
    /// A busy node sent the call back. It may run elsewhere at once.
    AfterBounce,
    /// The call did not start. It may run elsewhere at once.
    Elsewhere,
    /// The pool does not have the tool.
    InAnotherPool,
    /// The call may have run. It may run again after a pause, if it is idempotent.
    IfIdempotent,
}

/// Sends calls to workers, on this node or another.
pub(crate) struct Dispatcher {
    pub(crate) replica: Arc<Replica>,
    pub(crate) pools: Pools,
    pub(crate) peers: Peers,
    pub(crate) journal: Arc<CallJournal>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) bindings: Arc<Bindings>,
    pub(crate) prefetcher: Arc<Prefetcher>,
}

impl Dispatcher {
    /// Runs a call on a suitable worker, and returns its response and the number of attempts.
    ///
    /// `run` starts the call on another node, or on this one if the node is `None`. `first` is the target of the first
    /// attempt, if it is given.
    pub(crate) async fn run_with_retries<T, F>(
        &self,
        call: &ToolCall,
        first: Option<Target>,
        run: impl Fn(Option<u64>, ToolCall) -> F,
    ) -> Result<(T, u32), Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut attempts = 1;
        match self.run_until_done(call, first, run, &mut attempts).await {
            Ok(response) => Ok((response, attempts)),
            // The earlier attempts were lost, so they may have run.
            Err(failure) if attempts > 1 && !failure.maybe_done() => {
                let last = self.replica.status(failure);
                Err(Failure::Remote(after_lost_attempt(&last)))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Like [`Self::run_with_retries`]. Counts the attempts that may have run.
    async fn run_until_done<T, F>(
        &self,
        call: &ToolCall,
        mut first: Option<Target>,
        run: impl Fn(Option<u64>, ToolCall) -> F,
        attempts: &mut u32,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut history = History::default();
        let (mut moves, mut rebinds, mut first_bounce) = (0, 0, None);
        loop {
            let target = match first.take() {
                Some(target) => target,
                None => self.select_target(call, &history).await?,
            };
            // If the call is lost, its pool may be gone too, and another one may have a tool with this name.
            let was_marked = self.catalog.is_marked_idempotent(call.tool(), &call.pool);
            let failure = match run(target.node, with_target(call, &target)).await {
                Ok(response) => {
                    if *attempts > 1 {
                        let pool = &self.settings_of(call, &target).name;
                        let (id, correlation_id) = (&call.call_id, &call.correlation_id);
                        events::retry_success(pool, *attempts, call.tool(), id, correlation_id);
                    }
                    return Ok(response);
                }
                Err(failure) => failure,
            };
            let node = target.node.unwrap_or(self.replica.id());
            match retry(&failure) {
                Retry::AfterBounce => {
                    history.bounces += 1;
                    let moving = first_bounce.get_or_insert_with(Instant::now).elapsed();
                    let limit_ms = self.settings_of(call, &target).queue_timeout_ms;
                    history.is_overdue = moving >= Duration::from_millis(limit_ms);
                    if let Some(node) = target.node {
                        self.peers.mark_full(node, &target.pool);
                    }
                }
                Retry::Elsewhere if moves < MOVES_MAX && self.is_offered_elsewhere(call, node) => {
                    moves += 1;
                }
                // The selected pool was removed a moment ago. The caller has not named it.
                Retry::InAnotherPool
                    if moves < MOVES_MAX && call.pool.is_empty() && !target.pool.is_empty() =>
                {
                    moves += 1;
                }
                Retry::IfIdempotent
                    if call.is_idempotent()
                        || (was_marked != Some(false) && self.catalog.is_idempotent(call)) =>
                {
                    if !self.pause_before_retry(call, &target, *attempts).await {
                        return Err(failure);
                    }
                    *attempts += 1;
                }
                _ => {
                    let worker_ended =
                        Box::pin(self.unbind_if_ended(call, &target, &failure)).await;
                    if !worker_ended || !target.newly_bound || rebinds == REBINDS_MAX {
                        return Err(failure);
                    }
                    // The session had no state on the worker that ended.
                    rebinds += 1;
                    continue;
                }
            }
            history.failed_nodes.push(node);
        }
    }

    async fn select_target(&self, call: &ToolCall, history: &History) -> Result<Target, Failure> {
        if self.peers.is_late_with(call.tool(), &call.pool) {
            Box::pin(
                self.catalog
                    .wait_for_tool(call.tool(), &call.pool, call.deadline),
            )
            .await?;
        }
        match place(&*self.catalog, call, history) {
            Placement::Run(target) => Ok(target),
            Placement::BoundWorker { pool } => {
                Box::pin(self.bindings.bound_worker(call, &pool)).await
            }
        }
    }

    /// Waits before the next attempt. Returns false if the call has no attempts or no time left.
    async fn pause_before_retry(&self, call: &ToolCall, target: &Target, attempts: u32) -> bool {
        let settings = self.settings_of(call, target);
        let pause = pause(&settings, attempts);
        let (pool, tool) = (&settings.name, call.tool());
        let (id, correlation_id) = (&call.call_id, &call.correlation_id);
        let reason = CallResult::Lost.as_str();
        if attempts > settings.retries_max || !call.has_time_for(pause) {
            events::retry_exhausted(pool, attempts, tool, id, reason, correlation_id);
            return false;
        }
        tracing::info!(call_id = id, tool, attempts, "retrying a lost call");
        events::retry_attempt(pool, attempts, pause, tool, id, reason, correlation_id);
        self.pools.count_retry(pool);
        tokio::time::sleep(pause).await;
        true
    }

    /// Runs a call once, on another node or on this one.
    pub(crate) async fn run_at(
        &self,
        node: Option<u64>,
        call: ToolCall,
    ) -> Result<ExecuteToolResponse, Failure> {
        let Some(node) = node else {
            return self.run_here(call).await;
        };
        let reads = call.reads.clone();
        if let Some(reads) = &reads {
            reads.set_worker(Some(node), Arc::default());
        }
        // This future is large, and would be copied with that of every call.
        let mut result = Box::pin(self.peers.execute(node, to_peer(call))).await;
        take_reads(reads.as_ref(), &mut result);
        result.map_err(Failure::Remote)
    }

    /// Runs a call on the workers of this node.
    pub(crate) async fn run_here(
        &self,
        mut call: ToolCall,
    ) -> Result<ExecuteToolResponse, Failure> {
        let (call_id, started) = (call.call_id.clone(), Instant::now());
        let event =
            events::listened().then(|| (call.tool().to_owned(), call.correlation_id.clone()));
        let span = start_span(&mut call, SPAN);
        let atomic_tool = (call.read_index > 0).then(|| call.tool().to_owned());
        if atomic_tool.is_some() && call.link.is_none() {
            call.values = Box::pin(self.prefetcher.values_for(&call)).await;
        }
        let result = self.pools.call(call).await;
        // A call that was sent back continues elsewhere.
        let has_ended = !matches!(result, Err(CallError::NoneFree { .. }));
        if let Some((tool, correlation_id)) = event.filter(|_| has_ended) {
            emit_executed(&tool, &call_id, &correlation_id, started.elapsed(), &result);
        }
        match result {
            Ok(outcome) => {
                span.set(keys::WORKER_ID, || outcome.worker_id.clone());
                // After a conflict, the tool only runs again.
                if let Some(error) = &outcome.result.error
                    && !outcome.result.outdated
                {
                    span.set_raised(&error.r#type);
                }
                span.end(Code::Ok);
                if let Some(tool) = atomic_tool {
                    let used = outcome.result.used.iter().map(|used| &used.name);
                    let names = used.chain(&outcome.result.asked);
                    self.prefetcher
                        .habits
                        .learn(tool, names.map(String::as_str), |name| {
                            outcome.result.tails.get(name).copied()
                        });
                }
                Ok(self.response(call_id, started, outcome))
            }
            Err(error) => {
                span.end(call_class(error.kind()).1);
                Err(error.into())
            }
        }
    }

    fn settings_of(&self, call: &ToolCall, target: &Target) -> Arc<PoolSettings> {
        let pool = if target.pool.is_empty() {
            &call.pool
        } else {
            &target.pool
        };
        self.pools
            .settings_for(call.tool(), pool)
            .unwrap_or_default()
    }

    fn is_offered_elsewhere(&self, call: &ToolCall, failed_node: u64) -> bool {
        let is_usable = |load: &Load| load.node != failed_node && !load.circuit_open;
        call.session_id().is_empty() && self.peers.loads(call.tool()).iter().any(is_usable)
    }

    /// Removes a session's binding to a worker that has ended. Returns whether the worker has ended and the binding is
    /// removed.
    async fn unbind_if_ended(&self, call: &ToolCall, target: &Target, failure: &Failure) -> bool {
        let has_ended = match failure {
            Failure::Call(error) => error.kind() == CallErrorKind::WorkerLost,
            Failure::Remote(status) => error_kind(status) == Some(ErrorKind::WorkerLost),
            _ => false,
        };
        if !has_ended || target.worker.is_empty() {
            return false;
        }
        if let Some(node) = target.node {
            self.peers.remove_worker(node, &target.pool, &target.worker);
        }
        let unbound = self
            .bindings
            .unbind(call, &target.pool, &target.worker)
            .await;
        if let Err(failure) = &unbound {
            let session_id = call.session_id();
            tracing::warn!(
                session_id,
                ?failure,
                "cannot remove the binding to an exited worker yet"
            );
        }
        unbound.is_ok()
    }

    /// Whether this node has accepted a call that has not ended.
    pub(crate) fn has_call(&self, call_id: &str) -> bool {
        self.journal.is_running(call_id) || self.pools.has_call(call_id)
    }
}

fn with_target(call: &ToolCall, target: &Target) -> ToolCall {
    let mut call = call.clone();
    call.worker.clone_from(&target.worker);
    (call.refuse_if_busy, call.may_move) = (target.refuse_if_busy, target.may_move);
    if !target.pool.is_empty() {
        call.pool.clone_from(&target.pool);
    }
    call
}

fn emit_executed(
    tool: &str,
    call_id: &str,
    correlation_id: &str,
    duration: Duration,
    result: &Result<CallOutcome, CallError>,
) {
    let (pool, worker, result) = match result {
        Ok(outcome) => {
            let result = match outcome.result.success {
                true => CallResult::Ok,
                false => CallResult::Raised,
            };
            (outcome.pool.as_str(), outcome.worker_id.as_str(), result)
        }
        Err(error) => match error.kind() {
            CallErrorKind::Unknown => ("", "", CallResult::Lost),
            CallErrorKind::Deadline | CallErrorKind::Cancelled => ("", "", CallResult::TakenBack),
            _ => ("", "", CallResult::Refused),
        },
    };
    let result = result.as_str();
    events::request_executed(
        pool,
        duration,
        tool,
        worker,
        call_id,
        result,
        correlation_id,
    );
}

fn retry(failure: &Failure) -> Retry {
    match failure {
        Failure::Call(CallError::Lost { maybe: true, .. }) => Retry::IfIdempotent,
        Failure::Call(CallError::NoneFree { .. }) => Retry::AfterBounce,
        Failure::Call(CallError::NoSuchPool { .. }) => Retry::InAnotherPool,
        Failure::Call(error) if error.kind() == CallErrorKind::Unavailable => Retry::Elsewhere,
        Failure::Call(
            CallError::CircuitOpen { .. }
            | CallError::QueueFull { .. }
            | CallError::NoWorkers { .. },
        ) => Retry::Elsewhere,
        Failure::Remote(status) => match (error_kind(status), maybe_done(status)) {
            (Some(ErrorKind::Unknown), _) => Retry::IfIdempotent,
            (Some(ErrorKind::Busy), _) => Retry::AfterBounce,
            (Some(ErrorKind::NotFound), Some(false)) => Retry::InAnotherPool,
            (
                Some(
                    ErrorKind::Unavailable
                    | ErrorKind::CircuitOpen
                    | ErrorKind::Exhausted
                    | ErrorKind::Refused,
                ),
                Some(false),
            ) => Retry::Elsewhere,
            _ => Retry::No,
        },
        _ => Retry::No,
    }
}

/// The pause after a number of attempts: it doubles each time, up to `retry_backoff_max_ms`.
fn pause(settings: &PoolSettings, attempts: u32) -> Duration {
    let doubled = settings
        .retry_backoff_ms
        .saturating_mul(1 << (attempts.saturating_sub(1)).min(30));
    let longest = doubled.min(settings.retry_backoff_max_ms) as f64;
    Duration::from_secs_f64(longest * (1.0 - JITTER * rand::random::<f64>()) / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::marked_status;

    #[test]
    fn only_calls_that_did_not_start_run_elsewhere_without_being_idempotent() {
        let remote = |kind, maybe_done| {
            let status = marked_status(Code::Unknown, kind, maybe_done, "");
            retry(&Failure::Remote(status))
        };
        assert_eq!(remote(ErrorKind::Unavailable, false), Retry::Elsewhere);
        assert_eq!(remote(ErrorKind::Unavailable, true), Retry::No);
        assert_eq!(remote(ErrorKind::Unknown, true), Retry::IfIdempotent);
        assert_eq!(remote(ErrorKind::Busy, false), Retry::AfterBounce);
        assert_eq!(remote(ErrorKind::NotFound, false), Retry::InAnotherPool);
        assert_eq!(remote(ErrorKind::Tool, true), Retry::No);
        assert_eq!(retry(&Failure::Invalid(String::new())), Retry::No);
    }

    #[test]
    fn pauses_double_up_to_their_limit() {
        let settings = PoolSettings {
            retry_backoff_ms: 100,
            retry_backoff_max_ms: 1_000,
            ..PoolSettings::default()
        };
        for (attempts, longest_ms) in [(1, 100), (2, 200), (4, 800), (5, 1_000), (60, 1_000)] {
            let pause_ms = pause(&settings, attempts).as_secs_f64() * 1_000.0;
            let longest = f64::from(longest_ms);
            assert!(
                (longest * (1.0 - JITTER)..=longest).contains(&pause_ms),
                "{pause_ms}"
            );
        }
    }
}
