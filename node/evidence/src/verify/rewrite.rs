//! Checks a rewritten log against the old one: each event is identical, or was removed exactly as the rules require.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use snakepit_bucket::{is_backup, open_for_command};
use snakepit_client::{EventQuery, GetCheckpointResponse};
use snakepit_machine::{Event, Payload, Removal, VERSIONS};
use snakepit_proto::hex;
use snakepit_report::format::counted;
use snakepit_report::notes::Progress;
use snakepit_report::{Error, Notes, Result, failed, tell};
use snakepit_storage::file_store::Opener;
use snakepit_storage::removal::{
    CUT_AGE_MIN_MS, Fate, Plan, Rules, Scope, is_removed, removed_event,
};
use snakepit_storage::restore::{
    FirstNode, Purpose, RestoreOptions, RestoreSource, StoppedNodes, restore,
};
use snakepit_storage::temporary::SpaceLimit;
use snakepit_storage::{Replay, StoredEvent};
use tempfile::TempDir;

use super::NodeLog;
use crate::checkpoint::Checkpoint;
use crate::removal::remark;
use crate::source::{self, Events, LogSource, for_replay};

/// The data directory in the folder of a temporary copy.
const COPY_DIR: &str = "data";

/// A removal that follows the rules.
#[derive(Debug)]
pub struct VerifiedRewrite {
    /// Its record; `None` if the restore had nothing to remove.
    pub record: Option<Removal>,
    /// The ids that were passed to `--remove-session`.
    pub sessions: BTreeSet<String>,
    /// A checkpoint of the checked events, which the new nodes still have to match.
    pub checkpoint: Checkpoint,
    /// Number of later events of the old log that the new one lacks.
    lacking: u64,
    /// Whether the restore has recorded that it left out the end of its source.
    is_deliberate: bool,
}

impl VerifiedRewrite {
    /// Add the result to that of a new node. It is faulty if the restore has lost events unknowingly.
    pub fn add_to(&self, node: &mut NodeLog) {
        node.lacking_events = self.lacking;
        node.removed_sessions = self.sessions.iter().cloned().collect();
        if self.lacking > 0 && !self.is_deliberate {
            let lacking = counted(self.lacking, "later event");
            node.fault.get_or_insert(failed!(
                "it lacks {lacking} of the old log, so writes were lost: keep the old copies, and restore again from all old data directories"
            ));
        }
    }
}

/// Check the last removal of `new`. `old` is its source: a backup, or the directories of stopped nodes. `checkpoint` is one
/// of the old log.
pub async fn verify_rewrite(
    new: &LogSource,
    old: &[PathBuf],
    checkpoint: Option<&Checkpoint>,
    notes: Notes,
) -> Result<VerifiedRewrite> {
    let head = new.tree_head(0).await?;
    let (old, old_size, _copy) = open_longest(old).await?;
    let old_head = old.tree_head(old_size).await?;
    if old_head.removals == head.removals {
        return verify_unchanged(new, &old_head, checkpoint).await;
    }
    let Some((record, earlier)) = head.removals.split_last() else {
        return Err(failed!("the new log has no record of a removal")
            .hint("pass the rewritten log with --dir, and its source with --rewrite-of"));
    };
    let left_out = check_record(new, &head.removals).await?;
    if old_head.removals != earlier {
        return Err(other_removals());
    }
    if old_size < record.old_size {
        return Err(failed!("the old log has only {old_size} events, but the rewritten one had {}", record.old_size).hint(
            "pass the same sources as to the restore; a backup lacks the events that were written after it",
        ));
    }
    if let Some(size) = checkpoint
        .map(|it| it.size)
        .filter(|it| *it > record.old_size)
    {
        return Err(failed!(
            "the checkpoint covers {size} events, but the rewrite has only the first {}",
            record.old_size
        )
        .hint("the later ones are lost; if the checkpoint is one of the new log, verify it without --rewrite-of"));
    }
    let mut logs = Logs {
        old: &old,
        new,
        record,
        progress: Progress::new(notes),
    };
    let (replay, scope) = logs.replay_old(checkpoint, earlier).await?;
    let sessions = scope.sessions.clone();
    let plan = logs.plan(scope, &replay).await?;
    drop(replay);
    let root = logs.compare(&plan).await?;
    let (lacking, is_deliberate) = (left_out.max(old_size - record.old_size), left_out > 0);
    if is_deliberate {
        let lacking = counted(lacking, "later event");
        tell!(
            notes,
            "warning: the new log lacks {lacking} of the old one, because it was restored to an earlier point"
        );
    }
    let (origin, size) = (head.origin, record.old_size + 1);
    Ok(VerifiedRewrite {
        record: Some(record.clone()),
        sessions,
        checkpoint: Checkpoint { origin, size, root },
        lacking,
        is_deliberate,
    })
}

