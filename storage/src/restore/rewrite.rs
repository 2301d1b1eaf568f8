//! Restores without old history: replays the source into a scratch state, and copies its log without the removed events.

use std::path::Path;
use std::{fs, io};

use snakepit_machine::{Event, Payload, Removal, RowsExt as _};
use snakepit_proto::files::file_error;
use snakepit_proto::hex;

use super::report::{Rewrite, Tally};
use super::{BATCH_EVENTS, OnStep, RestoreSource, Step, comparison};
use crate::codec::StoredEvent;
use crate::error::{damaged, invalid_input, rows_error};
use crate::identity::{DataDir, make_dir, now_ms};
use crate::lineage::utc;
use crate::removal::{CUT_AGE_MIN_MS, Fate, Kind, Plan, Rules, Scope, is_removed};
use crate::replay::decode;
use crate::state_store::StateStore;
use crate::state_store::events::READ_BYTES;

/// Size of the scratch state's block cache. Its events are only read in order.
const CACHE_BYTES: usize = 8 << 20;

/// Refuse what can be refused before the source is read.
pub(super) fn check(source: &RestoreSource, scope: &Scope) -> io::Result<()> {
    if scope.before_ms > now_ms().saturating_sub(CUT_AGE_MIN_MS) {
        return Err(invalid_input(format_args!(
            "history before {} is too recent to remove, because clients may still retry its requests; hint: choose a \
             time at least {} minutes ago",
            utc(scope.before_ms),
            CUT_AGE_MIN_MS / 60_000
        )));
    }
    match source {
        RestoreSource::Backup(backup) if backup.first() > 1 => Err(needs_all_events(damaged(
            format_args!("the backup lacks the events before {}", backup.first()),
        ))),
        _ => source.history().map(drop).map_err(needs_all_events),
    }
}

/// Refuse a moment before a cut. Its state would lack the sessions that were removed later.
pub(super) fn check_cuts(removals: &[Removal], last: u64) -> io::Result<()> {
    match removals.iter().max_by_key(|removal| removal.position) {
        Some(removal) if last < removal.position => Err(invalid_input(format_args!(
            "some history before {} was removed, so the state at event {last} is incomplete; hint: restore to event {} or \
             later, or use a backup from before the removal",
            utc(removal.before_ms),
            removal.position
        ))),
        _ => Ok(()),
    }
}

/// Refuse removed events that none of the source's records covers. The restored log would pass for untouched.
pub(super) fn check_covered(events: &[StoredEvent], removals: &[Removal]) -> io::Result<()> {
    let end = removals.iter().map(|it| it.old_size).max().unwrap_or(0);
    let is_uncovered = |event: &&StoredEvent| event.position > end && is_removed(&event.bytes);
    match events.iter().find(is_uncovered) {
        None => Ok(()),
        Some(event) => Err(invalid_input(format_args!(
            "event {} was removed, but the source has no record of that; hint: use another backup, or the data \
             directories of the nodes",
            event.position
        ))),
    }
}

/// Explain an error about lost events, which an ordinary restore may get past.
pub(super) fn needs_all_events(error: io::Error) -> io::Error {
    if ![io::ErrorKind::InvalidData, io::ErrorKind::NotFound].contains(&error.kind()) {
        return error;
    }
    let message = format!(
        "history can only be removed from a complete log, but {}; hint: use a source that has all events, or put the \
         missing files back",
        snakepit_machine::wording::without_hint(&error.to_string())
    );
    io::Error::new(error.kind(), message)
}

/// Call `work` with an empty state in a data directory, and delete that state afterwards. After a crash, the next restore does.
pub(super) fn with_scratch<T>(
    dir: &Path,
    work: impl FnOnce(&StateStore) -> io::Result<T>,
) -> io::Result<T> {
    let path = DataDir::new(dir).scratch();
    let delete = || match fs::remove_dir_all(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(file_error("delete", &path)),
    };
    delete()?;
    make_dir(&path)?;
    let result = StateStore::open_with_cache(&path, CACHE_BYTES).and_then(|state| work(&state));
    let deleted = delete();
    result.and_then(|value| deleted.map(|()| value))
}

