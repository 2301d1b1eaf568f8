//! Lists the steps that a job has stored. Its rows forget them when it succeeds, and no event links to them, so this
//! searches the session's events during each attempt.

use snakepit_keys::Key;
use snakepit_machine::{Event, JOB_STEPS_MAX, JobRow, JobRows as _, JobState, Payload, stored};
use snakepit_proto::session::{Job, JobStep, StepResult};
use snakepit_storage::StateStore;

use super::foreign_values::split_step;
use super::job_events;
use super::operations::add_operations;
use super::outline::last_entry_in_log;
use super::preview::preview_result;
use crate::failure::Failure;
use crate::replica::events::{event_at, find_last_event};
use crate::replica::sealing::{decrypt_bytes, step_aad};

/// How much of the log one request may search, in bytes. An event counts as at least `EVENT_BYTES_MIN`.
const SEARCH_BYTES_MAX: usize = 64 << 20;
const EVENT_BYTES_MIN: usize = 4 << 10;
/// The name under which a worker records that a call has read its idempotency key. That is no step of the user's.
const KEY_RECORD: &str = "read its idempotency key";

/// Adds the latest steps, oldest first. The caller must have checked that its client may see the job's values.
pub(super) fn add_steps(
    state: &StateStore,
    row: &JobRow,
    key: Option<&Key>,
    job: &mut Job,
) -> Result<(), Failure> {
    if let Some(workflow) = state.rows().workflow_of(row)? {
        return add_operations(state, workflow.last_entry, key, job);
    }
    let is_journal_entry = |event: &Event| matches!(&event.payload, Payload::JobEntryRecorded(entry) if entry.submitted == row.submitted);
    let (mut found, mut budget, mut end) = (Vec::new(), SEARCH_BYTES_MAX, u64::MAX);
    for event in job_events(state, row.last_event, row.submitted) {
        let Event {
            position, payload, ..
        } = event?;
        match payload {
            Payload::JobStarted(start) => {
                let last = find_last_event(state, &row.session_id, end, |event| {
                    budget =
                        budget.saturating_sub(event.payload.encoded_len().max(EVENT_BYTES_MIN));
                    if let Payload::JobStepStored(step) = &event.payload
                        && step.submitted == row.submitted
                        && step.step != KEY_RECORD
                    {
                        found.push(describe(event, step, start.attempt, key));
                    }
                    event.position <= position
                        || budget == 0
                        || found.len() > JOB_STEPS_MAX
                        || is_journal_entry(event)
                })?;
                if let Some(entry) = last.filter(is_journal_entry) {
                    return add_operations(state, entry.position, key, job);
                }
            }
            Payload::JobStopRequested(_) => {}
            _ => end = position,
        }
        if budget == 0 || found.len() > JOB_STEPS_MAX {
            found.truncate(JOB_STEPS_MAX);
            job.refusal = "any earlier steps are too far back in the session's log".into();
            job.refusal_kind = "history".into();
            break;
        }
    }
    // A retry can succeed by replaying alone.
    if found.is_empty()
        && row.state() == JobState::Succeeded
        && matches!(event_at(state, row.submitted)?.payload, Payload::JobSubmitted(job) if job.retried > 0)
        && let Some(position) = last_entry_in_log(state, row)?
    {
        return add_operations(state, position, key, job);
    }
    job.steps = found.into_iter().rev().collect::<Result<_, _>>()?;
    Ok(())
}

fn describe(
    event: &Event,
    step: &stored::JobStepStored,
    attempt: u32,
    key: Option<&Key>,
) -> Result<JobStep, Failure> {
    let bytes = decrypt_bytes(
        key,
        &step_aad(&event.session_id, &step.digest),
        &step.result,
    )?;
    let (sources, result) = split_step(&bytes)?;
    let mut shown = JobStep {
        name: step.step.clone(),
        attempt,
        stored_ms: event.time_ms,
        result_bytes: bytes.len() as u64,
        sources,
        position: event.position,
        ..JobStep::default()
    };
    if let Some(result) = result {
        show_result(&mut shown, result);
    }
    Ok(shown)
}

pub(super) fn show_result(step: &mut JobStep, result: StepResult) {
    step.result = preview_result(&result);
    let value = result.value.unwrap_or_default();
    step.result_bytes = (value.value.len() + result.binary_value.len()) as u64;
}