/// A restore that had nothing to remove is an ordinary one, so the new log must continue the old one.
async fn verify_unchanged(
    new: &LogSource,
    old: &GetCheckpointResponse,
    checkpoint: Option<&Checkpoint>,
) -> Result<VerifiedRewrite> {
    let (head, size) = (new.tree_head(0).await?, old.size);
    if head.size < size || new.tree_head(size).await?.root != old.root {
        return Err(failed!("the new log records no new removal, but does not begin with the {size} events of the old one")
            .hint("pass the sources of the restore; if these are, writes were lost, so keep the old copies"));
    }
    let root = old.root[..].try_into().map_err(Error::failed)?;
    let own = Checkpoint {
        origin: head.origin,
        size,
        root,
    };
    Ok(VerifiedRewrite {
        record: None,
        sessions: BTreeSet::new(),
        checkpoint: checkpoint.cloned().unwrap_or(own),
        lacking: 0,
        is_deliberate: false,
    })
}

fn other_removals() -> Error {
    failed!("the earlier removals of the new log are not those of the old one")
        .hint("pass the source of the last rewrite with --rewrite-of")
}

/// Check that the log itself has the records that its node or manifest names. Returns how many events the restore left out.
async fn check_record(new: &LogSource, removals: &[Removal]) -> Result<u64> {
    let record = &removals[removals.len() - 1];
    let latest_cut_ms = Scope::of_sessions(BTreeSet::new()).before_ms;
    // A later time would excuse the removal of recent jobs. The allowance is for clocks that differ.
    let is_in_future = record.rules > 0 && record.time_ms > latest_cut_ms + 2 * CUT_AGE_MIN_MS;
    if is_in_future
        || record.before_ms > latest_cut_ms.min(record.time_ms.saturating_sub(CUT_AGE_MIN_MS))
    {
        return Err(
            failed!("the recorded cut is too close to the removal or to the present, or the removal is in the future")
                .hint("check the clock of this machine"),
        );
    }
    let position = record.old_size.saturating_add(1);
    let mut events = new.events(EventQuery::range(position, position))?;
    let event = events.try_next().await?.as_ref().map(source::decode);
    drain(events).await?;
    match event.transpose()?.map(|event| event.payload) {
        Some(Payload::ClusterRestored(body)) if body.removals == removals => Ok(body.left_out),
        _ => Err(failed!("event {position} is not the record of the last removal")
            .hint("if the cluster was since restored to an earlier point, verify a backup from before that")),
    }
}

