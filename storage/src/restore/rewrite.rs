//! Restores without old history: replays the source into a scratch state, and copies its log without the removed events.

use std::path::Path;
use std::{fs, io};

use serde::Serialize;
use snakepit_machine::{Event, Payload, Removal, Rows, RowsExt as _};
use snakepit_proto::files::file_error;
use snakepit_proto::hex;

use super::{BATCH_EVENTS, OnStep, RestoreSource, Step, comparison};
use crate::codec::StoredEvent;
use crate::error::{damaged, invalid_input, rows_error};
use crate::identity::{DataDir, make_dir, now_ms};
use crate::lineage::utc;
use crate::removal::{CUT_AGE_MIN_MS, Fate, Kind, Plan, Scope, is_removed, removed_event};
use crate::replay::{SpillMap, decode};
use crate::state_store::StateStore;
use crate::state_store::events::READ_BYTES;

/// Size of the scratch state's block cache. Its events are only read in order.
const CACHE_BYTES: usize = 8 << 20;
/// Maximum length of each list of sessions in a [`Rewrite`].
const NAMES_MAX: usize = 20;
/// Beyond this size, the ids of unfinished calls, or those of forks, move to temporary files.
const IDS_BYTES_MAX: usize = 4 << 20;

/// What a restore has removed, and what it has kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rewrite {
    /// The record in the new log; `None` if nothing was old enough, so that the log is unchanged.
    pub record: Option<Removal>,
    /// What is gone.
    pub removed: Removed,
    /// What stays, although it is from before the cut.
    pub kept: Kept,
    /// The first ended sessions whose jobs still count towards a tool's rate limit. They are kept, unless the scope names them.
    pub rate_limited_sessions: Vec<String>,
}

/// The numbers of removed things.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Removed {
    /// Sessions. One id can count several times.
    pub sessions: u64,
    /// Their events.
    pub session_events: u64,
    /// Batches of call records.
    pub call_batches: u64,
    /// Events of calls without a session.
    pub call_events: u64,
    /// Events of global programs.
    pub program_events: u64,
    /// `EventsArchived` events.
    pub archive_events: u64,
}

/// What is old, but stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Kept {
    /// Sessions that began before the cut.
    pub sessions: u64,
    /// Their events before the cut.
    pub session_events: u64,
    /// Those with the most events, among the ones in the scope that still exist.
    pub largest_sessions: Vec<KeptSession>,
    /// Events of calls without a session, and batches of call records.
    pub call_events: u64,
    /// Events of global programs.
    pub program_events: u64,
    /// Events about pools, releases, users, subjects and nodes.
    pub cluster_events: u64,
    /// The first existing sessions that were copied from the id of a removed one, directly or through other copies.
    pub forks: Vec<String>,
    /// The same for sessions that have ended, but whose events stay.
    pub ended_forks: Vec<String>,
    /// Events of any age that belong to no session, and are about calls of removed sessions.
    pub late_call_events: u64,
    /// The first sessions that have the output of a call which began in a removed session with the same id.
    pub sessions_with_late_calls: Vec<String>,
}

/// A session that still exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeptSession {
    /// Its id.
    pub session: String,
    /// Number of its events.
    pub events: u64,
}

