//! Runs a call until its changes are committed.
//!
//! After a conflict, the tool runs again: a quick one in its session's queue, a slow one after a random backoff. The
//! caller only sees the conflict once the call's deadline or its budget of running time is used up.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message as _;
use snakepit_machine::wording::without_hint;
use snakepit_machine::{Rejection, RejectionKind};
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolError};
use snakepit_proto::session::CommitRequest;
use tokio::time::Instant;

use super::Transactions;
use super::commit::{Changes, CommitOutcome, rejected_response};
use super::flow_control::RunReport;
use super::pipeline::{OrderGuard, PipelinedCall};
use super::queue::{QueuePermit, is_fast_enough_to_queue};
use crate::dispatch::journal::CompletionLog;
use crate::failure::Failure;
use crate::locks::Locked as _;

/// The total running time of a tool, across all runs, after which the caller gets the conflict.
const RUNNING_TIME_MAX: Duration = Duration::from_secs(5);
/// A slow tool gets at least this many runs, even if they exceed [`RUNNING_TIME_MAX`]. Each conflict means that a
/// competing call succeeded, so up to this many concurrent calls will all succeed eventually.
const RUNS_MIN: u32 = 16;
/// The total running time after which even a slow tool gets no more runs. This bounds a call without a deadline, each
/// of whose runs gets a fresh timeout.
const SLOW_RUNNING_TIME_MAX: Duration = Duration::from_secs(300);
/// The maximum backoff before the second run. It doubles with each run, up to [`BACKOFF_MAX`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(4);
const BACKOFF_MAX: Duration = Duration::from_millis(128);
/// Counts the runs that were wasted because of a conflict.
const CONFLICTS_METRIC: &str = "snakepit_tool_conflicts_total";
/// After this many conflicts with writers outside the queue, a call backs off before it rejoins the queue.
const CONFLICTS_BEFORE_BACKOFF: u32 = 3;
/// After this many conflicts with writers outside the queue, prefetching stops. The writer may be the tool itself,
/// through a subprocess that it starts before its first read.
pub(crate) const PREFETCH_CONFLICTS_MAX: u32 = 8;

/// The state of one call across its runs.
struct RunState<'a> {
    transactions: &'a Arc<Transactions>,
    call: &'a ToolCall,
    /// Whether variables are prefetched for the next run.
    uses_prefetch: bool,
    first_run: Option<Box<ExecuteToolResponse>>,
    /// The log index that the next run's snapshot must include, or 0 if it is unknown.
    read_index: u64,
    count: u32,
    running_time: Duration,
}

/// The outcome of one run.
#[expect(clippy::large_enum_variant, reason = "nearly all runs are done")]
enum RunOutcome {
    Done(ExecuteToolResponse),
    /// The run was wasted. `is_slow` means that the tool is too slow to be queued.
    Conflict {
        conflict: Rejection,
        is_slow: bool,
    },
    /// The worker couldn't continue the pipeline, so the tool didn't run.
    Skipped,
}

impl Transactions {
    /// Runs a call on a suitable worker. If the tool is atomic, also commits its changes, and logs the call as
    /// `completion` specifies. If the worker rejects the arguments, the tool hasn't run, so each other version gets a try.
    pub(crate) async fn run(
        self: &Arc<Self>,
        call: &ToolCall,
        completion: &mut CompletionLog,
    ) -> Result<ExecuteToolResponse, Failure> {
        let is_rejected = |response: &ExecuteToolResponse| {
            response
                .error
                .as_ref()
                .is_some_and(ToolError::rejects_arguments)
        };
        let mut response = self.run_version(call, completion).await?;
        if is_rejected(&response) && response.attempts == 1 {
            for call in self.catalog.for_other_versions(call, &response.code) {
                response = Box::pin(self.run_version(&call, completion)).await?;
                if !is_rejected(&response) || response.attempts > 1 {
                    break;
                }
            }
        }
        Ok(response)
    }

    async fn run_version(
        self: &Arc<Self>,
        call: &ToolCall,
        completion: &mut CompletionLog,
    ) -> Result<ExecuteToolResponse, Failure> {
        let mut first_run = None;
        if !self.catalog.uses_prefetch(call) {
            let run = |node, mut call: ToolCall| {
                // Clear the read index, because a call that has one gets its variables prefetched.
                call.read_index = 0;
                self.dispatcher.run_on(node, call)
            };
            let (mut response, attempts) =
                self.dispatcher.run_with_retries(call, None, run).await?;
            response.attempts = attempts;
            if response.commit.is_empty() && !response.outdated {
                return Ok(response);
            }
            first_run = Some(Box::new(response));
        }
        self.run_until_committed(call, first_run, completion).await
    }

