//! Counts what a rewrite removes, and names what it keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use serde::Serialize;
use snakepit_machine::{Event, Payload, Postponement, Removal, Rows, RowsExt as _};

use crate::error::rows_error;
use crate::removal::{Fate, Hold, Kind, Plan, Scope, chat_ids};
use crate::replay::SpillMap;
use crate::state_store::StateStore;

/// Length of the ranking of the largest old sessions.
const LARGEST_SESSIONS: usize = 20;
/// Beyond this size, the ids of unfinished calls move to temporary files.
const IDS_BYTES_MAX: usize = 4 << 20;

/// What a restore has removed, and what it has kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rewrite {
    /// What was to be removed.
    pub scope: Scope,
    /// Where the source's files are. The caller sets this, except in a dry run.
    pub old_copies: Vec<PathBuf>,
    /// The record in the new log; `None` if nothing was old enough, so that the log is unchanged.
    pub record: Option<Removal>,
    /// What is gone.
    pub removed: Removed,
    /// What stays, although it is from before the cut.
    pub kept: Kept,
    /// The ended sessions whose jobs still count towards a tool's rate limit. They are kept, unless the scope names them.
    pub rate_limited_sessions: BTreeSet<String>,
}

/// The numbers of removed things.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Removed {
    /// Sessions. One id can count several times.
    pub sessions: u64,
    /// Their events.
    pub session_events: u64,
    /// Finished jobs of shared sessions that stay. A retry counts as another job.
    pub jobs: u64,
    /// Their events.
    pub job_events: u64,
    /// Whole batches of call records.
    pub call_batches: u64,
    /// Call records in batches that keep their other calls.
    pub trimmed_calls: u64,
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
    /// The existing ones: the 20 with the most events, or all that the scope names.
    pub largest_sessions: Vec<KeptSession>,
    /// The jobs of shared sessions that ended before the cut.
    pub finished_jobs: KeptJobs,
    /// Events of calls without a session, and batches of call records.
    pub call_events: u64,
    /// Events of global programs.
    pub program_events: u64,
    /// Events about pools, releases, users, subjects and nodes.
    pub cluster_events: u64,
    /// The existing sessions that were copied from the id of a removed one, directly or through other copies.
    pub forks: BTreeSet<String>,
    /// The same for sessions that have ended, but whose events stay.
    pub ended_forks: BTreeSet<String>,
    /// The sessions, ended or not, in which an agent framework has kept a chat with the id of a removed session.
    pub chats: BTreeSet<String>,
    /// Events of any age that belong to no session, and are about calls of removed sessions.
    pub late_call_events: u64,
    /// The sessions that have the output of a call which began in a removed session with the same id.
    pub sessions_with_late_calls: BTreeSet<String>,
}

/// Finished jobs, by the reason for which they stay. The lists have their ids, once for each submit or retry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct KeptJobs {
    /// Number of those that ended within the last seven days.
    pub recent: u64,
    /// Those that a kept job may need.
    pub linked: Vec<String>,
    /// Those that have consumed a signal.
    pub consumed_signals: Vec<String>,
    /// Those on which a rate limit depended at the cut.
    pub rate_limited: Vec<String>,
    /// Those that a sealed workflow may have named.
    pub sealed_reads: Vec<String>,
    /// The cron jobs that were open at the cut, with the number of their finished runs. Each event of a job points to the
    /// previous one, so no run can go before the job does.
    pub open_cron: BTreeMap<String, u64>,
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
            + self.job_events
            + self.call_batches
            + self.call_events
            + self.program_events
            + self.archive_events
    }
}

/// Builds a [`Rewrite`] from all events of the old log, in order.
pub(super) struct Tally<'a> {
    plan: &'a Plan,
    /// The rows at the end of the old log.
    rows: &'a dyn Rows,
    result: Rewrite,
    /// The unfinished calls of removed sessions.
    open_calls: SpillMap,
    /// By shared session, the number of its events that this or an earlier rewrite has removed.
    removed_events: BTreeMap<String, u64>,
}

impl<'a> Tally<'a> {
    pub(super) fn new(plan: &'a Plan, rows: &'a dyn Rows) -> Self {
        Self {
            plan,
            rows,
            result: Rewrite {
                rate_limited_sessions: plan.rate_limited().cloned().collect(),
                ..Rewrite::default()
            },
            open_calls: SpillMap::with_memory(IDS_BYTES_MAX),
            removed_events: BTreeMap::new(),
        }
    }

    pub(super) fn add(&mut self, event: &Event, fate: Fate) -> io::Result<()> {
        self.count(event, fate);
        self.follow_job(event, fate)?;
        if !matches!(fate, Fate::Removed(_)) {
            self.follow_fork(event)?;
        }
        self.follow_call(event, fate)
    }

