//! Hands out the ready jobs of one tool round-robin by user, then principal. So a backlog delays others by one job in each
//! round, however many principals and sessions its user has.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;

use snakepit_machine::JobQueue;
use snakepit_storage::StateStorage;

use super::rotation::Rotation;
use crate::store::job_index::Place;
use crate::store::job_usage::{Held, Usage, user_of};

/// Maximum number of queues of one lane in memory. If it has more, they are searched on disk.
const QUEUES_MAX: usize = 1_024;
/// The memory that the queues of one lane share for indexing their sessions.
const LANE_BYTES_MAX: usize = 16 << 20;

/// A tool, and the pool that its jobs name.
pub(super) type LaneId = (String, String);

/// A ready job in its lane: its principal, and its place in that principal's queue.
pub(super) type QueuedJob = (String, Place);

/// A position in the queues of one tool and pool, of which each principal has one. It passes each job once, unless the job is
/// added again.
#[derive(Default)]
pub(super) struct Cursor {
    /// The index of each queue that may have unreserved jobs, by principal. `None` if there are too many queues.
    rotations: Option<BTreeMap<String, Rotation>>,
    /// The furthest order that any exhausted queue was scanned to. A job that returns from before it causes no new scan.
    scanned_to: u64,
    round: Round,
    /// How often it was searched on disk.
    disk_searches: usize,
    /// For each user, the principal that has had its last turn, unless that was the user's own name.
    last_principals: BTreeMap<String, String>,
}

/// How far the users of a lane have taken their turns. Queues are sorted by principal, which is `USER` or `USER/DECLARED`.
#[derive(Clone, Default)]
struct Round {
    /// The round goes on with the first queue after this.
    after: Option<String>,
    /// The users that have had their turn, and may have later queues: `ann-2` lies between `ann` and `ann/web`.
    served: Vec<String>,
}

impl Round {
    /// Move past a queue, and those of its user that follow it. Returns the user, unless it has had its turn.
    fn pass<'a>(&mut self, principal: &'a str) -> Option<&'a str> {
        let user = user_of(principal);
        self.after = Some(match user == principal {
            true => principal.to_owned(),
            false => format!("{user}/{}", char::MAX).max(principal.to_owned()),
        });
        self.served
            .retain(|name| principal.starts_with(name.as_str()));
        if self.served.iter().any(|name| name == user) {
            return None;
        }
        self.served.push(user.to_owned());
        Some(user)
    }
}

impl Cursor {
    pub(super) fn read(store: &impl StateStorage, id: &LaneId) -> io::Result<Self> {
        Ok(Self {
            rotations: list_queues(store, id)?,
            ..Self::default()
        })
    }

    pub(super) fn may_have_jobs(&self) -> bool {
        self.rotations.as_ref().is_none_or(|all| !all.is_empty())
    }

    /// Whether the jobs that it has passed stay behind it. On disk, each search begins at the head of a queue.
    pub(super) fn keeps_its_place(&self) -> bool {
        self.rotations.is_some()
    }

    /// Note that a job is ready and not reserved.
    pub(super) fn add(&mut self, (principal, place): QueuedJob) {
        let Some(rotations) = &mut self.rotations else {
            return;
        };
        let rotation = rotations.entry(principal);
        rotation
            .or_insert_with(|| Rotation::starting_at(place.0.max(self.scanned_to)))
            .add(place);
        if rotations.len() > QUEUES_MAX {
            self.rotations = None;
        }
    }

    /// Note that a job is no longer ready.
    pub(super) fn remove(&mut self, (principal, place): &QueuedJob) {
        if let Some(rotation) = self
            .rotations
            .as_mut()
            .and_then(|all| all.get_mut(principal))
        {
            rotation.remove(place);
        }
    }

    /// The next job of the user whose turn it is. Those who hold too much lose their turn. Jobs for which
    /// `is_reserved` holds are passed without using a turn.
    pub(super) fn next_job(
        &mut self,
        store: &impl StateStorage,
        id: &LaneId,
        usage: &Usage,
        admits: impl Fn(Held) -> bool,
        is_reserved: &mut impl FnMut(&QueuedJob) -> bool,
    ) -> io::Result<Option<QueuedJob>> {
        if self.rotations.is_none() {
            // Counting the queues again costs about as much as this many searches.
            self.disk_searches += 1;
            if self.disk_searches.is_multiple_of(QUEUES_MAX) {
                self.rotations = list_queues(store, id)?;
            }
        }
        let mut round = self.round.clone();
        let mut is_from_start = round.after.is_none();
        loop {
            let next = self.next_queue(store, id, round.after.as_deref())?;
            let Some(principal) = next else {
                if is_from_start {
                    // It has no queues at all.
                    if round.after.is_none() {
                        self.rotations = Some(BTreeMap::new());
                    }
                    return Ok(None);
                }
                (round, is_from_start) = (Round::default(), true);
                continue;
            };
            let Some(user) = round.pass(&principal) else {
                continue;
            };
            // If even a first job must wait, skip the user's principals, which could be millions.
            let first = Held {
                principal: 0,
                ..usage.held(&id.0, user)
            };
            let may_start = |principal: &str| admits(usage.held(&id.0, principal));
            if admits(first)
                && let Some(job) =
                    self.next_of_user(store, id, user, user == principal, may_start, is_reserved)?
            {
                self.round = round;
                return Ok(Some(job));
            }
        }
    }

