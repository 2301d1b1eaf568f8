//! Reads a job: its state from its row, and its arguments, result and attempts from its events. Values are only decoded
//! for callers that may read them.

use std::io;
use std::sync::Arc;

use prost::Message as _;
use snakepit_client::EndedAs;
use snakepit_keys::Key;
use snakepit_machine::wording::split_hint;
use snakepit_machine::{
    JOBS_PREFIX, JobEnding, JobPlace, JobRow, JobRows as _, JobState, JobWait, Payload,
    Postponement, Rejection, RejectionKind, Rows, RowsError, RowsExt as _, SessionRow,
    attempt_node, is_mark, stored,
};
use snakepit_proto::bridge::{ExecuteToolRequest, ExecuteToolResponse};
use snakepit_proto::session::{GetJobRequest, Job, JobAttempt, Submit};
use snakepit_storage::StateStore;
use snakepit_storage::state_store::is_unavailable;

use super::past::pruned_dependency;
use super::timeline::add_steps;
use super::{Jobs, job_events};
use crate::failure::{Failure, invalid_data};
use crate::messages::outcome::LoggedOutcome;
use crate::replica::events::{cached_event_at, event_at};
use crate::replica::sealing::{arguments_aad, decrypt_bytes};
use crate::request::RequestContext;

/// Limits on a job's attempt history: attempts returned, events read, and result bytes read.
const ATTEMPTS_MAX: usize = 100;
const EVENTS_MAX: usize = 1_000;
const RESULTS_BYTES_MAX: usize = 32 << 20;
/// Maximum length of an error message in the attempt history, in bytes.
const MESSAGE_BYTES_MAX: usize = 1_024;
/// What precedes the name of the failed step in a reason.
const STEP_PREFIX: &str = " (step ";

/// Converts a job's row to a message, without arguments or result.
pub(super) fn job_from_row(rows: &impl Rows, row: &JobRow) -> Result<Job, RowsError> {
    let ending = row.ending.as_ref().filter(|_| row.attempt_id().is_none());
    let last_reason = ending.map_or("", |ending| &ending.reason);
    let reason = match rows.job_wait(row)? {
        Some(wait @ JobWait::NextAttempt(_)) if !last_reason.is_empty() => {
            format!("{wait}: {last_reason}")
        }
        Some(wait) => describe_wait(row, &wait),
        None if row.is_stopped() && row.state().is_open() => "it was asked to stop".to_owned(),
        None if row.is_stopped() && last_reason.is_empty() => "it was stopped".to_owned(),
        None if row.state().is_open() => String::new(),
        None if has_only_replayed(rows, row)? => replayed_reason(last_reason),
        None => last_reason.to_owned(),
    };
    let call_id = row.attempt_id().or(ending.map(|ending| &*ending.call_id));
    let has_end = !row.state().is_open() || !row.cron.is_empty();
    Ok(Job {
        session_id: row.session_id.clone(),
        name: row.name.clone(),
        tool: row.tool.clone(),
        pool: row.pool.clone(),
        state: row.state().name().to_owned(),
        reason,
        principal: row.principal.name.clone(),
        principal_verified: row.principal.verified,
        first_principal: match row.first_principal() {
            first if first == row.principal.name => String::new(),
            first => first.to_owned(),
        },
        position: row.submitted,
        submitted_ms: row.submitted_ms,
        due_ms: row.place.wake_ms().unwrap_or(row.due_ms),
        started_ms: row.started_ms,
        ended_ms: ending
            .filter(|_| has_end)
            .map_or(0, |ending| ending.time_ms),
        attempt: row.attempts,
        node: call_id.and_then(attempt_node).unwrap_or(0),
        call_id: call_id.unwrap_or_default().to_owned(),
        cron: row.cron.clone(),
        outcome: ending
            .map(|ending| ending.call_outcome.clone())
            .unwrap_or_default(),
        stopped: row.is_stopped(),
        blocked: matches!(row.place, JobPlace::Blocked { .. }),
        ..Job::default()
    })
}