    fn count(&mut self, event: &Event, fate: Fate) {
        let Rewrite { removed, kept, .. } = &mut self.result;
        match (&event.payload, fate) {
            (Payload::SessionCreated(_), Fate::Removed(_)) => removed.sessions += 1,
            (Payload::SessionCreated(_), Fate::Kept(_)) => kept.sessions += 1,
            (Payload::JobSubmitted(_), Fate::Removed(Kind::Job)) => removed.jobs += 1,
            (_, Fate::Trimmed(calls)) => removed.trimmed_calls += calls,
            _ => {}
        }
        *match fate {
            Fate::Removed(Kind::Session) => &mut removed.session_events,
            Fate::Removed(Kind::Job) => &mut removed.job_events,
            Fate::Removed(Kind::Batch) => &mut removed.call_batches,
            Fate::Removed(Kind::Call) => &mut removed.call_events,
            Fate::Removed(Kind::Program) => &mut removed.program_events,
            Fate::Removed(_) => &mut removed.archive_events,
            Fate::Kept(Kind::Session) => &mut kept.session_events,
            Fate::Kept(Kind::Batch | Kind::Call) | Fate::Trimmed(_) => &mut kept.call_events,
            Fate::Kept(Kind::Program) => &mut kept.program_events,
            Fate::Kept(_) => &mut kept.cluster_events,
            Fate::Late => &mut kept.late_call_events,
            Fate::Unaffected => return,
        } += 1;
    }

    /// Note what is removed from a shared session, and why its other finished jobs stay.
    fn follow_job(&mut self, event: &Event, fate: Fate) -> io::Result<()> {
        let (id, kept) = (&event.session_id, &mut self.result.kept.finished_jobs);
        match (&event.payload, fate) {
            (Payload::SessionCreated(_), _) => _ = self.removed_events.remove(id),
            (_, Fate::Removed(Kind::Job)) | (Payload::EventRemoved(_), Fate::Unaffected) => {
                *self.removed_events.entry(id.clone()).or_default() += 1;
            }
            (Payload::JobPostponed(run), Fate::Kept(_)) if run.why == Postponement::Cron.name() => {
                let is_shared = self.plan.hold_of(event)?.is_some();
                if let Some(job) = is_shared.then(|| format!("{}@{id}", run.name)) {
                    *kept.open_cron.entry(job).or_default() += 1;
                }
            }
            (Payload::JobEnded(end), Fate::Kept(_)) => {
                let job = || format!("{}@{id}", end.name);
                kept.open_cron.remove(&job());
                match self.plan.hold_of(event)? {
                    Some(Hold::Recent) => kept.recent += 1,
                    Some(Hold::Linked) => kept.linked.push(job()),
                    Some(Hold::Signal) => kept.consumed_signals.push(job()),
                    Some(Hold::RateLimit) => kept.rate_limited.push(job()),
                    Some(Hold::Sealed) => kept.sealed_reads.push(job()),
                    Some(Hold::InUse) | None => {}
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Name a kept session if it descends from a removed one, or holds its chat.
    fn follow_fork(&mut self, event: &Event) -> io::Result<()> {
        let Payload::SessionCreated(body) = &event.payload else {
            return Ok(());
        };
        let (kept, original) = (&mut self.result.kept, original_of(&body.imported_from));
        // An export may be imported after its id was reused, so every id counts that a fork has ever had.
        let is_fork = kept.forks.contains(original) || kept.ended_forks.contains(original);
        if is_fork || self.plan.removes_session(original)? {
            let current = self.rows.session(&event.session_id).map_err(rows_error)?;
            let names = match current.is_some_and(|it| it.created_ms == event.time_ms) {
                true => &mut kept.forks,
                false => &mut kept.ended_forks,
            };
            names.insert(event.session_id.clone());
        }
        for id in chat_ids(&body.metadata) {
            if self.plan.removes_session(&id)? {
                kept.chats.insert(event.session_id.clone());
            }
        }
        Ok(())
    }

    /// A call that outlives its session is journaled in the next one with that id, whose revisions must have no gaps.
    fn follow_call(&mut self, event: &Event, fate: Fate) -> io::Result<()> {
        let (call_id, is_open) = match &event.payload {
            _ if event.session_id.is_empty() || fate == Fate::Removed(Kind::Job) => return Ok(()),
            Payload::CallStarted(body) => (&body.call_id, true),
            Payload::CallChunksPut(body) => (&body.call_id, true),
            Payload::CallEnded(body) => (&body.call_id, false),
            _ => return Ok(()),
        };
        let key = call_id.as_bytes();
        if matches!(fate, Fate::Removed(_)) {
            self.open_calls.set(key, is_open.then_some(b"open"));
        } else if self.open_calls.get(key)?.is_some() {
            let names = &mut self.result.kept.sessions_with_late_calls;
            names.insert(event.session_id.clone());
        }
        Ok(())
    }

    /// The result, without its record. `new` has the rewritten log.
    pub(super) fn finish(mut self, new: &StateStore, scope: &Scope) -> io::Result<Rewrite> {
        let largest = &mut self.result.kept.largest_sessions;
        new.with_view(|view| {
            for row in view.find_sessions("*", "")? {
                let row = row?;
                let is_listed = match scope.sessions.is_empty() {
                    true => row.created_ms < scope.before_ms,
                    false => scope.sessions.contains(&row.id),
                };
                if is_listed {
                    let events = row.revision - self.removed_events.get(&row.id).unwrap_or(&0);
                    let session = row.id;
                    let index = largest.partition_point(|other| other.events >= events);
                    largest.insert(index, KeptSession { session, events });
                    largest.truncate(LARGEST_SESSIONS.max(scope.sessions.len()));
                }
            }
            io::Result::Ok(())
        })?;
        self.result.scope = scope.clone();
        Ok(self.result)
    }
}

/// The session id in `ID@REVISION`.
fn original_of(imported_from: &str) -> &str {
    imported_from
        .rsplit_once('@')
        .map_or(imported_from, |(id, _)| id)
}