    /// The next job of the principal of a user whose turn it is. The queue under the user's own
    /// name comes last.
    fn next_of_user(
        &mut self,
        store: &impl StateStorage,
        id: &LaneId,
        user: &str,
        mut has_own_queue: bool,
        may_start: impl Fn(&str) -> bool,
        is_reserved: &mut impl FnMut(&QueuedJob) -> bool,
    ) -> io::Result<Option<QueuedJob>> {
        let prefix = format!("{user}/");
        let mut after = self.last_principals.get(user).cloned();
        let mut is_from_start = after.is_none();
        loop {
            let from = after.as_deref().unwrap_or(&prefix);
            let next = self.next_queue(store, id, Some(from))?;
            if let Some(principal) = next.filter(|name| name.starts_with(&prefix)) {
                if may_start(&principal)
                    && let Some(place) = self.take(store, id, &principal, is_reserved)?
                {
                    self.last_principals.remove(user);
                    if self.last_principals.len() == QUEUES_MAX {
                        self.last_principals.pop_first();
                    }
                    self.last_principals
                        .insert(user.to_owned(), principal.clone());
                    return Ok(Some((principal, place)));
                }
                after = Some(principal);
                continue;
            }
            if std::mem::take(&mut has_own_queue)
                && may_start(user)
                && let Some(place) = self.take(store, id, user, is_reserved)?
            {
                self.last_principals.remove(user);
                return Ok(Some((user.to_owned(), place)));
            }
            if is_from_start {
                return Ok(None);
            }
            (after, is_from_start) = (None, true);
        }
    }

    /// The next job of a queue that is not reserved.
    fn take(
        &mut self,
        store: &impl StateStorage,
        (tool, pool): &LaneId,
        principal: &str,
        is_reserved: &mut impl FnMut(&QueuedJob) -> bool,
    ) -> io::Result<Option<Place>> {
        let queue = JobQueue {
            tool: tool.clone(),
            pool: pool.clone(),
            principal: principal.to_owned(),
        };
        let read = |range, limit| store.ready_jobs(&queue, range, limit);
        let bytes_max = self
            .rotations
            .as_ref()
            .map_or(0, |all| LANE_BYTES_MAX / all.len().max(1));
        let mut temporary = Rotation::starting_at(0);
        let rotation = match &mut self.rotations {
            Some(rotations) => rotations.entry(principal.to_owned()).or_default(),
            None => &mut temporary,
        };
        while let Some(place) = rotation.take(&read, bytes_max)? {
            let job = (principal.to_owned(), place);
            if !is_reserved(&job) {
                return Ok(Some(job.1));
            }
        }
        self.scanned_to = self.scanned_to.max(rotation.scanned_to());
        if let Some(rotations) = &mut self.rotations {
            rotations.remove(principal);
        }
        Ok(None)
    }

    /// The principal of the next queue.
    fn next_queue(
        &self,
        store: &impl StateStorage,
        (tool, pool): &LaneId,
        after: Option<&str>,
    ) -> io::Result<Option<String>> {
        let Some(rotations) = &self.rotations else {
            let next = store.next_queue(tool, pool, after)?;
            return Ok(next.map(|(principal, _)| principal));
        };
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let next = rotations.range::<str, _>((from, Bound::Unbounded)).next();
        Ok(next.map(|(principal, _)| principal.clone()))
    }
}

/// A new index for each queue of a lane; `None` if there are too many.
fn list_queues(
    store: &impl StateStorage,
    (tool, pool): &LaneId,
) -> io::Result<Option<BTreeMap<String, Rotation>>> {
    let (mut rotations, mut after) = (BTreeMap::new(), None);
    while let Some((principal, start)) = store.next_queue(tool, pool, after.as_deref())? {
        if rotations.len() == QUEUES_MAX {
            return Ok(None);
        }
        rotations.insert(principal.clone(), Rotation::starting_at(start));
        after = Some(principal);
    }
    Ok(Some(rotations))
}