/// The reason of a job whose tool has raised an exception. `step` is the workflow's step that it came from, if any.
pub(crate) fn raised_reason(error_type: &str, step: Option<&str>) -> String {
    let step = step.map_or_else(String::new, |step| format!("{STEP_PREFIX}{step})"));
    format!("the tool has raised {error_type}{step}")
}

/// The step stays last, because programs match the beginning of a reason.
fn replayed_reason(last_reason: &str) -> String {
    let reason = split_hint(last_reason).0;
    let (cause, step) = reason.split_at(reason.find(STEP_PREFIX).unwrap_or(reason.len()));
    format!(
        "{cause}, and the retry has only replayed its journal{step}; hint: rerun a step with `snakepit job retry --from STEP`"
    )
}

/// Whether a retried workflow has raised again without recording anything.
fn has_only_replayed(rows: &impl Rows, row: &JobRow) -> Result<bool, RowsError> {
    let has_raised = |ending| ended_as(ending, LoggedOutcome::Raised);
    if row.state() != JobState::Failed || !row.ending.as_ref().is_some_and(has_raised) {
        return Ok(false);
    }
    let workflow = rows.workflow_of(row)?;
    Ok(workflow.is_some_and(|workflow| workflow.last_entry < row.submitted))
}

/// Like [`job_from_row`], but may read events to give a more detailed reason.
pub(crate) fn job_with_reason(
    state: &StateStore,
    rows: &impl Rows,
    row: &JobRow,
) -> Result<Job, RowsError> {
    let mut job = job_from_row(rows, row)?;
    // Ignore errors: the state is known even if the events are in a segment that this node is missing.
    if let Ok(Some(reason)) = reason_from_events(state, rows, row) {
        job.reason = reason;
    }
    Ok(job)
}

/// Names the variable that a job is waiting for, if any. Only for callers who may see the job's values.
pub(super) fn name_awaited_variable(row: &JobRow, job: &mut Job) {
    if let JobPlace::Variable { name, by, .. } = &row.place {
        let variable = match by.as_str() {
            "*" => format!("variable {name}"),
            by => format!("variable {name} from {by}"),
        };
        job.reason = job.reason.replacen("a variable", &variable, 1);
    }
}

/// Describes what a job is waiting for. If a cron job's last run failed, that comes first, because listings truncate
/// long reasons.
fn describe_wait(row: &JobRow, wait: &JobWait) -> String {
    let is_between_runs = !row.cron.is_empty() && row.attempts == 0;
    let last_ending = row.ending.as_ref().filter(|_| is_between_runs);
    let Some(failed_ending) = last_ending.filter(|ending| !ended_as(ending, LoggedOutcome::Ok))
    else {
        return wait.to_string();
    };
    let (why, hint) = match failed_ending.reason.as_str() {
        "" => split_hint(&failed_ending.call_outcome),
        reason => split_hint(reason),
    };
    let hint = hint.map_or_else(String::new, |hint| format!("; hint: {hint}"));
    format!("its last run has failed: {why}; {wait}{hint}")
}

fn ended_as(ending: &JobEnding, outcome: LoggedOutcome) -> bool {
    ending.call_outcome == outcome.as_str()
}

/// Looks up what a waiting job's row doesn't record: why a node returned it to the queue, or which job it depends on.
fn reason_from_events(
    state: &StateStore,
    rows: &impl Rows,
    row: &JobRow,
) -> Result<Option<String>, Failure> {
    match rows.job_wait(row)? {
        Some(wait @ JobWait::NextAttempt(_)) => {
            if let Payload::JobPostponed(last) = event_at(state, row.last_event)?.payload
                && last.why == Postponement::Returned.name()
            {
                return Ok(Some(format!("{wait}: {}", last.reason)));
            }
        }
        Some(wait @ JobWait::Jobs(count)) => {
            for name in submit_event_at(state, row.submitted)?.when_ended {
                // A newer job that reuses the name isn't a dependency.
                let dependency = rows.open_job(&row.session_id, &name)?;
                if dependency.is_some_and(|dependency| dependency.submitted < row.submitted) {
                    return Ok(Some(match count {
                        1 => format!("{wait}: {name}"),
                        _ => format!("{wait}: {name} and {} more", count - 1),
                    }));
                }
            }
        }
        _ => {}
    }
    Ok(None)
}

