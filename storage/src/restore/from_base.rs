//! Begins a restore at a base, if the events before it may stay in the archive, or are lost or damaged.

use std::io::{self, ErrorKind};
use std::path::absolute;

use super::{BATCH_EVENTS, OnStep, Step, StoppedNodes};
use crate::backup::{Backup, IndexName};
use crate::base::Base;
use crate::codec::base::Header;
use crate::error::{damaged, invalid_input};
use crate::file_store::is_outage;
use crate::state_store::StateStore;
use crate::state_store::events::READ_BYTES;

/// What a restore has found out about the old files of its backup.
#[derive(Default)]
pub(super) struct Damage {
    /// The event that the attempt before this one could not read; 0 if there is none.
    known: u64,
    /// The same for this attempt.
    found: u64,
    /// The first and the last position of each range of events that the restored cluster cannot read.
    pub gaps: Vec<(u64, u64)>,
}

impl Damage {
    /// Note why an event of a restore up to `last` cannot be read. It matters only if a base follows.
    pub(super) fn note(&mut self, backup: &Backup, position: u64, last: u64, error: &io::Error) {
        let follows = |base: &Base| (position + 1..=last).contains(&base.position);
        if error.kind() == ErrorKind::InvalidData
            && Base::all(backup.folder().files()).iter().any(follows)
        {
            self.found = position;
        }
    }

    /// Whether another attempt can get further than the one that has failed, by beginning at a base.
    pub(super) fn allows_retry(&mut self) -> bool {
        let is_new = self.found > self.known;
        self.known = self.known.max(self.found);
        is_new
    }
}

/// Load the last usable base up to the position `last`, and the events before it that are in no indexed segment. `None`
/// if the restore has to begin with event 1.
pub(super) fn load(
    backup: &Backup,
    last: u64,
    leaves_events: bool,
    damage: &mut Damage,
    state: &StateStore,
    on_step: OnStep<'_>,
) -> io::Result<Option<Header>> {
    let (store, is_damaged) = (backup.folder().store(), damage.known > 0);
    // The base with which a backup begins is of no use if later events are damaged.
    let lost = if is_damaged { 0 } else { backup.first() - 1 };
    if lost == 0 && !leaves_events && !is_damaged {
        return Ok(None);
    }
    let Some((base, header)) = find(backup, (lost, last), state, on_step)? else {
        return match lost {
            0 => Ok(None),
            _ => Err(invalid_input(format_args!(
                "the backup lacks the events up to {lost}, and has no intact base before this point in time; hint: choose a later one, or another backup"
            ))),
        };
    };
    let mut position = match lost {
        0 => match leave_events(backup, (&header, last), damage, state, on_step) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return on_step(Step::BaseSkipped(error.to_string()), state).map(|()| None);
            }
            left => left?,
        },
        _ => lost,
    };
    if position == 0 {
        // All events have to be copied anyway, and a replay also gives their session points.
        return Ok(None);
    }
    base.load(store, state, lost > 0, &mut |bytes| {
        on_step(Step::BaseRead(bytes), state)
    })?;
    while position < base.position {
        let limit = (base.position - position).min(BATCH_EVENTS as u64) as usize;
        let events = backup.events(position + 1, limit, READ_BYTES);
        let events = events.inspect_err(|error| damage.note(backup, position + 1, last, error))?;
        let missing = || damaged(format_args!("event {} is missing", position + 1));
        position = events.last().ok_or_else(missing)?.position;
        state.keep_events(&events)?;
        on_step(Step::Loaded(position), state)?;
    }
    Ok(Some(header))
}

/// Load the rows and the remaining events of stopped nodes that have dropped events; `None` if they have not.
pub(super) fn load_node(
    nodes: &StoppedNodes,
    state: &StateStore,
    on_step: OnStep<'_>,
) -> io::Result<Option<Header>> {
    let header = nodes.load_rows(state)?;
    let mut position = state.dropped();
    while position < state.head().position {
        let events = nodes.events(position + 1, BATCH_EVENTS, READ_BYTES)?;
        let missing = || damaged(format_args!("event {} is missing", position + 1));
        let first = events
            .first()
            .filter(|first| first.position == position + 1);
        position = first.and(events.last()).ok_or_else(missing)?.position;
        state.keep_events(&events)?;
        on_step(Step::Loaded(position), state)?;
    }
    Ok(header)
}

/// The last intact base up to a position. It is read completely, so that a damaged one leaves nothing in the store.
fn find(
    backup: &Backup,
    (lost, last): (u64, u64),
    state: &StateStore,
    on_step: OnStep<'_>,
) -> io::Result<Option<(Base, Header)>> {
    let folder = backup.folder();
    for base in Base::all(folder.files()).into_iter().rev() {
        if base.position > last || !backup.has_base(&base)? {
            continue;
        }
        let mut on_read = |bytes| drop(on_step(Step::BaseRead(bytes), state));
        match base.check(base.open(folder.store()), &mut on_read) {
            // Only the base with which a backup begins has the index keys of lost events.
            Ok(content) if lost > 0 && content.header.lost.map(|own| own.0) != Some(lost) => {}
            Ok(content) => return Ok(Some((base, content.header))),
            Err(error) if is_outage(&error) => return Err(error),
            Err(error) => on_step(Step::BaseSkipped(error.to_string()), state)?,
        }
    }
    Ok(None)
}

/// Let the store read the events before a base from the archive, as far as they are indexed or damaged. Returns the last
/// of them.
fn leave_events(
    backup: &Backup,
    (header, last): (&Header, u64),
    damage: &mut Damage,
    state: &StateStore,
    on_step: OnStep<'_>,
) -> io::Result<u64> {
    let (store, base) = (backup.folder().store(), header.chain.position);
    let manifest_at = |position| match backup.manifest_at(position) {
        Err(error) if error.kind() == ErrorKind::InvalidData => Ok(None),
        result => result,
    };
    let (mut end, mut unreadable) = (None, None);
    if damage.known > 0 {
        end = backup.last_skipped();
        if let Some(file) = manifest_at(damage.known)? {
            end = Some((file.position, file.head()?.chain_hash));
            unreadable = Some((file.first, file.position));
        }
    }
    end = end.filter(|end| end.0 <= last);
    for index in IndexName::all(backup.folder().files()).iter().rev() {
        if index.last > last || index.first >= base {
            continue;
        }
        match manifest_at(index.last)? {
            Some(file) if file.position != index.last => continue,
            Some(file) => end = end.max(Some((index.last, file.head()?.chain_hash))),
            None => {}
        }
        break;
    }
    let Some(end) = end else {
        return Ok(0);
    };
    let mut url = store.locate("");
    if !url.contains("://") {
        url = absolute(url)?.display().to_string();
    }
    let through = end.0.min(base - 1);
    let later = (header.time_ms, header.entry.unwrap_or_default().index);
    let later = (damage.known > 0).then_some(later);
    let mut gaps = state.adopt_archive((&url, store), end, through, later, &mut |count| {
        drop(on_step(Step::IndexesRead(count), state))
    })?;
    gaps.extend(unreadable);
    gaps.sort_unstable();
    gaps.dedup_by(|next, before| {
        let is_adjacent = next.0 <= before.1 + 1;
        if is_adjacent {
            before.1 = before.1.max(next.1);
        }
        is_adjacent
    });
    damage.gaps = gaps;
    Ok(through)
}
