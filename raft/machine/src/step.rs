//! Decides one command and applies its events.

use crate::commands::{Context, DecideError, check_fence, check_length, check_wakes};
use crate::evolve::{ended_session, evolve, may_end_short_epoch};
use crate::row::outliving_request;
use crate::rows::RowsExt;
use crate::version::Version;
use crate::{
    Answer, Body, Cause, Command, Event, ID_BYTES_MAX, Kept, Origin, Outcome, Payload, Rejection,
    Rows, RowsError, RowsMut, SessionRow, Stamp, WorkerLabel, incomplete,
};

/// Position of a command in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPoint {
    /// Index of the log entry.
    pub index: u64,
    /// Term of the log entry.
    pub term: u64,
}

/// The result of one command.
#[derive(Clone, Debug, PartialEq)]
pub struct StepResult {
    /// The answer or rejection for the caller.
    pub outcome: Outcome,
    /// The events, in order; empty if nothing changed.
    pub events: Vec<Event>,
    /// Whether the outcome is the stored answer to an earlier request with the same id.
    pub is_stored: bool,
}

impl StepResult {
    fn rejected(rejection: Rejection) -> Self {
        Self {
            outcome: Err(rejection),
            events: Vec::new(),
            is_stored: false,
        }
    }

    /// The events, and the outcome for the node that has proposed the command in this version of the state machine.
    pub fn into_parts(self, version: u32) -> (Vec<Event>, Outcome) {
        let outcome = match self.is_stored && Version(version).has_personal_request_ids() {
            true => self.outcome.map(|answer| Answer::Repeated(answer.into())),
            false => self.outcome,
        };
        (self.events, outcome)
    }
}

/// Decide a command and apply its events to the rows. A repeated request changes nothing and gets the first answer. If
/// the rows cannot be read, an error is returned and the node must stop.
pub fn step(
    rows: &mut dyn RowsMut,
    point: LogPoint,
    stamp: Stamp<'_>,
    command: &Command,
) -> Result<StepResult, RowsError> {
    let mut result = step_in_session(rows, point, stamp, command)?;
    if let Body::CancelWithChildren(body) = &command.body
        && result.outcome.is_ok()
        && !result.is_stored
    {
        // The request id belongs to the cancel, whose caller may be one of the cancelled attempts.
        let origin = Origin {
            principal: command.origin.principal.clone(),
            node: command.origin.node,
            ..Origin::default()
        };
        for stop in body.stops(rows)? {
            let (origin, body) = (origin.clone(), Body::StopJobs(stop));
            let stopped = step_in_session(rows, point, stamp, &Command { origin, body })?;
            result.events.extend(stopped.events);
        }
    }
    Ok(result)
}

fn step_in_session(
    rows: &mut dyn RowsMut,
    point: LogPoint,
    stamp: Stamp<'_>,
    command: &Command,
) -> Result<StepResult, RowsError> {
    let head = rows.head()?;
    let time_ms = stamp.time_ms.max(head.time_ms);
    let context = Context {
        time_ms,
        position: head.position + 1,
        term: point.term,
        version: Version(stamp.version),
        limits: stamp.limits,
        origin: &command.origin,
    };
    if let Err(rejection) = check_origin(command) {
        return Ok(StepResult::rejected(rejection));
    }
    let session_id = command.body.session_id();
    let session = rows.session(session_id)?;
    let stored_answer = match &command.body {
        // It changes how long the answer is stored, and changes nothing if it is repeated.
        Body::HoldCallKey(_) => None,
        _ => find_answer(rows, head.answers, session.as_deref(), context, command)?,
    };
    let revision_before = match &session {
        Some(session) => session.revision,
        None if session_id.is_empty() => head.revision,
        None => 0,
    };
    let admitted = match &session {
        Some(session)
            if context.version.protects_imports() && rows.is_alive(&**session, time_ms)? =>
        {
            check_import(incomplete::import_id(session), command)
        }
        _ => Ok(()),
    };
    let session_answers = session.as_ref().map(|session| session.answers);
    // Without this reference, `evolve` can change the session in place.
    drop(session);
    if let Some(answer) = stored_answer {
        return Ok(StepResult {
            outcome: Ok(answer),
            events: Vec::new(),
            is_stored: true,
        });
    }
    if command.origin.is_repeat && session_ended_recently(rows, head.answers, command)? {
        return Ok(StepResult::rejected(Rejection::lost(session_id)));
    }
    if let Err(rejection) = admitted {
        return Ok(StepResult::rejected(rejection));
    }
    let decided = check_fence(rows, context, &command.body)
        .and_then(|()| command.body.decide(rows, context))
        .and_then(|decision| check_wakes(rows, session_id, decision));
    let decision = match decided {
        Ok(decision) => decision,
        Err(DecideError::Rejected(rejection)) => {
            return Ok(StepResult::rejected(rejection));
        }
        Err(DecideError::Rows(error)) => return Err(error),
    };

    let time_ms = match &command.body {
        Body::EndOutage(end) => time_ms.max(end.time_ms),
        _ => time_ms,
    };
    let last = decision.events.len().saturating_sub(1);
    let label = WorkerLabel::parse(&command.origin.worker);
    let mut revision = revision_before;
    let mut events = Vec::with_capacity(decision.events.len());
    for (number, payload) in decision.events.into_iter().enumerate() {
        if matches!(payload, Payload::SessionCreated(_)) {
            revision = 0;
        }
        revision += 1;
        let mut event = Event {
            position: context.position + number as u64,
            session_id: session_id.to_owned(),
            revision,
            raft_index: point.index,
            raft_term: point.term,
            time_ms,
            principal: command.origin.principal.clone(),
            cause: Cause {
                request_id: command.origin.request_id.clone(),
                call_id: command.origin.call_id.clone(),
                tool: command.origin.tool.clone(),
                worker: label.worker.to_owned(),
                node: command.origin.node,
                code: label.code.to_owned(),
                tool_version: label.tool_version.to_owned(),
                keeps_answers: false,
            },
            answer: (number == last && !command.origin.request_id.is_empty())
                .then(|| decision.answer.without_messages()),
            payload,
        };
        event.cause.keeps_answers = context.version.keeps_answers_for_a_day()
            && may_end_short_epoch(&event, head.answers, session_answers);
        evolve(rows, &event)?;
        events.push(event);
    }
    Ok(StepResult {
        outcome: Ok(decision.answer),
        events,
        is_stored: false,
    })
}