/// Returns a job's session, unless it has expired. A job that was submitted without a session is stored in an internal
/// *jobs session*. Callers don't know about that one, so if it is missing, the error names the job instead.
pub(super) fn live_session(
    rows: &impl Rows,
    session_id: &str,
    name: &str,
    now_ms: u64,
) -> Result<Arc<SessionRow>, Failure> {
    match rows.session(session_id)? {
        Some(session) if rows.is_alive(&*session, now_ms)? => Ok(session),
        _ if session_id.starts_with(JOBS_PREFIX) => Err(Rejection::no_job(session_id, name).into()),
        _ => Err(Rejection::no_session(session_id).into()),
    }
}

/// Reads the submit event at `position`.
pub(super) fn submit_event_at(
    state: &StateStore,
    position: u64,
) -> io::Result<stored::JobSubmitted> {
    match event_at(state, position)?.payload {
        Payload::JobSubmitted(submitted) => Ok(submitted),
        _ => Err(invalid_data(format!("event {position} submits no job"))),
    }
}

/// The fast path: reads a job from the row cache, if its state needs no events. These reads don't share a snapshot, so
/// a miss doesn't prove that the job is absent.
fn cached_job(
    state: &StateStore,
    request: &GetJobRequest,
    now_ms: u64,
) -> Option<(Arc<SessionRow>, Job, Arc<JobRow>)> {
    let (rows, id, name) = (state.cached_rows(), &request.session_id, &request.name);
    let session = live_session(&rows, id, name, now_ms).ok()?;
    let row = rows.job(id, name).ok()?;
    let row = row.filter(|row| row.state() != JobState::Waiting)?;
    Some((session, job_from_row(&rows, &row).ok()?, row))
}

impl Jobs {
    /// Reads a job from the local rows, without a barrier. This extends its session's TTL.
    pub(super) async fn read_job(
        &self,
        context: &RequestContext,
        request: &GetJobRequest,
        now_ms: u64,
    ) -> Result<(Arc<JobRow>, Job), Failure> {
        if let Some((session, job, row)) = cached_job(&self.replica.state, request, now_ms) {
            self.replica.record_session_use(context, &session, now_ms);
            return Ok((row, job));
        }
        let (id, name) = (request.session_id.clone(), request.name.clone());
        let read = self.replica.read_view(move |state, rows| {
            let session = live_session(rows, &id, &name, now_ms)?;
            let row = match rows.job(&id, &name)? {
                None => pruned_dependency(state, rows, &id, &name)?.map(Arc::new),
                stored => stored,
            };
            let row = row.ok_or_else(|| Rejection::no_job(&id, &name))?;
            Ok((session, job_with_reason(state, rows, &row)?, row))
        });
        let (session, job, row) = read.await?;
        self.replica.record_session_use(context, &session, now_ms);
        Ok((row, job))
    }

    /// Adds a job's result and any requested details, if the caller may see them.
    pub(super) async fn add_values(
        &self,
        context: &RequestContext,
        request: &GetJobRequest,
        (row, job): (Arc<JobRow>, Job),
    ) -> Result<Job, Failure> {
        let key = match self.check_may_read_values(context, &row) {
            Ok(()) => self.replica.session_key(context, &row.session_id).await,
            Err(failure) => Err(failure),
        };
        self.add_values_with_key(key, request, (row, job)).await
    }

