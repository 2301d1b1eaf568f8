//! Picks a target for each attempt of a call, and retries failures when that is safe.
//!
//! A call that didn't start can move to another node right away. A call that may have run is only retried if it is
//! idempotent, with exponential backoff. Jobs don't come through here: see `runner::retry`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use snakepit_pool::{CallError, CallErrorKind, CallResult, Load, PoolSettings, ToolCall, events};

use super::Dispatcher;
use super::lost_inputs::Losses;
use crate::failure::{ErrorKind, Failure, error_kind, maybe_done, status_after_lost_attempt};
use crate::tools::placement::{History, Placement, Target, WorkerDirectory as _, place};

/// The fraction of a backoff delay that is random.
const JITTER_FRACTION: f64 = 0.25;
/// How many times a call that didn't start may move to another node.
const REROUTES_MAX: u32 = 2;
/// How many times one call may rebind its session. Information about remote workers can be stale, so the new worker may
/// be gone too.
const REBINDS_MAX: u32 = 3;
/// How often a call that was lost twice checks whether another worker has loaded.
const SPARE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Whether and how a failed call can be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetryDecision {
    No,
    /// A busy node bounced the call, so it can run elsewhere immediately.
    AfterBounce,
    /// The call didn't start, so it can run elsewhere immediately.
    Elsewhere,
    /// The pool does not have the tool.
    InAnotherPool,
    /// The call may have run. If it is idempotent, it can run again after a backoff.
    IfIdempotent,
}