/// The longest log of some backups and stopped nodes, and its number of events. Killed nodes have their last events only as
/// entries of the Raft log, so these are restored into a temporary directory.
pub async fn open_longest(paths: &[PathBuf]) -> Result<(LogSource, u64, Option<TempDir>)> {
    let (mut backups, mut nodes) = (Vec::new(), Vec::new());
    for path in paths {
        match is_backup(path) {
            true => backups.push(path.clone()),
            false => nodes.extend(source::data_dirs(path)?),
        }
    }
    let (mut longest, mut path, mut copy) = (0, PathBuf::new(), None);
    for dir in nodes.iter().chain(&backups) {
        let events = LogSource::open(dir)?.tree_head(0).await?.size;
        if events > longest {
            (longest, path) = (events, dir.clone());
        }
    }
    if !nodes.is_empty()
        && let Some((events, folder)) = source::blocking(move || restore_copy(&nodes)).await?
        && events > longest
    {
        (longest, path) = (events, folder.path().join(COPY_DIR));
        copy = Some(folder);
    }
    if longest == 0 {
        return Err(failed!("the source has no events")
            .hint("pass a backup, or the data directories of a cluster that has run"));
    }
    Ok((LogSource::open(&path)?, longest, copy))
}

/// Returns the number of restored events, and the folder of the copy; `None` if the nodes have applied all their entries.
fn restore_copy(dirs: &[PathBuf]) -> std::io::Result<Option<(u64, TempDir)>> {
    let opener: Opener = Arc::new(open_for_command);
    let nodes = StoppedNodes::open(dirs)?.with_opener(&opener);
    if !nodes.have_unapplied_entries() {
        return Ok(None);
    }
    let (source, folder) = (RestoreSource::Nodes(nodes), tempfile::tempdir()?);
    let space = SpaceLimit::of(folder.path());
    let node = FirstNode {
        dir: folder.path().join(COPY_DIR),
        cluster_id: source.cluster_id().to_owned(),
        id: 1,
        address: Default::default(),
        machine_version: *VERSIONS.end(),
    };
    let options = RestoreOptions {
        purpose: Purpose::Copy,
        ..RestoreOptions::default()
    };
    let restored = restore(&source, &node, options, &mut |_, _| space.check())?;
    Ok(Some((restored.events, folder)))
}

/// Both logs, up to the record.
struct Logs<'a> {
    old: &'a LogSource,
    new: &'a LogSource,
    record: &'a Removal,
    progress: Progress,
}