    /// Adds the arguments and the result to a job in a listing or a watch. `subject` is the session's subject, or
    /// empty.
    pub(crate) async fn add_arguments_and_result(
        &self,
        context: &RequestContext,
        subject: &str,
        (row, job): (Arc<JobRow>, Job),
    ) -> Result<Job, Failure> {
        let subject = Some(subject).filter(|subject| !subject.is_empty());
        let permission_check = self.check_may_read_values(context, &row);
        let key = self.key_if_visible(permission_check, subject).await;
        let request = GetJobRequest {
            with_submit: true,
            ..GetJobRequest::default()
        };
        self.add_values_with_key(key, &request, (row, job)).await
    }

    /// The key of a job's session, for reading its journal. An erased subject must not fail a change of many jobs.
    pub(super) async fn key_unless_erased(
        &self,
        context: &RequestContext,
        job: &JobRow,
    ) -> Result<Option<Arc<Key>>, Failure> {
        match self.replica.session_key(context, &job.session_id).await {
            Err(Failure::Rejected(_)) => Ok(None),
            key => key,
        }
    }

    /// Returns the subject's key, if there is a subject. `visible` is the result of the permission check, and its error
    /// is passed on.
    pub(super) async fn key_if_visible(
        &self,
        permission_check: Result<(), Failure>,
        subject: Option<&str>,
    ) -> Result<Option<Arc<Key>>, Failure> {
        permission_check?;
        match subject {
            Some(subject) => self.replica.key_of_subject(subject).await.map(Some),
            None => Ok(None),
        }
    }

    /// Like [`Self::add_values`], but takes the session's key, or the reason why the caller may not read values. If the
    /// requested details need events that are unavailable, the job is returned without them and with `refusal` set.
    pub(super) async fn add_values_with_key(
        &self,
        key: Result<Option<Arc<Key>>, Failure>,
        request: &GetJobRequest,
        (row, mut job): (Arc<JobRow>, Job),
    ) -> Result<Job, Failure> {
        let decoder = match key {
            Ok(key) => {
                name_awaited_variable(&row, &mut job);
                Some(ValueDecoder { key })
            }
            Err(Failure::Rejected(rejection)) => {
                job.refusal_kind = rejection.kind.name().to_owned();
                job.refusal = rejection.message;
                None
            }
            Err(failure) => return Err(failure),
        };
        let ending = row.ending.as_ref().filter(|_| row.attempt_id().is_none());
        // Only return a lost attempt's output if the request asks for the history, so that waiting clients don't
        // mistake it for a result.
        let ending = ending.filter(|it| request.with_history || !ended_as(it, LoggedOutcome::Lost));
        let result_position = ending.map_or(0, |ending| ending.call_position);
        let (with_submit, with_history) = (request.with_submit, request.with_history);
        if !with_submit && !with_history {
            let Some(decoder) = decoder.as_ref().filter(|_| result_position > 0) else {
                return Ok(job);
            };
            let cached =
                cached_event_at(&self.replica.state, result_position).map(|event| event.payload);
            if let Some(Payload::CallEnded(ended)) = cached {
                job.result = decoder.response(&ended)?;
                return Ok(job);
            }
        }
        let with_steps = request.with_steps;
        let allows_partial = (with_submit || with_history) && request.wait_ms == 0;
        // `part` names what is currently being loaded, for the message in `refusal`.
        let load_details = move |state: &StateStore, job: &mut Job, part: &mut &'static str| {
            if let Some(decoder) = decoder.as_ref().filter(|_| result_position > 0) {
                job.result = decoder.response(&call_ended_at(state, result_position)?)?;
            }
            *part = "arguments";
            if with_submit {
                job.submit = Some(load_submit(state, &row, decoder.as_ref())?);
            }
            *part = "earlier attempts";
            if with_history {
                add_history(state, &row, decoder.as_ref(), &mut job.history)?;
            }
            *part = "steps";
            if let Some(decoder) = decoder.as_ref().filter(|_| with_history && with_steps) {
                add_steps(state, &row, decoder.key.as_deref(), job)?;
            }
            Ok::<_, Failure>(())
        };
        let read = move |state: &StateStore| {
            let mut part = "result and arguments";
            match load_details(state, &mut job, &mut part) {
                Err(Failure::Storage(error)) if allows_partial && is_unavailable(&error) => {
                    if job.refusal.is_empty() {
                        job.refusal = format!("its {part} are unavailable: {error}");
                        job.refusal_kind = match job.submit {
                            Some(_) => "history".into(),
                            None => RejectionKind::Refused.name().into(),
                        };
                    }
                }
                result => result?,
            }
            Ok(job)
        };
        self.replica.read_blocking(read).await
    }

    /// Reads a job's arguments from its submit event.
    pub(crate) async fn load_arguments(&self, row: &JobRow) -> Result<Submit, Failure> {
        let position = row.submitted;
        let read = move |state: &StateStore| Ok(submit_event_at(state, position)?);
        let submitted = self.replica.read_blocking(read).await?;
        let request = self.job_request(&row.session_id, &row.name, &submitted);
        Ok(super::call_to_submit(request.await?, &*row.name))
    }

    /// Builds the tool call that runs a job. Fails with a rejection if the session's subject was erased.
    pub(crate) async fn job_request(
        &self,
        session_id: &str,
        name: &str,
        submitted: &stored::JobSubmitted,
    ) -> Result<ExecuteToolRequest, Failure> {
        let context = self.replica.context_without_admission(Default::default());
        let key = self.replica.session_key(&context, session_id).await?;
        let mut request = ValueDecoder { key }.arguments(session_id, name, submitted)?;
        request.tool_name.clone_from(&submitted.tool);
        let metadata = submitted.metadata.clone().into_iter();
        request
            .metadata
            .extend(metadata.filter(|(key, _)| !is_mark(key)));
        if !submitted.without_session {
            session_id.clone_into(&mut request.session_id);
        }
        Ok(request)
    }
}