    /// The conflict retry loop. A call without prefetching has already run once, and passes that response as
    /// `first_run`.
    async fn run_until_committed(
        self: &Arc<Self>,
        call: &ToolCall,
        first_run: Option<Box<ExecuteToolResponse>>,
        completion: &mut CompletionLog,
    ) -> Result<ExecuteToolResponse, Failure> {
        let mut runs = RunState {
            transactions: self,
            call,
            uses_prefetch: first_run.is_none(),
            first_run,
            read_index: call.read_index,
            count: 0,
            running_time: Duration::ZERO,
        };
        // A nested call must not queue: its parent may be ahead of it in the queue, waiting for it.
        let may_queue = runs.uses_prefetch && !call.is_nested;
        let arrived_at = Instant::now();
        let (mut ticket, mut external_conflicts) = (None, 0);
        if may_queue && self.queues.is_queued(call) {
            Box::pin(runs.ensure_read_index()).await;
            ticket = self
                .enqueue(call, arrived_at)
                .filter(|_| runs.read_index > 0);
        }
        loop {
            let mut permit = match ticket.take() {
                Some(ticket) => Box::pin(ticket.permit(call)).await,
                None => None,
            };
            let pipelined = permit.as_mut().and_then(|permit| permit.pipelined.take());
            // Only join the pipeline if this call has a read index, which means that it passed a barrier before the
            // batch began. Otherwise, the pipeline's snapshot could be too old for it.
            let pipelined = pipelined.filter(|_| runs.uses_prefetch && runs.read_index > 0);
            let is_speculative = pipelined
                .as_ref()
                .is_some_and(PipelinedCall::is_speculative);
            runs.advance_read_index(permit.as_ref());
            let report = permit.as_mut().map(|permit| &mut permit.report);
            let run = runs.run_once(pipelined, completion, report).await?;
            let release_permit = |has_failed| {
                if let Some(mut permit) = permit {
                    permit.report.is_speculative = is_speculative;
                    permit.release(has_failed);
                }
            };
            let (conflict, is_slow) = match run {
                RunOutcome::Done(response) => {
                    release_permit(false);
                    return Ok(response);
                }
                RunOutcome::Skipped => {
                    ticket = self.enqueue(call, arrived_at);
                    release_permit(true);
                    continue;
                }
                RunOutcome::Conflict { conflict, is_slow } => (conflict, is_slow),
            };
            let Some(backoff) = backoff_after_conflict(call, runs.count, runs.running_time) else {
                return Err(too_many_conflicts_error(call, runs.count, &conflict).into());
            };
            if let Some(reads) = &call.reads {
                reads.clear();
            }
            external_conflicts += u32::from(!is_speculative);
            runs.uses_prefetch &= external_conflicts < PREFETCH_CONFLICTS_MAX;
            let may_queue = may_queue && !is_slow;
            if may_queue && (is_speculative || external_conflicts <= CONFLICTS_BEFORE_BACKOFF) {
                // Rejoin the queue before releasing the permit, which may end the batch, so that the call keeps its
                // position.
                ticket = self.enqueue(call, arrived_at);
            }
            release_permit(true);
            if ticket.is_none() {
                tokio::time::sleep(backoff).await;
                ticket = may_queue.then(|| self.enqueue(call, arrived_at)).flatten();
            }
        }
    }
}

