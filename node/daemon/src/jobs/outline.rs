//! The outline of a journal: its entries without their values. It tells where a retry cuts, and what would happen again.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use serde::Deserialize;
use serde_json::Value;
use snakepit_keys::Key;
use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{
    EntryPhase, JobRow, JobRows as _, JobState, Payload, Rejection, RejectionKind,
};
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_proto::session::{Job, JobStep, StepResult};
use snakepit_storage::{StateStore, StateView};

use super::operations::{outlasts_cut, take_entry};
use crate::failure::Failure;
use crate::replica::events::{event_at, find_last_event};

/// Maximum number of a session's events to search for the journal of a job that has succeeded.
pub(super) const SEARCHED_EVENTS_MAX: usize = 100_000;
/// The session operations that have effects. A submit repeats only if its arguments have changed, or if it replaces a job.
const WRITES: [&str; 8] = [
    "set", "add", "delete", "extend", "pop_last", "submit", "commit", "transact",
];

/// Empty for a job without a journal.
#[derive(Default)]
pub(super) struct Outline {
    /// The entries that a cut can still drop.
    entries: Vec<JobEntryRecorded>,
    /// The outcome of each operation that has one, by the number of its first entry.
    outcomes: BTreeMap<u32, String>,
    /// The position of the journal's first entry.
    first_position: Option<u64>,
    /// By the number of the entry.
    states: BTreeMap<u32, WorkerState>,
    /// The ids of the jobs that each operation has submitted, by its key. An equal submit after a cut has the same key.
    children: BTreeMap<String, Vec<String>>,
    /// The ids of the jobs that each operation awaits or reads, by the number of its first entry.
    observed: BTreeMap<u32, Vec<String>>,
}

/// What the node needs from the line of JSON in an entry's `state`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct WorkerState {
    key: String,
    is_cancelled: bool,
}

impl Outline {
    pub(super) fn read(
        state: &StateStore,
        positions: &[u64],
        key: Option<&Key>,
    ) -> Result<Self, Failure> {
        let mut outline = Self {
            first_position: positions.first().copied(),
            ..Self::default()
        };
        for position in positions {
            let mut event = event_at(state, *position)?;
            let mut entry = take_entry(&mut event, key)?;
            outline.add_details(&entry, &event.session_id);
            if reports_failure(&entry) {
                entry.outcome = "raised".into();
            }
            outline.add(JobEntryRecorded {
                arguments: Vec::new(),
                result: Vec::new(),
                state: Vec::new(),
                ..entry
            });
        }
        Ok(outline)
    }

    /// Keeps what only the entry's values tell.
    fn add_details(&mut self, entry: &JobEntryRecorded, session_id: &str) {
        let line = entry.state.split(|byte| *byte == b'\n').next();
        let state: WorkerState =
            serde_json::from_slice(line.unwrap_or_default()).unwrap_or_default();
        let id = |name: &String| format!("{name}@{session_id}");
        let mut children: Vec<_> = entry.children.keys().map(id).collect();
        let awaited = entry.wait.iter().flat_map(|wait| wait.jobs.keys());
        let mut observed: Vec<_> = awaited.map(id).collect();
        observed.extend(named_jobs(entry, session_id).unwrap_or_default());
        let remote = in_other_sessions(entry).unwrap_or_default();
        match entry.kind.as_str() {
            "relay" => children.extend(remote),
            _ => observed.extend(remote),
        }
        if !children.is_empty() {
            self.children.insert(state.key.clone(), children);
        }
        if !observed.is_empty() {
            self.observed.insert(first_number(entry), observed);
        }
        self.states.insert(entry.number, state);
    }

    fn add(&mut self, entry: JobEntryRecorded) {
        match EntryPhase::from_name(&entry.phase) {
            Some(EntryPhase::Reopen) => self.drop_from(entry.number - 1),
            Some(EntryPhase::Cut) if entry.start > 0 => self.drop_from(entry.start),
            Some(EntryPhase::Cut | EntryPhase::Restart) => {}
            _ => {
                if !entry.outcome.is_empty() {
                    self.outcomes
                        .insert(first_number(&entry), entry.outcome.clone());
                }
                self.entries.push(entry);
            }
        }
    }

    fn drop_from(&mut self, number: u32) {
        while let Some(entry) = self.entries.pop_if(|entry| entry.number >= number) {
            if !outlasts_cut(&entry) {
                self.outcomes.remove(&first_number(&entry));
            }
        }
    }