/// Decrypts and decodes a job's values. Only construct one after checking that the caller may see them.
struct ValueDecoder {
    /// The session's key, if it is sealed.
    key: Option<Arc<Key>>,
}

impl ValueDecoder {
    fn arguments(
        &self,
        session_id: &str,
        name: &str,
        submitted: &stored::JobSubmitted,
    ) -> Result<ExecuteToolRequest, Failure> {
        let aad = arguments_aad(session_id, name);
        let bytes = decrypt_bytes(self.key.as_deref(), &aad, &submitted.arguments)?;
        Ok(ExecuteToolRequest::decode(&*bytes)?)
    }

    /// Returns `None` if the attempt ended without a response.
    fn response(&self, ended: &stored::CallEnded) -> Result<Option<ExecuteToolResponse>, Failure> {
        if ended.result.is_empty() {
            return Ok(None);
        }
        let bytes = decrypt_bytes(self.key.as_deref(), &ended.call_id, &ended.result)?;
        Ok(Some(ExecuteToolResponse::decode(&*bytes)?))
    }
}

fn call_ended_at(state: &StateStore, position: u64) -> io::Result<stored::CallEnded> {
    match event_at(state, position)?.payload {
        Payload::CallEnded(ended) => Ok(ended),
        _ => Err(invalid_data(format!("event {position} ends no call"))),
    }
}

/// Reconstructs a job's submit: its options, plus its arguments if the caller may see them.
fn load_submit(
    state: &StateStore,
    row: &JobRow,
    decoder: Option<&ValueDecoder>,
) -> Result<Submit, Failure> {
    let submitted = submit_event_at(state, row.submitted)?;
    let arguments =
        decoder.map(|decoder| decoder.arguments(&row.session_id, &row.name, &submitted));
    let arguments = arguments.transpose()?.unwrap_or_default();
    let has_start_time = row.cron.is_empty() && submitted.due_ms != row.submitted_ms;
    Ok(Submit {
        name: submitted.name,
        tool: submitted.tool,
        parameters: arguments.parameters,
        binary_parameters: arguments.binary_parameters,
        parameters_if_declared: arguments.parameters_if_declared,
        metadata: arguments.metadata,
        pool: submitted.pool,
        replace: false,
        delay_ms: 0,
        start_at_ms: if has_start_time { submitted.due_ms } else { 0 },
        cron: submitted.cron,
        when_ended: submitted.when_ended,
        idempotent: row.options.idempotent,
        retries: row.options.retries,
        retry_delay_ms: row.options.retry_delay_ms,
        timeout_ms: row.options.timeout_ms,
    })
}

