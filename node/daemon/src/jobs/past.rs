//! Rebuilds the row that a job had after one of its events, for watches and for the jobs of expired sessions.

use std::io;

use snakepit_machine::{Event, JobEnding, JobOutcome, JobPlace, JobRow, Payload, Postponement};
use snakepit_storage::StateStore;

use crate::failure::invalid_data;
use crate::replica::versions::event_at;

/// The parts of a row that responses show; `None` if the event does not say where its job is. The events of a job do not
/// tell when it has got its turn, so a job that was due counts as ready.
pub(crate) fn job_after(state: &StateStore, event: &Event) -> io::Result<Option<JobRow>> {
    let time_ms = event.time_ms;
    let queued = |wake_ms| match wake_ms > time_ms {
        true => JobPlace::Timer { wake_ms },
        false => JobPlace::Ready,
    };
    macro_rules! ending {
        ($end:expr) => {
            Some(JobEnding {
                call_id: $end.call_id.clone(),
                call_outcome: $end.call_outcome.clone(),
                call_position: $end.call_position,
                reason: $end.reason.clone(),
                time_ms,
            })
        };
    }
    let running = JobPlace::Running {
        call_id: String::new(),
    };
    let (submitted, place, ending) = match &event.payload {
        Payload::JobSubmitted(job) => match job.when_ended.len() as u32 {
            0 => (event.position, queued(job.due_ms), None),
            jobs => (event.position, JobPlace::Awaiting { jobs }, None),
        },
        Payload::JobStarted(start) => (start.submitted, running, None),
        Payload::JobStopRequested(stop) => (stop.submitted, running, None),
        Payload::JobPostponed(end) if end.why == Postponement::Returned.name() => {
            (end.submitted, queued(end.due_ms), None)
        }
        Payload::JobPostponed(end) => (end.submitted, queued(end.due_ms), ending!(end)),
        Payload::JobEnded(end) => {
            let outcome = JobOutcome::from_name(&end.outcome);
            let outcome = outcome.ok_or_else(|| invalid_data("a job has an unknown outcome"))?;
            (end.submitted, JobPlace::Ended(outcome), ending!(end))
        }
        _ => return Ok(None),
    };
    let submit = event_at(state, submitted)?;
    let Payload::JobSubmitted(job) = submit.payload else {
        return Err(invalid_data(format!("event {submitted} submits no job")));
    };
    let mut row = JobRow {
        session_id: submit.session_id,
        name: job.name,
        tool: job.tool,
        pool: job.pool,
        principal: submit.principal,
        user: job.user,
        digest: job.digest,
        options: job.options.unwrap_or_default(),
        cron: job.cron,
        place,
        submitted,
        last_event: event.position,
        submitted_ms: submit.time_ms,
        due_ms: job.due_ms,
        ending,
        ..JobRow::default()
    };
    add_last_attempt(state, &mut row)?;
    Ok(Some(row))
}

/// Read the events of a job backwards, up to the start of its last attempt.
fn add_last_attempt(state: &StateStore, row: &mut JobRow) -> io::Result<()> {
    let (mut position, mut why) = (row.last_event, None);
    while position > row.submitted {
        let event = event_at(state, position)?;
        position = event.payload.previous_of_job().unwrap_or(0);
        match event.payload {
            Payload::JobStopRequested(_) => row.order = JobRow::STOPPED,
            Payload::JobPostponed(postponed) => {
                why = Postponement::from_name(&postponed.why);
                if why == Some(Postponement::Cron) {
                    row.due_ms = postponed.due_ms;
                }
            }
            Payload::JobStarted(started) => {
                row.started_ms = event.time_ms;
                row.attempts = match why {
                    Some(Postponement::Cron) => 0,
                    Some(Postponement::Returned) => started.attempt.saturating_sub(1),
                    _ => started.attempt,
                };
                if let JobPlace::Running { call_id } = &mut row.place {
                    *call_id = started.call_id;
                }
                break;
            }
            _ => {}
        }
    }
    Ok(())
}