/// Apply a stored event to the rows, as [`step`] did when it made the event.
pub fn replay(rows: &mut dyn RowsMut, event: &Event) -> Result<(), RowsError> {
    evolve(rows, event)
}

fn check_origin(command: &Command) -> Result<(), Rejection> {
    let origin = &command.origin;
    check_length("the request id", &origin.request_id, ID_BYTES_MAX)?;
    check_length("the principal", &origin.principal.name, ID_BYTES_MAX)?;
    check_length("the optimization id", &origin.optimization_id, ID_BYTES_MAX)
}

/// Whether a session with this id has ended since the first attempt may have taken effect. The answer was deleted with
/// it.
fn session_ended_recently(
    rows: &dyn Rows,
    cluster_answers: Kept,
    command: &Command,
) -> Result<bool, RowsError> {
    let session_id = command.body.session_id();
    if command.origin.request_id.is_empty()
        || session_id.is_empty()
        || command.body.answer_outlives_session()
    {
        return Ok(false);
    }
    let ended = rows.kept_answer("", cluster_answers, &ended_session(session_id))?;
    Ok(ended.is_some())
}

fn find_answer(
    rows: &dyn Rows,
    cluster_answers: Kept,
    session: Option<&SessionRow>,
    context: Context<'_>,
    command: &Command,
) -> Result<Option<Answer>, RowsError> {
    let request_id = &command.origin.request_id;
    if request_id.is_empty() {
        return Ok(None);
    }
    let session_id = command.body.session_id();
    let outlives = command.body.answer_outlives_session();
    let answers = match session {
        _ if outlives => cluster_answers,
        Some(session) if rows.is_alive(session, context.time_ms)? => session.answers,
        _ => return Ok(None),
    };
    let find = |id: &str| match outlives {
        true => rows.kept_answer("", answers, &outliving_request(session_id, id)),
        false => rows.kept_answer(session_id, answers, id),
    };
    match find(request_id)? {
        // The request may have run with its personal id, because of an answer that has been deleted since.
        None if context.version.has_personal_request_ids() && answers.epoch >= 2 => {
            find(&command.origin.personal_request_id())
        }
        answer => Ok(answer),
    }
}

/// Check that a command may change an existing session, which has this [`incomplete::import_id`].
fn check_import(import_id: Option<u64>, command: &Command) -> Result<(), Rejection> {
    let sender = command
        .origin
        .optimization_id
        .strip_prefix(incomplete::LOCK_PREFIX);
    let sender = sender.and_then(|id| id.parse::<u64>().ok());
    let ends_it = matches!(
        command.body,
        Body::DeleteSession(_)
            | Body::ExpireSession(_)
            | Body::ImportSession(_)
            | Body::StopJobs(_)
    );
    match sender {
        _ if sender == import_id => Ok(()),
        Some(_) => Err(incomplete::replaced(command.body.session_id())),
        None if ends_it => Ok(()),
        None => Err(incomplete::refusal(command.body.session_id())),
    }
}
