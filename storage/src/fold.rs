//! Computes the effects of log entries without writing them, for RocksDB and for the store in memory.

use std::io;

use snakepit_machine::{Changes, Event, LogPoint, Outcome, Overlay, Proposal, Rows, VERSIONS};

use crate::codec::StoredEvent;
use crate::codec::meta::ChainMeta;
use crate::error::{damaged, invalid_input, rows_error};
use crate::head::StateSummary;
use crate::job_changes::{JobEnd, job_end};
use crate::records::{AppliedState, ApplyEntry, EntryId, EntryPayload};
use crate::replay::{self, ReplayError};
use crate::tree::{Hash, Subtree};

pub(crate) struct NewEvent {
    pub stored: StoredEvent,
    pub session_id: String,
    pub revision: u64,
    /// Ids of the calls that it belongs to.
    pub calls: Vec<String>,
}

impl NewEvent {
    pub(crate) fn of(stored: StoredEvent, event: Event) -> Self {
        Self {
            stored,
            calls: call_ids(&event),
            session_id: event.session_id,
            revision: event.revision,
        }
    }
}

pub(crate) struct Effects {
    pub outcomes: Vec<Vec<Outcome>>,
    pub changes: Changes,
    pub events: Vec<NewEvent>,
    /// New nodes of the Merkle tree that have to be stored.
    pub nodes: Vec<(Subtree, Hash)>,
    /// The jobs that the entries end. Replayed events do not count.
    pub job_ends: Vec<JobEnd>,
    pub applied: AppliedState,
    pub chain: ChainMeta,
}

/// Compute the effects of entries on some rows, which are not changed. `current` describes the state before.
///
/// # Errors
///
/// `InvalidInput` if an entry does not follow the last applied one, `InvalidData` if rows cannot be read. Then
/// nothing may be written.
pub(crate) fn compute_effects<R: Rows>(
    base: R,
    current: &StateSummary,
    entries: &[ApplyEntry],
) -> io::Result<Effects> {
    let mut overlay = Overlay::new(base);
    let mut effects = Effects::after(current, count_commands(entries));
    effects.outcomes.reserve(entries.len());
    for entry in entries {
        check_follows(effects.applied.last, entry.id)?;
        let mut outcomes = Vec::new();
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Proposal(proposal) => {
                check_version(proposal.version)?;
                effects.applied.machine_version =
                    effects.applied.machine_version.max(proposal.version);
                outcomes = effects.add_proposal(&mut overlay, entry.id, proposal)?;
            }
            EntryPayload::Membership(membership) => {
                effects.applied.membership = membership.clone();
                effects.applied.membership_id = Some(entry.id);
            }
        }
        effects.outcomes.push(outcomes);
        effects.applied.last = Some(entry.id);
    }
    effects.changes = overlay.into_changes();
    Ok(effects)
}

/// Compute the effects of stored events, which must continue the log, on some rows. They are the same as those of the
/// entries that made the events. So the last applied entry is that of the last event.
pub(crate) fn replay_events<R: Rows>(
    base: R,
    current: &StateSummary,
    events: Vec<StoredEvent>,
) -> Result<Effects, ReplayError> {
    let mut overlay = Overlay::new(base);
    let mut effects = Effects::after(current, events.len());
    for stored in events {
        replay::check_next(&effects.chain, &stored)?;
        let event = replay::decode(&stored)?;
        snakepit_machine::replay(&mut overlay, &event).map_err(|source| {
            let position = stored.position;
            ReplayError::NotApplicable { position, source }
        })?;
        let entry = EntryId {
            term: event.raft_term,
            index: event.raft_index,
        };
        effects.applied.last = effects.applied.last.max(Some(entry));
        effects.push(NewEvent::of(stored, event));
    }
    effects.changes = overlay.into_changes();
    Ok(effects)
}

/// Ids of the calls that an event belongs to.
fn call_ids(event: &Event) -> Vec<String> {
    let calls = event.payload.calls();
    calls.iter().map(|call| call.id.to_owned()).collect()
}

/// Number of commands, and about the number of events.
fn count_commands(entries: &[ApplyEntry]) -> usize {
    let commands = entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Proposal(proposal) => proposal.commands.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    });
    commands.sum()
}

/// Refuse entries that only a newer release can apply.
pub(crate) fn check_version(version: u32) -> io::Result<()> {
    if version <= *VERSIONS.end() {
        return Ok(());
    }
    let message = format!(
        "the log needs state machine version {version}, but this release supports versions up to {}; hint: run the same release as the other nodes",
        VERSIONS.end()
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

/// Check that an entry is not applied twice or too late. Raft ensures that none is missing.
fn check_follows(last: Option<EntryId>, next: EntryId) -> io::Result<()> {
    match last {
        Some(last) if next.index <= last.index => Err(invalid_input(format_args!(
            "entry {} cannot be applied after entry {}",
            next.index, last.index
        ))),
        _ => Ok(()),
    }
}

impl Effects {
    /// No effects yet. `events` is about the number of events that will be added.
    fn after(current: &StateSummary, events: usize) -> Self {
        Self {
            outcomes: Vec::new(),
            changes: Changes::default(),
            events: Vec::with_capacity(events),
            nodes: Vec::new(),
            job_ends: Vec::new(),
            applied: current.applied.clone(),
            chain: current.chain.clone(),
        }
    }

    fn add_proposal<R: Rows>(
        &mut self,
        overlay: &mut Overlay<R>,
        id: EntryId,
        proposal: &Proposal,
    ) -> io::Result<Vec<Outcome>> {
        let point = LogPoint {
            index: id.index,
            term: id.term,
        };
        let mut outcomes = Vec::with_capacity(proposal.commands.len());
        for command in &proposal.commands {
            let result = snakepit_machine::step(overlay, point, proposal.stamp(), command)
                .map_err(rows_error)?;
            let (events, outcome) = result.into_parts(proposal.version);
            for event in events {
                self.add_event(event)?;
            }
            outcomes.push(outcome);
        }
        Ok(outcomes)
    }

    fn add_event(&mut self, event: Event) -> io::Result<()> {
        let position = self.chain.position + 1;
        if event.position != position {
            return Err(damaged(format_args!(
                "an event has position {}, but the next position is {position}",
                event.position
            )));
        }
        let (session_id, revision) = (event.session_id.clone(), event.revision);
        let calls = call_ids(&event);
        self.job_ends.extend(job_end(&event.payload));
        let stored = StoredEvent::new(
            position,
            snakepit_proto::events::encode(event),
            &self.chain.hash,
        );
        self.push(NewEvent {
            stored,
            session_id,
            revision,
            calls,
        });
        Ok(())
    }

    fn push(&mut self, event: NewEvent) {
        self.chain.push(&event.stored, |subtree, hash| {
            if subtree.is_stored() {
                self.nodes.push((subtree, *hash));
            }
        });
        self.events.push(event);
    }
}
