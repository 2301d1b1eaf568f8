//! Writes the end of an attempt. Its result, its changes and the jobs that it has submitted are one command.
//!
//! If the cluster refuses this command, the end becomes a failure that says why. So a job never succeeds without its changes
//! or its result, and never runs again and again for an end that cannot be written.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use snakepit_machine::wording::without_hint;
use snakepit_machine::{
    Commit, CommitJobs, CommittedCall, EndAttempt, EndCall, ISOLATION_SINCE, JobRow, PACING_SINCE,
    Payload, Postponement, Rejection, RejectionKind,
};
use snakepit_pool::{CallError, Provider, ToolCall};
use snakepit_proto::bridge::{ExecuteToolResponse, ToolError};
use snakepit_proto::session::CommitRequest;
use snakepit_raft::{Attempt, Ending, Stop};
use snakepit_storage::StateStore;

use super::JobAttempts;
use super::items::COUNT;
use crate::dispatch::LoggedOutcome;
use crate::dispatch::journal::{end_command, end_id, ending_with_result, label_of};
use crate::failure::Failure;
use crate::messages::requests;
use crate::replica::Replica;
use crate::replica::versions::event_at;
use crate::transactions::{JobTurn, lasting_refusal, pause_after_conflict, refused};

/// The pause before the first retry, unless the submit or the tool has one.
const RETRY_DELAY_MS: u64 = 1_000;
/// The pause doubles up to this.
const RETRY_DELAY_MS_MAX: u64 = 10 * 60 * 1_000;
/// The random part of a pause, so that jobs that have failed together do not return together.
const JITTER: f64 = 0.1;
/// How often a job can be postponed without using a retry.
const POSTPONEMENTS_MAX: u32 = 1_000;
/// The longest pause of a postponed job.
const POSTPONED_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// After this many conflicts in a row, a generator uses a retry. Each of its runs is likely to pay for a model call.
const GENERATOR_RUNS_MAX: u32 = 3;
/// Tells postponements after a conflict from those that the tool wanted. It also ends the reason of a stopped job.
const CONFLICT_REASON: &str =
    "another caller changed what the tool had read, so its changes were discarded";

/// What one run of a tool has produced.
pub(super) struct End {
    /// Without its arguments.
    call: ToolCall,
    result: Result<ExecuteToolResponse, Failure>,
    /// The encoded changes and submits of an atomic tool.
    changes: Bytes,
    is_outdated: bool,
    /// Whether another caller has changed what the tool has read.
    has_conflict: bool,
    /// Why it has failed, if the result does not say so.
    reason: String,
    /// How often the cluster has refused this end.
    refusals: u32,
    /// Whether its tool is atomic and quick enough to wait in the line of its session after a conflict.
    may_queue: bool,
    /// Its turn in that line, until its commit.
    turn: Option<JobTurn>,
}

impl End {
    pub(super) fn of_response(call: ToolCall, mut response: ExecuteToolResponse) -> Self {
        let changes = std::mem::take(&mut response.commit);
        Self {
            call,
            changes: if response.success {
                changes
            } else {
                Bytes::new()
            },
            is_outdated: std::mem::take(&mut response.outdated),
            has_conflict: false,
            result: Ok(response),
            reason: String::new(),
            refusals: 0,
            may_queue: false,
            turn: None,
        }
    }

    pub(super) fn with_turn(mut self, turn: Option<JobTurn>, takes_values: bool) -> Self {
        let is_quick = self.result.as_ref().is_ok_and(JobTurn::is_quick_enough);
        (self.turn, self.may_queue) = (turn, takes_values && is_quick);
        self
    }

    pub(super) fn of_error(call: ToolCall, error: impl Into<Failure>, reason: String) -> Self {
        Self {
            result: Err(error.into()),
            reason,
            ..Self::of_response(call, ExecuteToolResponse::default())
        }
    }

    /// Replaces the result with an error, and drops the changes. Rejections may quote values, so `reason` does not quote it.
    fn refuse(&mut self, rejection: &Rejection, reason: &str) {
        self.changes = Bytes::new();
        reason.clone_into(&mut self.reason);
        if let Ok(response) = &mut self.result {
            *response = refused(std::mem::take(response), rejection);
            if let Some(error) = &mut response.error {
                // Another attempt would most likely be invalid again.
                error.no_retry = rejection.kind == RejectionKind::Invalid;
            }
        }
    }