/// Copy the log of `old` to the empty state `new`, without the events in the scope. `earlier` are the source's removals.
pub(super) fn rewrite(
    (old, new): (&StateStore, &StateStore),
    scope: &Scope,
    earlier: &[Removal],
    on_step: OnStep<'_>,
) -> io::Result<Rewrite> {
    old.release_memory()?;
    let (time_ms, rows) = (now_ms(), old.rows());
    let mut plan = Plan::new(scope.clone(), Rules::Current { time_ms });
    let (old_size, old_root) = old.tree_head();
    for events in batches(old, old_size) {
        let mut position = 0;
        for (_, event) in events? {
            plan.observe(&event, &rows)?;
            position = event.position;
        }
        on_step(Step::Scanned(position), new)?;
    }
    plan.finish()?;
    for id in &scope.sessions {
        check_named(id, &plan, old, earlier)?;
    }
    let mut tally = Tally::new(&plan, &rows);
    let removes_any = removes_any(old, &plan)?;
    for events in batches(old, old_size) {
        let events = events?;
        let mut hash = new.head().chain_head;
        let mut copies = Vec::with_capacity(events.len());
        for (stored, event) in events {
            let fate = match plan.fate(&event)? {
                Fate::Removed(_) if !removes_any => Fate::Unaffected,
                fate => fate,
            };
            tally.add(&event, fate)?;
            let bytes = plan.replacement(&event, fate)?.unwrap_or(stored.bytes);
            let copy = StoredEvent::new(event.position, bytes, &hash);
            hash = copy.hash;
            copies.push(copy);
        }
        new.load(copies)?;
        on_step(Step::Rewritten(new.head().position), new)?;
    }
    comparison::check(old, new, &plan)?;
    let mut result = tally.finish(new, scope)?;
    if removes_any {
        result.record = Some(Removal {
            before_ms: scope.before_ms,
            position: plan.cut(),
            events: result.removed.events(),
            named_sessions: scope.sessions.len() as u64,
            old_size,
            old_root: hex(&old_root),
            former_ids: former_ids(old, earlier)?,
            time_ms,
            rules: Rules::CURRENT,
            calls: result.removed.trimmed_calls,
        });
    }
    Ok(result)
}

/// Whether the plan removes more than `EventsArchived`. Only then is it worth invalidating all checkpoints.
fn removes_any(old: &StateStore, plan: &Plan) -> io::Result<bool> {
    for events in batches(old, plan.cut()) {
        for (_, event) in events? {
            if matches!(plan.fate(&event)?, Fate::Removed(kind) if kind != Kind::Archive) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The events in batches, at least up to a position.
fn batches(
    state: &StateStore,
    last: u64,
) -> impl Iterator<Item = io::Result<Vec<(StoredEvent, Event)>>> {
    let mut next = 1;
    std::iter::from_fn(move || {
        (next <= last).then(|| {
            let events = state.events(next, BATCH_EVENTS, READ_BYTES)?;
            let missing = || damaged(format_args!("event {next} is missing"));
            next = events.last().ok_or_else(missing)?.position + 1;
            let decoded = events.into_iter().map(|stored| {
                let event = decode(&stored)?;
                Ok((stored, event))
            });
            decoded.collect()
        })
    })
}

/// Refuse to go on unless every ended session with this id is removed, and there is one.
fn check_named(id: &str, plan: &Plan, old: &StateStore, earlier: &[Removal]) -> io::Result<()> {
    // Records don't name their sessions.
    let hint = match earlier.last() {
        Some(last) => format!(
            "the removal of {} may have removed it already, or an earlier session with this id; if not, ",
            utc(last.time_ms)
        ),
        None => String::new(),
    };
    let problem = match plan.recent_end_ms(id)? {
        Some(end_ms) => format!(
            "ended at {}, so clients may still retry its requests; hint: try again after {}",
            utc(end_ms),
            utc(end_ms + CUT_AGE_MIN_MS + 1_000)
        ),
        None if plan.removes_session(id)? => return Ok(()),
        None if old.rows().session(id).map_err(rows_error)?.is_some() => format!(
            "still exists; hint: {hint}start the old cluster, delete the session with `snakepit session rm`, and try again {} \
             minutes later",
            CUT_AGE_MIN_MS / 60_000
        ),
        None => format!(
            "has no events in the source; hint: {hint}check the id with `snakepit log replay --event SessionCreated`"
        ),
    };
    Err(invalid_input(format_args!("session {id:?} {problem}")))
}

/// The ids of the founding, and of the restores whose ids no earlier removal has recorded.
fn former_ids(old: &StateStore, earlier: &[Removal]) -> io::Result<Vec<String>> {
    let mut ids = Vec::new();
    for beginning in old.history()?.iter().flat_map(|it| &it.beginnings) {
        let is_recorded = match decode(&old.event(beginning.position)?)?.payload {
            Payload::ClusterRestored(body) => body.removals.len() < earlier.len(),
            _ => false,
        };
        if ids.is_empty() || !is_recorded {
            ids.push(beginning.id.clone());
        }
    }
    Ok(ids)
}