impl Dispatcher {
    /// Runs a call on a suitable worker. Returns its response and the number of attempts.
    ///
    /// `run` makes one attempt on the given node, where `None` is this node. `first_target` overrides the target of the
    /// first attempt.
    pub(crate) async fn run_with_retries<T, F>(
        &self,
        call: &ToolCall,
        first_target: Option<Target>,
        run: impl Fn(Option<u64>, ToolCall) -> F,
    ) -> Result<(T, u32), Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut attempts = 1;
        match self
            .run_until_done(call, first_target, run, &mut attempts)
            .await
        {
            Ok(response) => Ok((response, attempts)),
            // The earlier attempts were lost, so they may have run.
            Err(failure) if attempts > 1 && !failure.maybe_done() => {
                let last_status = self.replica.status(failure);
                Err(Failure::Remote(status_after_lost_attempt(&last_status)))
            }
            Err(failure) => Err(failure),
        }
    }

    /// The retry loop. `attempts` counts only the attempts that may have run.
    async fn run_until_done<T, F>(
        &self,
        call: &ToolCall,
        mut first_target: Option<Target>,
        run: impl Fn(Option<u64>, ToolCall) -> F,
        attempts: &mut u32,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let (mut history, mut losses) = (History::default(), self.lost_inputs.get(call));
        if losses.count > 0 {
            let settings = self.pool_settings_for(call, &Target::default());
            let limit = Duration::from_millis(settings.queue_timeout_ms);
            Box::pin(self.wait_for_spare(call, &settings, &losses, limit)).await?;
        }
        let (mut reroutes, mut rebinds, mut first_bounce) = (0, 0, None);
        loop {
            let target = match first_target.take() {
                Some(target) => target,
                None => self.select_target(call, &history).await?,
            };
            // Look up whether the tool is idempotent before running it: if the call is lost, its pool may be gone too,
            // and another pool may have a different tool with the same name.
            let was_idempotent = self.catalog.is_marked_idempotent(call.tool(), &call.pool);
            let failure = match run(target.node, call_for_target(call, &target)).await {
                Ok(response) => {
                    self.lost_inputs.remove(call);
                    if *attempts > 1 {
                        let pool = &self.pool_settings_for(call, &target).name;
                        let (id, correlation_id) = (&call.call_id, &call.correlation_id);
                        events::retry_success(pool, *attempts, call.tool(), id, correlation_id);
                    }
                    return Ok(response);
                }
                Err(failure) => failure,
            };
            let node = target.node.unwrap_or(self.replica.id());
            let decision = classify_retry(&failure);
            if decision == RetryDecision::IfIdempotent {
                // By then, the replacements have loaded.
                let ttl =
                    Duration::from_millis(self.pool_settings_for(call, &target).start_timeout_ms);
                self.lost_inputs
                    .add(call, &mut losses, target.node.is_some(), ttl);
            }
            match decision {
                RetryDecision::AfterBounce => {
                    history.bounces += 1;
                    let bouncing_for = first_bounce.get_or_insert_with(Instant::now).elapsed();
                    let limit_ms = self.pool_settings_for(call, &target).queue_timeout_ms;
                    history.is_overdue = bouncing_for >= Duration::from_millis(limit_ms);
                    if let Some(node) = target.node {
                        self.peers.mark_full(node, &target.pool);
                    }
                }
                RetryDecision::Elsewhere
                    if reroutes < REROUTES_MAX && self.is_available_elsewhere(call, node) =>
                {
                    reroutes += 1;
                }
                // Placement chose a pool that has just been removed. The caller didn't ask for that pool, so another
                // one will do.
                RetryDecision::InAnotherPool
                    if reroutes < REROUTES_MAX
                        && call.pool.is_empty()
                        && !target.pool.is_empty() =>
                {
                    reroutes += 1;
                }
                RetryDecision::IfIdempotent
                    if call.is_idempotent()
                        || (was_idempotent != Some(false) && self.catalog.is_idempotent(call)) =>
                {
                    let wait = self.wait_before_retry(call, &target, *attempts, &losses);
                    if !Box::pin(wait).await {
                        return Err(failure);
                    }
                    *attempts += 1;
                }
                _ => {
                    let is_unbound = Box::pin(self.unbind_if_exited(call, &target, &failure)).await;
                    if !is_unbound || !target.newly_bound || rebinds == REBINDS_MAX {
                        return Err(failure);
                    }
                    // This call created the binding, so the worker had no session state to lose. Try again with another
                    // worker.
                    rebinds += 1;
                    continue;
                }
            }
            history.failed_nodes.push(node);
        }
    }

    async fn select_target(&self, call: &ToolCall, history: &History) -> Result<Target, Failure> {
        if !self.catalog.has_tool(call.tool(), &call.pool) {
            Box::pin(self.catalog.wait_for_called_tool(call)).await?;
        }
        match place(&*self.catalog, call, history) {
            Placement::Run(target) => Ok(target),
            Placement::BoundWorker { pool } => Box::pin(self.bound_worker(call, &pool)).await,
        }
    }

    /// Sleeps before the next attempt. Returns false if the call is out of attempts or time.
    async fn wait_before_retry(
        &self,
        call: &ToolCall,
        target: &Target,
        attempts: u32,
        losses: &Losses,
    ) -> bool {
        let settings = self.pool_settings_for(call, target);
        let backoff = backoff(&settings, attempts);
        let (pool, tool) = (&settings.name, call.tool());
        let (id, correlation_id) = (&call.call_id, &call.correlation_id);
        let reason = CallResult::Lost.as_str();
        if attempts <= settings.retries_max && call.has_time_for(backoff) {
            tracing::info!(call_id = id, tool, attempts, "retrying a lost call");
            events::retry_attempt(pool, attempts, backoff, tool, id, reason, correlation_id);
            tokio::time::sleep(backoff).await;
            let limit = match call.deadline {
                Some(deadline) => deadline.saturating_duration_since(Instant::now()),
                None => Duration::from_millis(settings.call_timeout_ms),
            };
            let spare = self.wait_for_spare(call, &settings, losses, limit);
            if spare.await.is_ok() {
                self.pools.count_retry(pool);
                return true;
            }
        }
        events::retry_exhausted(pool, attempts, tool, id, reason, correlation_id);
        false
    }

    /// Waits until the pool could afford another crash. Fails after `limit`, at the call's deadline, or if the queue is full.
    async fn wait_for_spare(
        &self,
        call: &ToolCall,
        settings: &PoolSettings,
        losses: &Losses,
        limit: Duration,
    ) -> Result<(), CallError> {
        let (began_at, mut permit, pool) = (Instant::now(), None, &settings.name);
        while self.catalog.would_take_last_worker(
            call.tool(),
            &call.pool,
            losses.count,
            losses.unreported(),
        ) {
            if permit.is_none() {
                permit = Some(
                    self.pools
                        .permit_to_wait(pool, call.request.encoded_len())?,
                );
            }
            let waited = began_at.elapsed();
            if waited >= limit || !call.has_time_for(SPARE_CHECK_INTERVAL) {
                return Err(CallError::QueueTimeout {
                    pool: pool.clone(),
                    waited,
                });
            }
            tokio::time::sleep(SPARE_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    fn pool_settings_for(&self, call: &ToolCall, target: &Target) -> Arc<PoolSettings> {
        let pool = match target.pool.as_str() {
            "" => &call.pool,
            pool => pool,
        };
        let settings = self.pools.settings_for(call.tool(), pool);
        settings.unwrap_or_default()
    }

    fn is_available_elsewhere(&self, call: &ToolCall, failed_node: u64) -> bool {
        let is_other = |node| node != failed_node && node != self.replica.id();
        let is_usable = |load: &Load| is_other(load.node) && load.can_run();
        call.session_id().is_empty() && self.catalog.loads(call.tool()).iter().any(is_usable)
    }

    /// If the call failed because its bound worker has exited, removes the binding. Returns whether it did.
    async fn unbind_if_exited(&self, call: &ToolCall, target: &Target, failure: &Failure) -> bool {
        let has_exited = match failure {
            Failure::Call(error) => error.kind() == CallErrorKind::WorkerLost,
            Failure::Remote(status) => error_kind(status) == Some(ErrorKind::WorkerLost),
            _ => false,
        };
        if !has_exited || target.worker.is_empty() {
            return false;
        }
        if let Some(node) = target.node {
            self.peers.remove_worker(node, &target.pool, &target.worker);
        }
        let unbind_result = self.unbind(call, &target.pool, &target.worker).await;
        if let Err(failure) = &unbind_result {
            let session_id = call.session_id();
            tracing::warn!(
                session_id,
                ?failure,
                "cannot remove the binding to an exited worker yet"
            );
        }
        unbind_result.is_ok()
    }
}

fn call_for_target(call: &ToolCall, target: &Target) -> ToolCall {
    let mut call = call.clone();
    call.worker.clone_from(&target.worker);
    (call.refuse_if_busy, call.may_move) = (target.refuse_if_busy, target.may_move);
    if !target.pool.is_empty() {
        call.pool.clone_from(&target.pool);
    }
    call
}

fn classify_retry(failure: &Failure) -> RetryDecision {
    match failure {
        Failure::Call(CallError::Lost { maybe: true, .. }) => RetryDecision::IfIdempotent,
        Failure::Call(CallError::NoneFree { .. }) => RetryDecision::AfterBounce,
        Failure::Call(CallError::NoSuchPool { .. }) => RetryDecision::InAnotherPool,
        Failure::Call(error) if error.kind() == CallErrorKind::Unavailable => {
            RetryDecision::Elsewhere
        }
        Failure::Call(
            CallError::CircuitOpen { .. }
            | CallError::QueueFull { .. }
            | CallError::QueueBytesFull { .. }
            | CallError::NoWorkers { .. },
        ) => RetryDecision::Elsewhere,
        Failure::Remote(status) => match (error_kind(status), maybe_done(status)) {
            (Some(ErrorKind::Unknown), _) => RetryDecision::IfIdempotent,
            (Some(ErrorKind::Busy), _) => RetryDecision::AfterBounce,
            (Some(ErrorKind::NotFound), Some(false)) => RetryDecision::InAnotherPool,
            (
                Some(
                    ErrorKind::Unavailable
                    | ErrorKind::CircuitOpen
                    | ErrorKind::Exhausted
                    | ErrorKind::Refused,
                ),
                Some(false),
            ) => RetryDecision::Elsewhere,
            _ => RetryDecision::No,
        },
        _ => RetryDecision::No,
    }
}

/// Exponential backoff with jitter, capped at `retry_backoff_max_ms`.
fn backoff(settings: &PoolSettings, attempts: u32) -> Duration {
    let exponential_ms = settings
        .retry_backoff_ms
        .saturating_mul(1 << (attempts.saturating_sub(1)).min(30));
    let capped_ms = exponential_ms.min(settings.retry_backoff_max_ms) as f64;
    Duration::from_secs_f64(capped_ms * (1.0 - JITTER_FRACTION * rand::random::<f64>()) / 1000.0)
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::failure::status_with_metadata;

    #[test]
    fn only_calls_that_did_not_start_run_elsewhere_without_being_idempotent() {
        let remote = |kind, maybe_done| {
            let status = status_with_metadata(Code::Unknown, kind, maybe_done, "");
            classify_retry(&Failure::Remote(status))
        };
        assert_eq!(
            remote(ErrorKind::Unavailable, false),
            RetryDecision::Elsewhere
        );
        assert_eq!(remote(ErrorKind::Unavailable, true), RetryDecision::No);
        assert_eq!(
            remote(ErrorKind::Unknown, true),
            RetryDecision::IfIdempotent
        );
        assert_eq!(remote(ErrorKind::Busy, false), RetryDecision::AfterBounce);
        assert_eq!(
            remote(ErrorKind::NotFound, false),
            RetryDecision::InAnotherPool
        );
        assert_eq!(remote(ErrorKind::Tool, true), RetryDecision::No);
        assert_eq!(
            classify_retry(&Failure::Invalid(String::new())),
            RetryDecision::No
        );
    }

    #[test]
    fn backoff_doubles_up_to_its_limit() {
        let settings = PoolSettings {
            retry_backoff_ms: 100,
            retry_backoff_max_ms: 1_000,
            ..PoolSettings::default()
        };
        for (attempts, longest_ms) in [(1, 100), (2, 200), (4, 800), (5, 1_000), (60, 1_000)] {
            let delay_ms = backoff(&settings, attempts).as_secs_f64() * 1_000.0;
            let longest = f64::from(longest_ms);
            assert!(
                (longest * (1.0 - JITTER_FRACTION)..=longest).contains(&delay_ms),
                "{delay_ms}"
            );
        }
    }
}