    /// Replaces the result with an error that asks for another attempt at once.
    fn postpone_after_conflict(&mut self) {
        let rejection = Rejection::new(RejectionKind::Conflict, CONFLICT_REASON);
        self.refuse(&rejection, CONFLICT_REASON);
        self.is_outdated = false;
        if let Ok(response) = &mut self.result
            && let Some(error) = &mut response.error
        {
            (error.postpone, error.retry_after_ms) = (true, Some(0));
        }
    }

    fn is_of_generator(&self) -> bool {
        let response = self.result.as_ref();
        response.is_ok_and(|it| it.metadata.contains_key(COUNT))
    }

    /// Replaces the result with an error that uses a retry.
    fn fail_after_conflicts(&mut self) {
        let reason = "another caller kept changing what the tool had read, so its changes were discarded; hint: while the job runs, don't write or append to the variables that it reads; submit such writes as serial jobs";
        self.refuse(&Rejection::new(RejectionKind::Conflict, reason), reason);
        self.is_outdated = false;
    }

    fn wants_postponement(&self) -> bool {
        let error = self.result.as_ref().ok().and_then(|it| it.error.as_ref());
        error.is_some_and(|error| error.postpone && !error.no_retry)
    }

    fn check_size(&mut self, bytes_max: u64) {
        let Ok(response) = &self.result else { return };
        let value = response.result.as_ref().map_or(0, |any| any.value.len());
        let bytes = (value + response.binary_result.len()) as u64;
        if bytes > bytes_max {
            let reason = format!(
                "the result has {bytes} bytes, the limit value_bytes_max is {bytes_max}; hint: store large results elsewhere, and return their names"
            );
            self.refuse(&Rejection::invalid(reason.clone()), &reason);
        }
    }

    /// The pause before a retry; `None` if another attempt would not help.
    fn retry_after_ms(&self, first_ms: u64, failures: u32) -> Option<u64> {
        let wanted = match &self.result {
            Ok(response) if response.success => return None,
            Ok(response) => match &response.error {
                Some(error) if error.no_retry => return None,
                error => error.as_ref().and_then(|error| error.retry_after_ms),
            },
            Err(Failure::Call(CallError::DeadlineExceeded { .. })) => None,
            Err(_) => return None,
        };
        wanted.or_else(|| Some(backoff_ms(first_ms, failures)))
    }
}

impl JobAttempts {
    /// Proposes the end of an attempt. If it is refused, this proposes a failure in its place.
    pub(super) async fn end_attempt(&self, attempt: &Attempt, end: &mut End) -> Ending {
        let ending = self.write_end(attempt, end).await;
        let has_conflict = end.has_conflict;
        if has_conflict && end.may_queue && attempt.job.may_start_late() {
            self.queues.open_line(&end.call);
        }
        if let Some(turn) = end.turn.take() {
            if !end.may_queue {
                self.queues.lines.release_tool(&end.call);
            }
            turn.leave(has_conflict);
        }
        ending
    }

    async fn write_end(&self, attempt: &Attempt, end: &mut End) -> Ending {
        if end.is_outdated
            && let Some(ending) = after_conflict(&self.replica, attempt, end).await
        {
            return ending;
        }
        // This node will never write the end. The leader still hears from it, and so would not give up the attempt.
        if let Err(failure) = self.check_ends_jobs() {
            return Ending::Stop(loss(&failure, attempt));
        }
        end.check_size(self.replica.settings.limits.value_bytes_max);
        loop {
            let Err(failure) = self.propose_attempts_end(attempt, end).await else {
                return Ending::Done;
            };
            let Some(rejection) = refusal_of_end(&failure) else {
                tracing::debug!(
                    ?failure,
                    call_id = attempt.call_id,
                    "cannot record a job's completion yet"
                );
                return Ending::Retry;
            };
            match rejection.kind {
                RejectionKind::Fenced => return Ending::Done,
                RejectionKind::Conflict | RejectionKind::Outdated if !end.changes.is_empty() => {
                    match after_conflict(&self.replica, attempt, end).await {
                        Some(ending) => return ending,
                        None => continue,
                    }
                }
                _ => end.refusals += 1,
            }
            match end.refusals {
                1 if !end.changes.is_empty() => end.refuse(
                    &rejection,
                    "the tool has run, but its changes or its jobs were refused, so none of them was made",
                ),
                1 => end.refuse(&rejection, "the tool has run, but its result was refused"),
                // Without the error.
                2 => {}
                // For example after an erasure. The command had no values that this could quote.
                _ => {
                    let reason = format!("the tool has run, but its end was refused: {rejection}");
                    return Ending::Stop(Stop::Failed(reason));
                }
            }
        }
    }