    /// The number of the entry that `--from` names.
    pub(super) fn find(&self, job: &JobRow, from_step: &str) -> Result<u32, Rejection> {
        for entry in self.entries.iter().rev() {
            if from_step.parse() == Ok(entry.number) {
                return Ok(entry.number);
            }
            if entry.kind == "step" && entry.start == 0 && entry.operation == from_step {
                return Ok(self.rerun_point(entry));
            }
        }
        let hint = match self.entries.is_empty() {
            true => "only a workflow that has recorded something can be rerun from a step",
            false => {
                "`snakepit job show` lists its steps; those that a cut has dropped don't count"
            }
        };
        let message = format!(
            "job {} has no step or entry {from_step}; hint: {hint}",
            job.id()
        );
        Err(Rejection::new(RejectionKind::NotFound, message))
    }

    /// Where to cut, given a step's latest start. If the step has failed since, operations that succeeded beside it must not
    /// repeat, so the cut moves to that failure.
    fn rerun_point(&self, start: &JobEntryRecorded) -> u32 {
        let later = || self.entries_from(start.number);
        let Some(failure) =
            later().find(|end| end.operation == start.operation && is_step_failure(end))
        else {
            return start.number;
        };
        let beside = start.number..failure.number;
        let has_sibling =
            later().any(|end| end.outcome == "ok" && beside.contains(&first_number(end)));
        if has_sibling || failure.outcome == "unstorable" {
            failure.number
        } else {
            start.number
        }
    }

    /// The earliest failure or expired timeout after which operations only ended. The worker cuts there at a plain retry.
    pub(super) fn final_failure(&self) -> Option<u32> {
        let ends = self
            .entries
            .iter()
            .rev()
            .take_while(|entry| entry.start > 0);
        let mut earliest = None;
        let mut has_cancelled_work = false;
        for end in ends {
            if self
                .states
                .get(&end.number)
                .is_some_and(|state| state.is_cancelled)
            {
                has_cancelled_work |= ["step", "relay", "jobs"].contains(&&*end.kind);
            } else if is_failure(end) || (end.kind == "timer" && has_cancelled_work) {
                earliest = Some(end.number);
            }
        }
        earliest
    }

    /// Whether a cut at this entry drops a stop.
    pub(super) fn drops_stop(&self, cut: u32) -> bool {
        self.entries_from(cut)
            .any(|entry| entry.phase == EntryPhase::Stop.name())
    }

    /// The effects that happen again after a cut at this entry. Unfinished steps always do.
    pub(super) fn repeats(&self, cut: Option<u32>) -> Vec<JobStep> {
        let cut = cut.unwrap_or(u32::MAX);
        let reopened = self.entries_from(cut).filter(|entry| !outlasts_cut(entry));
        let reopened: BTreeSet<_> = reopened.map(first_number).collect();
        let repeats = |entry: &&JobEntryRecorded| {
            let is_reopened = reopened.contains(&entry.number);
            match entry.kind.as_str() {
                "step" | "relay" => is_reopened || !self.outcomes.contains_key(&entry.number),
                "ask" => is_reopened,
                "session" => is_reopened && WRITES.contains(&&*entry.operation),
                _ => false,
            }
        };
        let describe = |entry: &JobEntryRecorded| JobStep {
            number: entry.number,
            kind: entry.kind.clone(),
            name: entry.operation.clone(),
            outcome: self
                .outcomes
                .get(&entry.number)
                .cloned()
                .unwrap_or_default(),
            ..JobStep::default()
        };
        let operations = self.entries.iter().filter(|entry| entry.start == 0);
        operations.filter(repeats).map(describe).collect()
    }

    /// The outcome of the operation that begins with this entry; empty if it has none.
    pub(super) fn outcome(&self, number: u32) -> &str {
        self.outcomes.get(&number).map_or("", String::as_str)
    }

    /// The jobs that an entry's operation has submitted.
    pub(super) fn children(&self, entry: &JobEntryRecorded) -> &[String] {
        let state = self.states.get(&entry.number);
        let ids = state.and_then(|state| self.children.get(&state.key));
        ids.map_or(&[], Vec::as_slice)
    }

    /// The jobs that the operation with this first entry awaits or reads.
    pub(super) fn observed(&self, number: u32) -> &[String] {
        self.observed.get(&number).map_or(&[], Vec::as_slice)
    }

    /// Dropped operations count too.
    pub(super) fn has_ever_submitted(&self, id: &str) -> bool {
        self.children.values().flatten().any(|child| child == id)
    }

    pub(super) fn begins_after(&self, position: u64) -> bool {
        self.first_position.is_none_or(|first| first > position)
    }

    /// The first entry of each operation.
    pub(super) fn operations_from(
        &self,
        number: u32,
    ) -> impl DoubleEndedIterator<Item = &JobEntryRecorded> {
        self.entries_from(number).filter(|entry| entry.start == 0)
    }

    pub(super) fn entries_from(
        &self,
        number: u32,
    ) -> impl DoubleEndedIterator<Item = &JobEntryRecorded> {
        self.entries
            .iter()
            .filter(move |entry| entry.number >= number)
    }
}