/// Adds the most recent attempts, oldest first. Attempts whose tool is known not to have started are omitted.
fn add_history(
    state: &StateStore,
    row: &JobRow,
    decoder: Option<&ValueDecoder>,
    attempts: &mut Vec<JobAttempt>,
) -> Result<(), Failure> {
    let mut bytes = 0;
    // Events are read backwards, so an attempt's end comes before its start.
    let (mut attempt, mut call_position) = (Some(JobAttempt::default()), 0);
    let mut events = job_events(state, row.last_event, row.submitted).take(EVENTS_MAX);
    while attempts.len() < ATTEMPTS_MAX
        && bytes <= RESULTS_BYTES_MAX
        && let Some(event) = events.next().transpose()?
    {
        let ended_as = EndedAs::of_event(&event.payload).map_or("", EndedAs::name);
        let ended_attempt = |outcome, reason| JobAttempt {
            ended_as: ended_as.to_owned(),
            ended_ms: event.time_ms,
            outcome,
            reason,
            ..JobAttempt::default()
        };
        let started = match event.payload {
            Payload::JobStarted(started) => started,
            Payload::JobEnded(end) => {
                (attempt, call_position) = (
                    Some(ended_attempt(end.call_outcome, end.reason)),
                    end.call_position,
                );
                continue;
            }
            Payload::JobPostponed(end) => {
                let has_begun = end.why != Postponement::Returned.name();
                attempt = has_begun.then(|| ended_attempt(end.call_outcome, end.reason));
                call_position = end.call_position;
                continue;
            }
            _ => continue,
        };
        let Some(mut attempt) = attempt.take() else {
            continue;
        };
        if call_position > 0 {
            let call = call_ended_at(state, call_position)?;
            bytes += call.result.len();
            if let Some(decoder) = decoder.filter(|_| !call.error_type.is_empty()) {
                let message = decoder.response(&call)?.unwrap_or_default().error_message;
                attempt.error_message = truncate_message(message);
            }
            (attempt.worker, attempt.error_type) = (call.worker, call.error_type);
            (attempt.code, attempt.tool_version) = (call.code, call.tool_version);
        }
        let attempt = JobAttempt {
            number: started.attempt,
            call_id: started.call_id,
            node: started.node,
            pool: started.pool,
            started_ms: event.time_ms,
            ..attempt
        };
        attempts.insert(0, attempt);
    }
    Ok(())
}

fn truncate_message(message: String) -> String {
    match message.floor_char_boundary(MESSAGE_BYTES_MAX) {
        end if end < message.len() => format!("{}…", &message[..end]),
        _ => message,
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_cron_job_says_that_its_last_run_has_failed() {
        let reason = |cron: &str, attempts, outcome: &str, reason: &str| {
            let row = JobRow {
                cron: cron.into(),
                attempts,
                ending: Some(JobEnding {
                    call_outcome: outcome.into(),
                    reason: reason.into(),
                    ..JobEnding::default()
                }),
                ..JobRow::default()
            };
            describe_wait(&row, &JobWait::Time(1))
        };
        assert_eq!(
            reason("* * * * *", 0, "deadline", "too slow; hint: hurry"),
            "its last run has failed: too slow; waits for its time; hint: hurry"
        );
        assert_eq!(
            reason("* * * * *", 0, "lost", ""),
            "its last run has failed: lost; waits for its time"
        );
        for (cron, attempts, outcome) in [
            ("* * * * *", 0, "ok"),
            ("* * * * *", 1, "lost"),
            ("", 0, "lost"),
        ] {
            assert_eq!(reason(cron, attempts, outcome, "why"), "waits for its time");
        }
    }
}