    /// Fails if the data of this node is wrong or damaged.
    pub(super) fn check_ends_jobs(&self) -> Result<(), Failure> {
        self.replica.check_in_service()?;
        self.replica.check_takes_writes()
    }

    async fn propose_attempts_end(&self, attempt: &Attempt, end: &mut End) -> Result<(), Failure> {
        let (row, call_id) = (&attempt.job.row, &attempt.call_id);
        let mut context = self.replica.internal_context(&row.principal)?;
        let origin = Arc::make_mut(&mut context.origin);
        origin.request_id = end_id(call_id);
        origin.call_id.clone_from(call_id);
        origin.tool.clone_from(&row.tool);
        if let Ok(response) = &mut end.result {
            origin.worker = label_of(response);
            response.attempts = row.attempts;
        }
        let (mut commit, mut submit) = (Commit::default(), Vec::new());
        if !end.changes.is_empty() {
            // A worker can change only the session of its call.
            if row.without_session {
                return Err(Failure::Invalid("the job has no session".into()));
            }
            let mut request = CommitRequest::decode(end.changes.as_ref())
                .map_err(|error| Failure::Invalid(format!("the changes are malformed: {error}")))?;
            let submits = std::mem::take(&mut request.submits);
            commit = requests::commit(request)?;
            submit = self
                .committer
                .jobs_of_tool(&context, &row.session_id, submits)
                .await?;
        }
        commit.session_id.clone_from(&row.session_id);
        let mut ending = ending_with_result(&end.result);
        if let Some(report) = self.timeout_report(end).await {
            ending.result = report;
        } else if ending.outcome == LoggedOutcome::Lost.as_str()
            && let Some(report) = self.crash_report(end)
        {
            (ending.result, ending.error_type) = (report, String::new());
        }
        let mut ended = EndCall {
            session_id: row.session_id.clone(),
            of_session: row.session_id.clone(),
            node: self.replica.id(),
            ..end_command(&end.call, ending)
        };
        if end.refusals > 1 {
            ended.result = Vec::new();
        }
        let reason = match end.reason.as_str() {
            "" if ended.outcome == LoggedOutcome::Raised.as_str() => {
                format!("the tool has raised {}", ended.error_type)
            }
            reason => reason.to_owned(),
        };
        let (delay_ms, postponed) = (self.retry_delay_ms(attempt), postponements(row));
        let mut ended_attempt = EndAttempt {
            call_id: call_id.clone(),
            outcome: ended.outcome.clone(),
            retry_after_ms: end.retry_after_ms(delay_ms, row.failures),
            reason,
        };
        // Otherwise, it is an ordinary failure.
        if end.wants_postponement()
            && postponed < POSTPONEMENTS_MAX
            && self.replica.machine_version() >= PACING_SINCE
        {
            let pause_ms = end.retry_after_ms(delay_ms, postponed);
            ended_attempt.retry_after_ms = pause_ms.map(|ms| ms.min(POSTPONED_MS_MAX));
            EndAttempt::LATER.clone_into(&mut ended_attempt.outcome);
        }
        commit.call = Some(CommittedCall::End(ended.into()));
        if let Some(turn) = &mut end.turn {
            turn.record_commit(&commit);
        }
        let body = CommitJobs {
            commit,
            submit,
            end: Some(ended_attempt),
        };
        let (index, _) = self.replica.commit_jobs(&context, body).await?;
        if let Some(turn) = &mut end.turn {
            turn.record_index(index);
        }
        Ok(())
    }

    /// The stack and the output of a tool that has timed out, as an encoded response.
    async fn timeout_report(&self, end: &End) -> Option<Vec<u8>> {
        let timeout = CallError::DeadlineExceeded { maybe: true };
        let has_timed_out = matches!(&end.result, Err(Failure::Call(error)) if *error == timeout);
        // Earlier nodes would take it for an exception of the tool.
        if !has_timed_out || self.replica.machine_version() < ISOLATION_SINCE {
            return None;
        }
        let report = end.call.job.as_ref()?.timeout_report().await?;
        self.report(end, report.error?, [report.stdout, report.stderr])
    }