/// Whether a step, a called tool or an awaited job has failed.
pub(super) fn is_failure(end: &JobEntryRecorded) -> bool {
    is_step_failure(end) || (end.kind == "jobs" && ["raised", "timeout"].contains(&&*end.outcome))
}

fn is_step_failure(entry: &JobEntryRecorded) -> bool {
    ["step", "relay"].contains(&&*entry.kind) && !["", "ok", "cancelled"].contains(&&*entry.outcome)
}

/// Whether an operation has ended with the response of a failed call or job. In `state`, that follows a line of JSON.
fn reports_failure(end: &JobEntryRecorded) -> bool {
    let response = end
        .state
        .splitn(2, |byte| *byte == b'\n')
        .nth(1)
        .unwrap_or_default();
    if end.outcome != "ok" || response.is_empty() {
        return false;
    }
    match (end.kind.as_str(), end.operation.as_str()) {
        ("step", "call") => ExecuteToolResponse::decode(response).is_ok_and(|call| !call.success),
        ("step" | "jobs", "result") => {
            Job::decode(response).is_ok_and(|job| job.state != JobState::Succeeded.name())
        }
        _ => false,
    }
}

fn arguments(entry: &JobEntryRecorded) -> Option<BTreeMap<String, Value>> {
    let json = StepResult::decode(&*entry.arguments).ok()?.value?.value;
    serde_json::from_slice(&json).ok()
}

/// The jobs of other sessions that an entry submits or polls. Only its arguments name them.
pub(super) fn in_other_sessions(entry: &JobEntryRecorded) -> Option<Vec<String>> {
    let is_poll = entry.kind == "step" && entry.operation == "result";
    if !is_poll && entry.kind != "relay" {
        return None;
    }
    let mut arguments = arguments(entry)?;
    if is_poll {
        return Some(vec![arguments.get("job")?.as_str()?.to_owned()]);
    }
    let session = arguments.remove("session")?;
    let session = session.as_str()?;
    Some(
        arguments
            .keys()
            .map(|name| format!("{name}@{session}"))
            .collect(),
    )
}

/// The jobs whose status an entry reads, or that it ends.
fn named_jobs(entry: &JobEntryRecorded, session_id: &str) -> Option<Vec<String>> {
    let field = match (entry.kind.as_str(), entry.operation.as_str()) {
        ("session", "status") | ("step", "stop") => "name",
        ("step", "cancel") => "names",
        _ => return None,
    };
    let arguments = arguments(entry)?;
    let session = arguments
        .get("session")
        .and_then(Value::as_str)
        .unwrap_or(session_id);
    let names = match arguments.get(field)? {
        Value::Array(names) => names.as_slice(),
        name => std::slice::from_ref(name),
    };
    Some(
        names
            .iter()
            .filter_map(Value::as_str)
            .map(|name| format!("{name}@{session}"))
            .collect(),
    )
}

pub(super) fn first_number(entry: &JobEntryRecorded) -> u32 {
    match entry.start {
        0 => entry.number,
        start => start,
    }
}

/// An entry as the log has it, so with encrypted values in a sealed session.
pub(super) fn entry_at(state: &StateStore, position: u64) -> Result<JobEntryRecorded, Failure> {
    take_entry(&mut event_at(state, position)?, None)
}

/// The positions of a job's entries, in order. Once it has succeeded, only the log has them.
pub(super) fn journal_positions(
    state: &StateStore,
    rows: &StateView<'_>,
    job: &JobRow,
) -> Result<Vec<u64>, Failure> {
    if job.state() != JobState::Succeeded || !job.cron.is_empty() {
        return Ok(rows.journal(&job.session_id, &job.name)?);
    }
    let mut positions = Vec::new();
    let mut next = last_entry_in_log(state, job)?;
    while let Some(position) = next {
        let entry = entry_at(state, position)?;
        if entry.phase != EntryPhase::Retry.name() {
            positions.push(position);
        }
        next = (entry.number != 1 && entry.previous > 0).then_some(entry.previous);
    }
    positions.reverse();
    Ok(positions)
}

/// The position of the latest entry of an ended job, or of the jobs that it repeats.
pub(super) fn last_entry_in_log(state: &StateStore, job: &JobRow) -> Result<Option<u64>, Failure> {
    let mut searched = 0;
    let mut found = None;
    find_last_event(state, &job.session_id, job.last_event, |event| {
        searched += 1;
        match &event.payload {
            Payload::JobEntryRecorded(entry) if entry.name == job.name => {
                found = Some(event.position)
            }
            Payload::JobSubmitted(first) if first.name == job.name && first.retried == 0 => {
                return true;
            }
            _ => {}
        }
        found.is_some() || searched == SEARCHED_EVENTS_MAX
    })?;
    Ok(found)
}