impl Removed {
    /// Number of all removed events.
    pub fn events(&self) -> u64 {
        self.session_events
            + self.call_batches
            + self.call_events
            + self.program_events
            + self.archive_events
    }
}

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
            "history before {} was removed, so the state at event {last} is incomplete; hint: restore to event {} or \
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
    let (mut plan, rows) = (Plan::new(scope.clone()), old.rows());
    let (old_size, old_root) = old.tree_head();
    for events in batches(old, old_size) {
        let mut position = 0;
        for (_, event) in events? {
            plan.observe(&event, &rows)?;
            position = event.position;
        }
        on_step(Step::Scanned(position), new)?;
    }
    for id in &scope.sessions {
        check_named(id, &plan, old, earlier)?;
    }
    let mut result = Rewrite {
        rate_limited_sessions: plan.rate_limited().take(NAMES_MAX).cloned().collect(),
        ..Rewrite::default()
    };
    let mut open_calls = SpillMap::with_memory(IDS_BYTES_MAX);
    let mut forks = SpillMap::with_memory(IDS_BYTES_MAX);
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
            result.count(&event, fate);
            if !matches!(fate, Fate::Removed(_)) {
                result.follow_fork(&event, (&plan, &rows), &mut forks)?;
            }
            result.follow_call(&event, fate, &mut open_calls)?;
            let bytes = match fate {
                Fate::Removed(_) => removed_event(&event),
                _ => stored.bytes,
            };
            let copy = StoredEvent::new(event.position, bytes, &hash);
            hash = copy.hash;
            copies.push(copy);
        }
        new.load(copies)?;
        on_step(Step::Rewritten(new.head().position), new)?;
    }
    comparison::check(old, new)?;
    result.kept.largest_sessions = largest_sessions(new, scope)?;
    if removes_any {
        result.record = Some(Removal {
            before_ms: scope.before_ms,
            position: plan.cut(),
            events: result.removed.events(),
            named_sessions: scope.sessions.len() as u64,
            old_size,
            old_root: hex(&old_root),
            former_ids: former_ids(old, earlier)?,
            time_ms: now_ms(),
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

impl Rewrite {
    fn count(&mut self, event: &Event, fate: Fate) {
        let (removed, kept) = (&mut self.removed, &mut self.kept);
        if let Payload::SessionCreated(_) = &event.payload {
            removed.sessions += u64::from(matches!(fate, Fate::Removed(_)));
            kept.sessions += u64::from(matches!(fate, Fate::Kept(_)));
        }
        *match fate {
            Fate::Removed(Kind::Session) => &mut removed.session_events,
            Fate::Removed(Kind::Batch) => &mut removed.call_batches,
            Fate::Removed(Kind::Call) => &mut removed.call_events,
            Fate::Removed(Kind::Program) => &mut removed.program_events,
            Fate::Removed(_) => &mut removed.archive_events,
            Fate::Kept(Kind::Session) => &mut kept.session_events,
            Fate::Kept(Kind::Batch | Kind::Call) => &mut kept.call_events,
            Fate::Kept(Kind::Program) => &mut kept.program_events,
            Fate::Kept(_) => &mut kept.cluster_events,
            Fate::Late => &mut kept.late_call_events,
            Fate::Unaffected => return,
        } += 1;
    }

    /// Name a kept session if it descends from a removed one. `forks` has the ids of those so far.
    fn follow_fork(
        &mut self,
        event: &Event,
        (plan, rows): (&Plan, &dyn Rows),
        forks: &mut SpillMap,
    ) -> io::Result<()> {
        let Payload::SessionCreated(body) = &event.payload else {
            return Ok(());
        };
        let (id, original) = (&event.session_id, original_of(&body.imported_from));
        let is_copy = plan.removes_session(original)? || forks.get(original.as_bytes())?.is_some();
        if is_copy {
            // An export may be imported after its id was reused, so the id stays.
            forks.set(id.as_bytes(), Some(b"fork"));
            let current = rows.session(id).map_err(rows_error)?;
            let names = match current.is_some_and(|it| it.created_ms == event.time_ms) {
                true => &mut self.kept.forks,
                false => &mut self.kept.ended_forks,
            };
            if names.len() < NAMES_MAX && !names.contains(id) {
                names.push(id.clone());
            }
        }
        Ok(())
    }

    /// A call that outlives its session is journaled in the next one with that id, whose revisions must have no gaps.
    /// `open` has the unfinished calls of removed sessions.
    fn follow_call(&mut self, event: &Event, fate: Fate, open: &mut SpillMap) -> io::Result<()> {
        let (call_id, is_open) = match &event.payload {
            _ if event.session_id.is_empty() => return Ok(()),
            Payload::CallStarted(body) => (&body.call_id, true),
            Payload::CallChunksPut(body) => (&body.call_id, true),
            Payload::CallEnded(body) => (&body.call_id, false),
            _ => return Ok(()),
        };
        let (key, names) = (call_id.as_bytes(), &mut self.kept.sessions_with_late_calls);
        if matches!(fate, Fate::Removed(_)) {
            open.set(key, is_open.then_some(b"open"));
        } else if names.len() < NAMES_MAX
            && !names.contains(&event.session_id)
            && open.get(key)?.is_some()
        {
            names.push(event.session_id.clone());
        }
        Ok(())
    }
}

/// The session id in `ID@REVISION`.
fn original_of(imported_from: &str) -> &str {
    imported_from
        .rsplit_once('@')
        .map_or(imported_from, |(id, _)| id)
}

fn largest_sessions(state: &StateStore, scope: &Scope) -> io::Result<Vec<KeptSession>> {
    state.with_view(|view| {
        let mut largest: Vec<KeptSession> = Vec::new();
        for row in view.find_sessions("*", "")? {
            let row = row?;
            let is_listed = match scope.sessions.is_empty() {
                true => row.created_ms < scope.before_ms,
                false => scope.sessions.contains(&row.id),
            };
            if is_listed {
                let (session, events) = (row.id, row.revision);
                let index = largest.partition_point(|other| other.events >= events);
                largest.insert(index, KeptSession { session, events });
                largest.truncate(NAMES_MAX);
            }
        }
        Ok(largest)
    })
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