    /// The last output of a tool whose worker has died, as an encoded response.
    fn crash_report(&self, end: &End) -> Option<Vec<u8>> {
        let output = end.call.job.as_ref()?.last_output()?.clone();
        let error = ToolError {
            r#type: "Lost".into(),
            message: "the worker died, so the tool may have done a part of its work".into(),
            ..ToolError::default()
        };
        self.report(end, error, output)
    }

    fn report(
        &self,
        end: &End,
        error: ToolError,
        [stdout, stderr]: [String; 2],
    ) -> Option<Vec<u8>> {
        let response = ExecuteToolResponse {
            call_id: end.call.call_id.clone(),
            error: Some(error),
            stdout,
            stderr,
            ..ExecuteToolResponse::default()
        };
        let fits = response.encoded_len() as u64 <= self.replica.settings.limits.value_bytes_max;
        fits.then(|| response.encode_to_vec())
    }

    /// The pause before the first retry.
    fn retry_delay_ms(&self, attempt: &Attempt) -> u64 {
        let job = &attempt.job;
        let of_tool = || {
            let read = |provider: Provider<'_>| provider.durable()?.retry_delay_ms;
            self.pools.providers(&job.row.tool, &job.pool, read).pop()?
        };
        let delay_ms = job.row.options.retry_delay_ms.or_else(of_tool);
        delay_ms.unwrap_or(RETRY_DELAY_MS)
    }
}

/// Why an end cannot be written. Full disks may pass, but look like a rejection if other commands of the batch are accepted.
fn refusal_of_end(failure: &Failure) -> Option<Rejection> {
    lasting_refusal(failure).filter(|rejection| !rejection.is_without_space())
}

/// Number of earlier attempts of a running job that have counted neither as a failure nor as a loss.
fn postponements(row: &JobRow) -> u32 {
    row.attempts.saturating_sub(row.failures + row.losses + 1)
}

/// How many runs in a row were postponed after a conflict, before the running attempt of a job.
async fn earlier_conflicts(replica: &Replica, row: &JobRow) -> u32 {
    let mut position = row.last_event;
    let count = move |state: &StateStore| {
        let mut conflicts = 0_u32;
        loop {
            position = match event_at(state, position).map(|event| event.payload) {
                Ok(Payload::JobStarted(started)) => started.previous,
                Ok(Payload::JobDue(due)) => due.previous,
                Ok(Payload::JobPostponed(it)) if it.why == Postponement::Returned.name() => {
                    it.previous
                }
                Ok(Payload::JobPostponed(it)) if it.reason == CONFLICT_REASON => {
                    conflicts += 1;
                    it.previous
                }
                _ => break,
            };
        }
        Ok(conflicts)
    };
    replica.read_blocking(count).await.unwrap_or(0)
}

/// The tool runs again as it does in a call. A conflict that remains counts as a loss.
///
/// With a rate limit, each run needs a claim, and the job must wait for it without a slot. So this returns `None`, and the
/// caller writes the changed end. The same goes for a generator whose conflict remains, which counts as a failure.
async fn after_conflict(replica: &Replica, attempt: &Attempt, end: &mut End) -> Option<Ending> {
    let (row, is_paced) = (&attempt.job.row, attempt.job.rate.is_some());
    let runs = match is_paced {
        true => earlier_conflicts(replica, row).await + 1,
        false => attempt.runs + 1,
    };
    let last_us = end.result.as_ref().map_or(0, |last| last.execution_time_us);
    // Even the quickest tool takes some time, so its runs end too.
    let last = Duration::from_micros(last_us).max(Duration::from_millis(10));
    let has_time = last * (runs + 1) <= Duration::from_millis(attempt.rules.timeout_ms);
    let is_generator = end.is_of_generator();
    let may_run = has_time && (!is_generator || runs < GENERATOR_RUNS_MAX);
    let pause = pause_after_conflict(&end.call, runs, last * runs).filter(|_| may_run);
    end.has_conflict = pause.is_some();
    Some(match pause {
        Some(_) if is_paced => {
            end.postpone_after_conflict();
            return None;
        }
        // It waits for its turn instead, which others are waiting for too.
        Some(_) if end.turn.is_some() => Ending::RunAgain,
        Some(pause) => {
            tokio::time::sleep(pause).await;
            Ending::RunAgain
        }
        None if is_generator => {
            end.fail_after_conflicts();
            return None;
        }
        None => Ending::Stop(Stop::Lost(format!(
            "the tool ran {runs} times, and each time another caller had changed what it had read; hint: use add, append or peek, or make the tools of this session serial"
        ))),
    })
}