impl RunState<'_> {
    /// Runs a barrier if no read index is known, for example because the request asked for weaker consistency.
    async fn ensure_read_index(&mut self) {
        if self.read_index == 0 {
            let prefetcher = &self.transactions.dispatcher.prefetcher;
            self.read_index = prefetcher.new_read_index(self.call).await;
        }
    }

    /// Updates the read index, so that a rerun sees the write that it conflicted with. A queue permit's index includes
    /// that write. Without one, the read index is reset to 0, which forces a new barrier.
    fn advance_read_index(&mut self, permit: Option<&QueuePermit>) {
        match permit {
            Some(permit) if permit.index > 0 && self.read_index > 0 => {
                self.read_index = self.read_index.max(permit.index);
            }
            _ if self.count > 0 => self.read_index = 0,
            _ => {}
        }
    }

    /// Runs the tool, and commits its changes.
    async fn run_once(
        &mut self,
        pipelined: Option<PipelinedCall>,
        completion: &mut CompletionLog,
        mut report: Option<&mut RunReport>,
    ) -> Result<RunOutcome, Failure> {
        let (transactions, call) = (self.transactions, self.call);
        let Some((mut response, commit_order)) = self.run_tool(pipelined).await? else {
            return Ok(RunOutcome::Skipped);
        };
        self.running_time += Duration::from_micros(response.execution_time_us);
        let is_slow = !is_fast_enough_to_queue(&response);
        if is_slow && report.is_some() {
            transactions.queues.stop_queueing(call);
        }
        let changes = std::mem::take(&mut response.commit);
        if std::mem::take(&mut response.outdated) {
            let reason = "a variable has changed since the tool read it";
            let conflict = Rejection::new(RejectionKind::Conflict, reason);
            return Ok(RunOutcome::Conflict { conflict, is_slow });
        }
        if let Some(commit_order) = &commit_order {
            Box::pin(commit_order.wait()).await;
        }
        if changes.is_empty() {
            return Ok(RunOutcome::Done(response));
        }
        let request = CommitRequest::decode(changes.as_ref())?;
        let mut changes = Changes::parse(call.session_id(), request, commit_order.is_some())?;
        changes.commit.attempt = self.count;
        if let Some(report) = &mut report {
            report.record_variables(&changes.commit);
        }
        let on_enqueued = commit_order
            .as_ref()
            .map(|commit_order| commit_order.done.clone());
        let commit =
            Box::pin(transactions.commit(call, changes, &response, completion, on_enqueued));
        Ok(match commit.await? {
            CommitOutcome::Committed(index) => {
                if let Some(report) = report {
                    report.index = index;
                }
                RunOutcome::Done(response)
            }
            CommitOutcome::Superseded(response) => RunOutcome::Done(*response),
            CommitOutcome::Rejected(rejection) => {
                RunOutcome::Done(rejected_response(response, &rejection))
            }
            CommitOutcome::Conflict(conflict) => RunOutcome::Conflict { conflict, is_slow },
        })
    }

    /// Runs the tool, retrying if its worker is lost. Only the first attempt can be pipelined. If it is, its response
    /// comes with a guard that keeps the pipeline's commits in order. Returns `None` if the run was skipped.
    async fn run_tool(
        &mut self,
        pipelined: Option<PipelinedCall>,
    ) -> Result<Option<(ExecuteToolResponse, Option<OrderGuard>)>, Failure> {
        if let Some(response) = self.first_run.take() {
            self.count += 1;
            return Ok(Some((*response, None)));
        }
        if self.uses_prefetch && self.read_index == 0 {
            Box::pin(self.ensure_read_index()).await;
        }
        let (transactions, dispatcher) = (self.transactions, &self.transactions.dispatcher);
        let read_index = match self.uses_prefetch {
            true => self.read_index,
            false => 0,
        };
        let first_target = pipelined.as_ref().map(PipelinedCall::target);
        let pipelined = Mutex::new(pipelined);
        let run = |node, mut call: ToolCall| {
            let pipelined = pipelined.locked().take();
            call.read_index = read_index;
            async move {
                Ok(match pipelined {
                    Some(pipelined) => Box::pin(transactions.run_pipelined(call, pipelined))
                        .await?
                        .map(|(response, order)| (response, Some(order))),
                    None => Some((dispatcher.run_on(node, call).await?, None)),
                })
            }
        };
        let (tool_result, attempts) = dispatcher
            .run_with_retries(self.call, first_target, run)
            .await?;
        Ok(tool_result.map(|(mut response, order)| {
            self.count += 1;
            response.attempts = attempts + self.count - 1;
            (response, order)
        }))
    }
}

/// Counts a wasted run. Returns the backoff before the next one, or `None` if the call should give up.
pub(crate) fn backoff_after_conflict(
    call: &ToolCall,
    runs: u32,
    running_time: Duration,
) -> Option<Duration> {
    metrics::counter!(CONFLICTS_METRIC, "tool" => call.tool().to_owned()).increment(1);
    let backoff = backoff(runs);
    can_run_again(call, runs, running_time, backoff).then_some(backoff)
}

/// Whether a call has enough time left for a backoff and another run.
fn can_run_again(call: &ToolCall, runs: u32, running_time: Duration, backoff: Duration) -> bool {
    if running_time < RUNNING_TIME_MAX {
        return call.has_time_for(backoff);
    }
    runs < RUNS_MIN
        && running_time < SLOW_RUNNING_TIME_MAX
        && call.has_time_for(backoff + running_time / runs)
}

/// The error for a call that gives up.
fn too_many_conflicts_error(call: &ToolCall, runs: u32, conflict: &Rejection) -> Rejection {
    let message = format!(
        "{}; tool {} ran {runs} times, and each time another caller was faster; hint: use add, append or peek, or call transact in a tool with session: Session",
        without_hint(&conflict.message),
        call.tool()
    );
    Rejection::new(RejectionKind::Conflict, message)
}

/// Exponential backoff with full jitter.
fn backoff(runs: u32) -> Duration {
    let longest = INITIAL_BACKOFF
        .saturating_mul(1 << (runs - 1).min(10))
        .min(BACKOFF_MAX);
    longest.mul_f64(rand::random())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_is_capped() {
        for (runs, longest_ms) in [(1, 4), (2, 8), (6, 128), (u32::MAX, 128)] {
            assert!(backoff(runs) <= Duration::from_millis(longest_ms));
        }
    }

    #[test]
    fn slow_tools_get_several_attempts_within_their_deadline() {
        let runs_again = |runs, running_s, left_s: Option<u64>| {
            let call = ToolCall {
                deadline: left_s.map(|left| std::time::Instant::now() + Duration::from_secs(left)),
                ..ToolCall::default()
            };
            can_run_again(&call, runs, Duration::from_secs(running_s), INITIAL_BACKOFF)
        };
        assert!(runs_again(1_000, 4, None) && !runs_again(1_000, 5, None));
        assert!(runs_again(15, 30, None) && !runs_again(16, 32, None));
        assert!(runs_again(2, 200, Some(1_000)) && !runs_again(2, 200, Some(99)));
        assert!(!runs_again(2, 300, None));
    }
}
