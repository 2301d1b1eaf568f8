//! Describes a journal for people: one line per operation, from its start to its end.

use std::collections::BTreeMap;

use prost::Message as _;
use snakepit_keys::Key;
use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{EntryPhase, Event, JOB_STEPS_MAX};
use snakepit_proto::session::{Job, JobStep, StepBackoff, StepResult};
use snakepit_storage::StateStore;

use super::entry::{Entry, Kind, Outcome, take_entry};
use crate::failure::Failure;
use crate::jobs::preview::preview_result;
use crate::replica::events::event_at;

/// How much of the journal one request may read, in bytes. An entry counts as at least `ENTRY_BYTES_MIN`.
const READ_BYTES_MAX: usize = 64 << 20;
const ENTRY_BYTES_MIN: usize = 4 << 10;
/// How many of an operation's children are named.
const CHILDREN_MAX: usize = 5;
/// How many of a step's backoffs are listed.
const BACKOFFS_MAX: usize = 20;

/// Adds the latest operations of the journal whose last entry is at `position`, in the order in which they began. The caller
/// must have checked that its client may see the job's values.
pub(super) fn add_operations(
    state: &StateStore,
    mut position: u64,
    key: Option<&Key>,
    job: &mut Job,
) -> Result<(), Failure> {
    // Entries are read backwards, so an operation's latest entry comes first.
    let mut operations = BTreeMap::<u32, JobStep>::new();
    let mut bytes = 0;
    let mut is_reopened = false;
    // The cuts so far have dropped the entries from this number on.
    let mut first_dropped = u32::MAX;
    while position > 0 {
        if bytes > READ_BYTES_MAX || operations.len() == JOB_STEPS_MAX {
            job.refusal =
                "the earlier entries of its journal, which `snakepit log replay` lists".into();
            job.refusal_kind = "history".into();
            break;
        }
        let mut event = event_at(state, position)?;
        let entry = take_entry(&mut event, key)?;
        bytes += entry.encoded_len().max(ENTRY_BYTES_MIN);
        position = entry.previous;
        let decoded = Entry::decode(&entry, &event.session_id);
        let phase = match decoded.phase {
            Some(EntryPhase::Reopen) => {
                is_reopened = true;
                continue;
            }
            Some(EntryPhase::Cut) => {
                first_dropped = first_dropped.min(decoded.first_dropped().unwrap_or(u32::MAX));
                operations.insert(entry.number, describe_cut(&event, &entry));
                continue;
            }
            Some(EntryPhase::End) if std::mem::take(&mut is_reopened) => Some(EntryPhase::Retry),
            phase => phase,
        };
        let number = decoded.first_number();
        // An end counts as a try if its operation has gone on since, or will after a cut.
        let has_gone_on = operations.contains_key(&number)
            || (number < first_dropped && first_dropped <= entry.number);
        let phase = match phase {
            Some(EntryPhase::End) if has_gone_on && !decoded.outlasts_cut() => {
                Some(EntryPhase::Retry)
            }
            phase => phase,
        };
        let operation = operations
            .entry(number)
            .or_insert_with(|| describe(&event, &entry));
        operation.number = number;
        operation.dropped = number >= first_dropped;
        operation.started_ms = event.time_ms;
        if entry.start == 0 {
            operation.arguments = preview(&entry.arguments);
        }
        match phase {
            Some(EntryPhase::Start) => {}
            Some(EntryPhase::Retry) => operation.retries += 1,
            _ => {
                operation.stored_ms = event.time_ms;
                operation.outcome.clone_from(&entry.outcome);
            }
        }
        let is_backoff = phase == Some(EntryPhase::Retry) && decoded.outcome != Outcome::Pending;
        if is_backoff && operation.backoffs.len() < BACKOFFS_MAX {
            let backoff = StepBackoff {
                from_ms: event.time_ms,
                until_ms: entry.deadline_ms.max(event.time_ms),
            };
            operation.backoffs.insert(0, backoff);
        }
        if entry.event > 0 && matches!(decoded.kind, Kind::Ask | Kind::Signal) {
            // That event may be in an archive which this node can't reach.
            let cause = event_at(state, entry.event);
            operation.by = cause.map(|event| event.principal.name).unwrap_or_default();
        }
        if phase == Some(EntryPhase::Restart) {
            break;
        }
    }
    job.steps = operations.into_values().collect();
    Ok(())
}

fn describe(event: &Event, entry: &JobEntryRecorded) -> JobStep {
    let kind = if entry.kind.is_empty() {
        &entry.phase
    } else {
        &entry.kind
    };
    JobStep {
        name: entry.operation.clone(),
        kind: kind.clone(),
        result: preview(&entry.result),
        result_bytes: entry.result.len() as u64,
        code: event.cause.code.clone(),
        children: entry.children.keys().take(CHILDREN_MAX).cloned().collect(),
        ..JobStep::default()
    }
}

fn describe_cut(event: &Event, cut: &JobEntryRecorded) -> JobStep {
    JobStep {
        number: cut.number,
        name: match cut.start {
            0 => "backoff".into(),
            start => format!("from {start}"),
        },
        started_ms: event.time_ms,
        stored_ms: event.time_ms,
        by: event.principal.name.clone(),
        ..describe(event, cut)
    }
}

pub(super) fn preview(encoded: &[u8]) -> String {
    preview_result(&StepResult::decode(encoded).unwrap_or_default())
}