/// The end of an attempt whose tool may have run, but whose result is gone.
pub(super) fn loss(failure: &Failure, attempt: &Attempt) -> Stop {
    let message = failure.to_string();
    let cause = without_hint(&message);
    let losses = attempt.job.row.losses + 1;
    let is_last = losses >= attempt.rules.losses_max();
    Stop::Lost(match (attempt.rules.repeatable, is_last) {
        (false, _) => format!(
            "{cause}; hint: check what the job has done, and use snakepit job retry; with idempotent=True, it starts again by itself"
        ),
        (true, true) => format!(
            "the job was lost {losses} times: {cause}; hint: see snakepit worker ls --wide, and then use snakepit job retry"
        ),
        (true, false) => cause.to_owned(),
    })
}

/// The pause after a number of earlier failures. It is never shorter than `first_ms`.
fn backoff_ms(first_ms: u64, failures: u32) -> u64 {
    let doubled = first_ms.saturating_mul(1 << failures.min(40));
    let spread = doubled as f64 * (1.0 + JITTER * rand::random::<f64>());
    (spread as u64).min(RETRY_DELAY_MS_MAX).max(first_ms)
}

#[cfg(test)]
mod tests {
    use prost_types::Any;
    use snakepit_machine::Reason;

    use super::*;

    #[test]
    fn pauses_double_up_to_their_limit() {
        assert!((1_000..=1_100).contains(&backoff_ms(1_000, 0)));
        assert!((8_000..=8_800).contains(&backoff_ms(1_000, 3)));
        assert_eq!(backoff_ms(1_000, 999), RETRY_DELAY_MS_MAX);
        assert_eq!(backoff_ms(3_600_000, 5), 3_600_000);
        assert_eq!(backoff_ms(0, 5), 0);
    }

    #[test]
    fn full_disks_do_not_replace_a_result() {
        let refusal = |reason| refusal_of_end(&Rejection::exhausted("").because(reason).into());
        assert!(refusal(Reason::DiskFull).is_none() && refusal(Reason::Full).is_some());
    }

    #[test]
    fn an_exception_decides_about_its_retry() {
        let after = |no_retry, retry_after_ms| {
            let response = ExecuteToolResponse {
                error: Some(ToolError {
                    no_retry,
                    retry_after_ms,
                    ..ToolError::default()
                }),
                ..ExecuteToolResponse::default()
            };
            End::of_response(ToolCall::default(), response).retry_after_ms(0, 0)
        };
        assert_eq!(after(false, None), Some(0));
        assert_eq!(after(false, Some(7)), Some(7));
        assert_eq!(after(true, Some(7)), None);
    }

    #[test]
    fn the_lasting_conflict_of_a_generator_uses_a_retry() {
        let mut response = ExecuteToolResponse {
            success: true,
            commit: vec![1].into(),
            ..ExecuteToolResponse::default()
        };
        assert!(!End::of_response(ToolCall::default(), response.clone()).is_of_generator());
        response.metadata.insert(COUNT.into(), "1".into());
        let mut end = End::of_response(ToolCall::default(), response);
        assert!(end.is_of_generator());
        end.fail_after_conflicts();
        assert!(end.changes.is_empty() && !end.wants_postponement());
        assert_eq!(end.retry_after_ms(0, 0), Some(0));
    }

    #[test]
    fn a_result_that_is_too_large_fails_for_good_and_changes_nothing() {
        let response = ExecuteToolResponse {
            success: true,
            result: Some(Any::default()),
            binary_result: vec![0; 11].into(),
            commit: vec![1].into(),
            ..ExecuteToolResponse::default()
        };
        let mut end = End::of_response(ToolCall::default(), response);
        end.check_size(11);
        assert!(end.result.as_ref().unwrap().success && !end.changes.is_empty());
        end.check_size(10);
        assert!(!end.result.as_ref().unwrap().success && end.changes.is_empty());
        assert!(end.reason.contains("11 bytes"), "{}", end.reason);
        assert_eq!(end.retry_after_ms(0, 0), None);
    }
}