impl Logs<'_> {
    fn events(&self, source: &LogSource) -> Result<Events> {
        source.events(EventQuery::range(1, self.record.old_size + 1))
    }

    /// Replay the old log, and check it against the record and the checkpoint. The record has no session ids, so they are
    /// taken from the events that are gone.
    async fn replay_old(
        &mut self,
        checkpoint: Option<&Checkpoint>,
        earlier: &[Removal],
    ) -> Result<(Replay, Scope)> {
        let (record, mut replay, mut sessions) = (self.record, Replay::new(), BTreeSet::new());
        let mut old = self.events(self.old)?;
        let mut new = match record.named_sessions {
            0 => None,
            _ => Some(self.events(self.new)?),
        };
        for position in 1..=record.old_size {
            let stored = next(&mut old, position).await?;
            let event = replay
                .feed(&stored)
                .map_err(|error| failed!("in the old log, {error}"))?;
            if checkpoint.is_some_and(|it| it.size == position && it.root != replay.tree_root()) {
                let error = failed!(
                    "the first {position} events of the old log differ from the checkpoint"
                );
                return Err(match remark(earlier) {
                    Some(remark) => error.hint(format!(
                        "the old log says that {remark}; use a checkpoint from after that removal, or check each removal against its own source"
                    )),
                    None => error,
                });
            }
            if matches!(&event.payload, Payload::ClusterRestored(body) if !earlier.starts_with(&body.removals))
            {
                return Err(other_removals());
            }
            if let Some(new) = &mut new
                && next(new, position).await?.bytes == removed_event(&event)
                && !event.session_id.is_empty()
                && sessions.len() as u64 <= record.named_sessions
            {
                sessions.insert(event.session_id);
            }
            self.progress.events("replayed", position, record.old_size);
        }
        for events in [old].into_iter().chain(new) {
            drain(events).await?;
        }
        if hex(&replay.tree_root()) != record.old_root {
            return Err(failed!(
                "the old log is not the one that was rewritten: its root is not {}",
                record.old_root
            )
            .hint("pass the source of the last rewrite with --rewrite-of"));
        }
        if sessions.len() as u64 != record.named_sessions {
            let named = counted(record.named_sessions, "session id");
            return Err(failed!(
                "the record covers {named}, but events of more or fewer were removed"
            ));
        }
        let before_ms = record.before_ms;
        Ok((
            replay,
            Scope {
                before_ms,
                sessions,
            },
        ))
    }

    async fn plan(&mut self, scope: Scope, replay: &Replay) -> Result<Plan> {
        let rules = Rules::of(self.record).ok_or_else(|| {
            failed!("the removal follows the rules of a later release")
                .hint("verify it with that release")
        })?;
        let (mut plan, mut old) = (Plan::new(scope, rules), self.events(self.old)?);
        for position in 1..=self.record.old_size {
            let event = decode(&next(&mut old, position).await?)?;
            plan.observe(&event, replay.rows()).map_err(Error::failed)?;
            self.progress
                .events("searched", position, self.record.old_size);
        }
        drain(old).await?;
        plan.finish().map_err(Error::failed)?;
        Ok(plan)
    }

    /// Returns the root of the new log's events, including the record.
    async fn compare(&mut self, plan: &Plan) -> Result<[u8; 32]> {
        let (record, mut chain) = (self.record, Replay::new());
        let (mut removed, mut calls) = (0, 0);
        let (mut old, mut new) = (self.events(self.old)?, self.events(self.new)?);
        let mut extend = |stored| {
            chain
                .skip(&stored)
                .map_err(|error| failed!("in the new log, {error}"))
        };
        for position in 1..=record.old_size {
            let (before, after) = (
                next(&mut old, position).await?,
                next(&mut new, position).await?,
            );
            let event = decode(&before)?;
            let fate = plan.fate(&event).map_err(Error::failed)?;
            let replacement = plan.replacement(&event, fate).map_err(Error::failed)?;
            let problem = match replacement.as_ref().unwrap_or(&before.bytes) {
                expected if *expected == after.bytes => None,
                _ if after.bytes == before.bytes => {
                    Some("was kept, although the recorded removal covers it")
                }
                _ if is_removed(&after.bytes) && !matches!(fate, Fate::Removed(_)) => {
                    Some("was removed, although the rules keep it")
                }
                _ => Some("was altered"),
            };
            if let Some(problem) = problem {
                return Err(failed!(
                    "event {position} ({}) {problem}",
                    event.payload.name()
                ));
            }
            match fate {
                Fate::Removed(_) => removed += 1,
                Fate::Trimmed(count) => calls += count,
                _ => {}
            }
            extend(after)?;
            self.progress.events("compared", position, record.old_size);
        }
        if (removed, plan.cut()) != (record.events, record.position) {
            return Err(failed!(
                "the record has {} removed events and the cut at event {}, but there are {removed}, and it is at {}",
                record.events,
                record.position,
                plan.cut()
            ));
        }
        if calls != record.calls {
            return Err(failed!(
                "the record has {} call records that were taken out of batches, but there are {calls}",
                record.calls
            ));
        }
        extend(next(&mut new, record.old_size + 1).await?)?;
        drain(old).await?;
        drain(new).await?;
        Ok(chain.tree_root())
    }
}

async fn next(events: &mut Events, position: u64) -> Result<StoredEvent> {
    let event = events.try_next().await?;
    let event = event.filter(|event| event.position == position);
    for_replay(event.ok_or_else(|| failed!("event {position} is missing"))?)
}

/// Until a stream has ended, it reads ahead on another thread, which keeps a node's directory locked.
async fn drain(mut events: Events) -> Result {
    while events.try_next().await?.is_some() {}
    Ok(())
}

fn decode(stored: &StoredEvent) -> Result<Event> {
    crate::log::decode(stored).map_err(Error::failed)
}
