//! Begins a restore at a base, if the events before it may stay in the archive, or are lost.

use std::io::{self, ErrorKind};
use std::path::absolute;

use super::{BATCH_EVENTS, OnStep, Step};
use crate::backup::{Backup, IndexName};
use crate::base::Base;
use crate::codec::base::Header;
use crate::error::{damaged, invalid_input};
use crate::file_store::is_outage;
use crate::state_store::StateStore;
use crate::state_store::events::READ_BYTES;

/// Load the last usable base up to the position `last`, and the events before it that are in no indexed segment. `None`
/// if the restore has to begin with event 1.
pub(super) fn load(
    backup: &Backup,
    last: u64,
    leaves_events: bool,
    state: &StateStore,
    on_step: OnStep<'_>,
) -> io::Result<Option<Header>> {
    let (store, lost) = (backup.folder().store(), backup.first() - 1);
    if lost == 0 && !leaves_events {
        return Ok(None);
    }
    let Some((base, header)) = find(backup, last, state, on_step)? else {
        return match lost {
            0 => Ok(None),
            _ => Err(invalid_input(format_args!(
                "the backup lacks the events up to {lost}, and has no intact base before this point in time; hint: choose a later one, or another backup"
            ))),
        };
    };
    let mut position = match lost {
        0 => match leave_events(backup, &base, last, state) {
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
    base.load(store, state, &mut |bytes| {
        drop(on_step(Step::BaseRead(bytes), state))
    })?;
    while position < base.position {
        let limit = (base.position - position).min(BATCH_EVENTS as u64) as usize;
        let events = backup.events(position + 1, limit, READ_BYTES)?;
        let missing = || damaged(format_args!("event {} is missing", position + 1));
        position = events.last().ok_or_else(missing)?.position;
        state.keep_events(&events)?;
        on_step(Step::Loaded(position), state)?;
    }
    Ok(Some(header))
}

/// The last intact base up to a position. It is read completely, so that a damaged one leaves nothing in the store.
fn find(
    backup: &Backup,
    last: u64,
    state: &StateStore,
    on_step: OnStep<'_>,
) -> io::Result<Option<(Base, Header)>> {
    let (folder, lost) = (backup.folder(), backup.first() - 1);
    for base in Base::all(folder.files()).into_iter().rev() {
        if base.position > last || !backup.has_base(&base)? {
            continue;
        }
        let mut on_read = |bytes| drop(on_step(Step::BaseRead(bytes), state));
        match base.check(base.open(folder.store()), &mut on_read) {
            // Only the base with which a backup begins has the index keys of lost events.
            Ok(content) if lost > 0 && content.header.lost.map(|own| own.0) != Some(lost) => {}
            Ok(content) if lost == 0 && content.header.lost.is_some() => {}
            Ok(content) => return Ok(Some((base, content.header))),
            Err(error) if is_outage(&error) => return Err(error),
            Err(error) => on_step(Step::BaseSkipped(error.to_string()), state)?,
        }
    }
    Ok(None)
}

/// Let the store read the events before a base from the archive, as far as they are indexed. Returns the last of them.
fn leave_events(backup: &Backup, base: &Base, last: u64, state: &StateStore) -> io::Result<u64> {
    let store = backup.folder().store();
    for index in IndexName::all(backup.folder().files()).iter().rev() {
        if index.last > last || index.first >= base.position {
            continue;
        }
        if let Some(manifest) = backup.manifest_at(index.last)?
            && manifest.position == index.last
        {
            let mut url = store.locate("");
            if !url.contains("://") {
                url = absolute(url)?.display().to_string();
            }
            let through = index.last.min(base.position - 1);
            state.adopt_archive(
                &url,
                store,
                (index.last, manifest.head()?.chain_hash),
                through,
            )?;
            return Ok(through);
        }
    }
    Ok(0)
}
