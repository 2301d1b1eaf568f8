//! The outline of a journal: its entries without their values. It tells where a retry cuts, and what would happen again.

use std::collections::{BTreeMap, BTreeSet};

use snakepit_keys::Key;
use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{
    EntryPhase, JobRow, JobRows as _, JobState, Payload, Rejection, RejectionKind,
};
use snakepit_proto::session::JobStep;
use snakepit_storage::{StateStore, StateView};

use super::entry::{Effect, Entry, Kind, Outcome, take_entry};
use crate::failure::Failure;
use crate::replica::events::{event_at, find_last_event};

/// Maximum number of a session's events to search for the journal of a job that has succeeded.
pub(super) const SEARCHED_EVENTS_MAX: usize = 100_000;

/// Empty for a job without a journal.
#[derive(Default)]
pub(super) struct Outline {
    /// The entries that a cut can still drop, in the order of their numbers.
    entries: Vec<Entry>,
    /// How each operation has ended, if it has, by the number of its first entry.
    ends: BTreeMap<u32, (Outcome, Effect)>,
    /// The position of the journal's first entry.
    first_position: Option<u64>,
    /// The ids of the jobs that each operation has submitted, by its key. An equal submit after a cut has the same key.
    children: BTreeMap<String, Vec<String>>,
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
            let stored = take_entry(&mut event, key)?;
            outline.add(Entry::decode(&stored, &event.session_id));
        }
        Ok(outline)
    }

    fn add(&mut self, mut entry: Entry) {
        if let Some(number) = entry.first_dropped() {
            self.drop_from(number);
        } else if !matches!(entry.phase, Some(EntryPhase::Cut | EntryPhase::Restart)) {
            if entry.outcome != Outcome::Pending {
                let end = (entry.outcome, entry.effect);
                self.ends.insert(entry.first_number(), end);
            }
            if !entry.children.is_empty() {
                let children = std::mem::take(&mut entry.children);
                self.children.insert(entry.key.clone(), children);
            }
            self.entries.push(entry);
        }
    }

    fn drop_from(&mut self, number: u32) {
        while let Some(entry) = self.entries.pop_if(|entry| entry.number >= number) {
            if !entry.outlasts_cut() {
                self.ends.remove(&entry.first_number());
            }
        }
    }

    /// The number of the entry that `--from` names.
    pub(super) fn find(&self, job: &JobRow, from_step: &str) -> Result<u32, Rejection> {
        for entry in self.entries.iter().rev() {
            if from_step.parse() == Ok(entry.number) {
                return Ok(entry.number);
            }
            if entry.kind == Kind::Step && entry.start == 0 && entry.name == from_step {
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
    fn rerun_point(&self, start: &Entry) -> u32 {
        let later = || self.entries_from(start.number);
        let Some(failure) = later()
            .find(|end| end.kind == Kind::Step && end.name == start.name && end.is_failure())
        else {
            return start.number;
        };
        let beside = start.number..failure.number;
        let has_sibling =
            later().any(|end| end.outcome == Outcome::Ok && beside.contains(&end.first_number()));
        if has_sibling || failure.outcome == Outcome::Unstorable {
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
            if end.is_cancelled {
                has_cancelled_work |= matches!(end.kind, Kind::Step | Kind::Relay | Kind::Jobs);
            } else if end.is_failure() || (end.kind == Kind::Timer && has_cancelled_work) {
                earliest = Some(end.number);
            }
        }
        earliest
    }

    /// Whether a cut at this entry drops a stop.
    pub(super) fn drops_stop(&self, cut: u32) -> bool {
        self.entries_from(cut)
            .any(|entry| entry.phase == Some(EntryPhase::Stop))
    }

    /// The effects that happen again after a cut at this entry. Unfinished steps always do.
    pub(super) fn repeats(&self, cut: Option<u32>) -> Vec<JobStep> {
        let cut = cut.unwrap_or(u32::MAX);
        let reopened = self.entries_from(cut).filter(|entry| !entry.outlasts_cut());
        let reopened: BTreeSet<_> = reopened.map(Entry::first_number).collect();
        let repeats = |entry: &&Entry| match (entry.kind, entry.effect) {
            (Kind::Step | Kind::Relay, _) if self.outcome(entry) == Outcome::Pending => true,
            (_, Effect::None | Effect::Read) => false,
            _ => reopened.contains(&entry.number),
        };
        let describe = |entry: &Entry| JobStep {
            number: entry.number,
            kind: entry.kind.name().into(),
            name: entry.name.clone(),
            outcome: self.outcome(entry).name().into(),
            ..JobStep::default()
        };
        let operations = self.operations_from(0);
        operations.filter(repeats).map(describe).collect()
    }

    /// The outcome of an entry's operation.
    pub(super) fn outcome(&self, entry: &Entry) -> Outcome {
        let end = self.ends.get(&entry.first_number());
        end.map_or(Outcome::Pending, |(outcome, _)| *outcome)
    }

    /// What an entry's operation has done. Only one that has succeeded counts.
    pub(super) fn effect(&self, entry: &Entry) -> Effect {
        match self.ends.get(&entry.first_number()) {
            Some((Outcome::Ok, effect)) => *effect,
            _ => Effect::None,
        }
    }

    /// The jobs that an entry's operation has submitted.
    pub(super) fn children(&self, entry: &Entry) -> &[String] {
        self.children.get(&entry.key).map_or(&[], Vec::as_slice)
    }

    /// Whether an entry's operation may await, read or control a job.
    pub(super) fn may_observe(&self, entry: &Entry, id: &String) -> bool {
        let number = entry.first_number();
        let index = self.entries.binary_search_by_key(&number, |it| it.number);
        let first = index.map_or(entry, |index| &self.entries[index]);
        first.may_observe_any || first.observed.contains(id)
    }

    /// Dropped operations count too.
    pub(super) fn has_ever_submitted(&self, id: &str) -> bool {
        self.children.values().flatten().any(|child| child == id)
    }

    pub(super) fn begins_after(&self, position: u64) -> bool {
        self.first_position.is_none_or(|first| first > position)
    }

    /// The first entry of each operation.
    pub(super) fn operations_from(&self, number: u32) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries_from(number).filter(|entry| entry.start == 0)
    }

    pub(super) fn entries_from(&self, number: u32) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries
            .iter()
            .filter(move |entry| entry.number >= number)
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
