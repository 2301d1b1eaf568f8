//! Chooses ready jobs round-robin by tool, then user, then principal, then session. So a backlog delays others by one job
//! in each round, however many principals and sessions its user has.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Bound;
use std::time::Duration;

use snakepit_machine::{JobQueue, PaceRow, Rate, Row, RowKey};
use snakepit_proto::peer::{FindJobsRequest, Suggestion};
use snakepit_storage::StateStorage;

use super::rotation::Rotation;
use crate::job_leader::SLOT_SHARES;
use crate::runtime::Instant;
use crate::store::job_index::Place;

/// How long no other node gets a suggested job.
const RESERVATION: Duration = Duration::from_secs(1);
/// Maximum number of jobs in one answer.
const SUGGESTIONS_MAX: usize = 512;
/// Maximum number of lanes in memory, besides those of one request.
const LANES_MAX: usize = 16_384;
/// Maximum number of queues of one lane in memory. If it has more, they are searched on disk.
const QUEUES_MAX: usize = 1_024;
/// The memory that the queues of one lane share for indexing their sessions.
const LANE_BYTES_MAX: usize = 16 << 20;

/// A tool, and the pool that its jobs name.
type LaneId = (String, String);

/// What the leader remembers of the queues.
#[derive(Default)]
pub(super) struct Queues {
    /// Only those for which a node has asked.
    lanes: BTreeMap<LaneId, Lane>,
    /// Number of jobs that were suggested.
    turns: u64,
    /// The number of the last turn of each pool, by node and name.
    pool_turns: BTreeMap<(u64, String), u64>,
    /// When a rate limit that has held back jobs since the last update allows the next one.
    opening: Option<Instant>,
}

/// The queues of one tool and pool. There is one for each principal.
#[derive(Default)]
struct Lane {
    /// The index of each queue that may have unreserved jobs, by principal. `None` if there are too many queues.
    rotations: Option<BTreeMap<String, Rotation>>,
    round: Round,
    /// For each user, the principal that has had its last turn, unless that was the user's own name.
    last_principals: BTreeMap<String, String>,
    /// The number of its last turn.
    last_turn: u64,
    /// When the reservation of each suggested job ends, by principal and place.
    reserved: BTreeMap<(String, Place), Instant>,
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
        let (user, after) = match principal.split_once('/') {
            Some((user, declared)) if !declared.is_empty() => (
                user,
                format!("{user}/{}", char::MAX).max(principal.to_owned()),
            ),
            _ => (principal, principal.to_owned()),
        };
        self.after = Some(after);
        self.served
            .retain(|name| principal.starts_with(name.as_str()));
        if self.served.iter().any(|name| name == user) {
            return None;
        }
        self.served.push(user.to_owned());
        Some(user)
    }
}

/// A lane while it gives jobs to one request.
struct Source<'a> {
    id: LaneId,
    shares: u32,
    tool: &'a str,
}

impl Queues {
    /// Follow the changes of the rows. Without them, begin again.
    pub(super) fn update(&mut self, changes: Option<Vec<(RowKey, bool)>>, now: Instant) {
        self.opening = None;
        if changes.is_none() || self.lanes.len().max(self.pool_turns.len()) > LANES_MAX {
            self.lanes.clear();
            self.pool_turns.clear();
        }
        for (key, exists) in changes.into_iter().flatten() {
            let RowKey::Ready(key) = key else {
                continue;
            };
            let (queue, position) = (key.queue, key.order);
            let Some(lane) = self.lanes.get_mut(&(queue.tool, queue.pool)) else {
                continue;
            };
            let job = (queue.principal, (position, key.session_id, key.name));
            if !exists {
                lane.remove(&job);
            } else if !lane.reserved.contains_key(&job) {
                lane.add(job);
            }
        }
        for lane in self.lanes.values_mut() {
            let expired: Vec<_> = lane.reserved.extract_if(.., |_, end| *end <= now).collect();
            for (job, _) in expired {
                lane.add(job);
            }
        }
    }

    /// When the first reservation ends, or a rate limit allows another job.
    pub(super) fn next_release(&self) -> Option<Instant> {
        let ends = self.lanes.values().flat_map(|lane| lane.reserved.values());
        ends.chain(&self.opening).min().copied()
    }

    /// When the pool of a request last got a job; 0 if never.
    pub(super) fn last_turn_of(&self, request: &FindJobsRequest) -> u64 {
        let pool = (request.node_id, request.pool.clone());
        self.pool_turns.get(&pool).copied().unwrap_or(0)
    }

    /// Choose jobs for a request, and reserve them. `now_ms` is the cluster's time.
    pub(super) fn choose(
        &mut self,
        store: &impl StateStorage,
        request: &FindJobsRequest,
        now: Instant,
        now_ms: u64,
    ) -> io::Result<Vec<Suggestion>> {
        let mut jobs = Vec::new();
        let mut sources = self.sources(store, request)?;
        if sources.is_empty() || is_paused(store, request.node_id)? {
            return Ok(jobs);
        }
        let mut allowed = self.allowed(store, request, &sources, now, now_ms)?;
        let mut room = request.room;
        while room > 0
            && jobs.len() < SUGGESTIONS_MAX
            && let Some(source) = sources.pop_front()
        {
            let allowed = allowed.entry(source.tool).or_insert(u64::MAX);
            let Some(lane) = self.lanes.get_mut(&source.id).filter(|_| *allowed > 0) else {
                continue;
            };
            let Some((principal, place)) = lane.next_job(store, &source.id)? else {
                continue;
            };
            jobs.push(Suggestion {
                tool: source.tool.to_owned(),
                session_id: place.1.clone(),
                name: place.2.clone(),
            });
            self.turns += 1;
            lane.last_turn = self.turns;
            lane.reserved.insert((principal, place), now + RESERVATION);
            *allowed -= 1;
            room = room.saturating_sub(source.shares);
            sources.push_back(source);
        }
        if !jobs.is_empty() {
            self.pool_turns
                .insert((request.node_id, request.pool.clone()), self.turns);
        }
        Ok(jobs)
    }

    /// The lanes that may have jobs for a request. The one whose last turn is longest ago comes first.
    fn sources<'a>(
        &mut self,
        store: &impl StateStorage,
        request: &'a FindJobsRequest,
    ) -> io::Result<VecDeque<Source<'a>>> {
        let mut sources = Vec::new();
        for tool in &request.tools {
            let pools = [Some(request.pool.as_str()), tool.is_default.then_some("")];
            for pool in pools.into_iter().flatten() {
                let id = (tool.name.clone(), pool.to_owned());
                if !self.lanes.contains_key(&id) {
                    let lane = Lane {
                        rotations: list_queues(store, &id)?,
                        ..Lane::default()
                    };
                    self.lanes.insert(id.clone(), lane);
                }
                let lane = &self.lanes[&id];
                if lane.rotations.as_ref().is_none_or(|all| !all.is_empty()) {
                    let source = Source {
                        id,
                        shares: tool.shares.clamp(1, SLOT_SHARES),
                        tool: &tool.name,
                    };
                    sources.push((lane.last_turn, source));
                }
            }
        }
        sources.sort_by_key(|(last_turn, _)| *last_turn);
        Ok(sources.into_iter().map(|(_, source)| source).collect())
    }

    /// How many more jobs may start, for the tools that have a limit. Claims above it would only be refused.
    fn allowed<'a>(
        &mut self,
        store: &impl StateStorage,
        request: &'a FindJobsRequest,
        sources: &VecDeque<Source<'_>>,
        now: Instant,
        now_ms: u64,
    ) -> io::Result<BTreeMap<&'a str, u64>> {
        let mut allowed = BTreeMap::new();
        for tool in &request.tools {
            let rate = Rate::new(tool.rate_runs, tool.rate_window_ms);
            let has_limit = tool.running_max > 0 || rate.is_some();
            if !has_limit || sources.iter().all(|source| source.tool != tool.name) {
                continue;
            }
            let mut left = u64::MAX;
            if tool.running_max > 0 {
                let running = match store.row(&RowKey::ToolJobs(tool.name.clone()))? {
                    Some(Row::ToolJobs(jobs)) => jobs.running,
                    _ => 0,
                };
                left = u64::from(tool.running_max).saturating_sub(running);
            }
            if let Some(rate) = rate {
                let pace = match store.row(&RowKey::ToolPace(tool.name.clone()))? {
                    Some(Row::ToolPace(pace)) => pace,
                    _ => PaceRow::default(),
                };
                left = left.min(rate.available(pace, now_ms));
                if let wait_ms @ 1.. = rate.opens_ms(pace).saturating_sub(now_ms) {
                    let opening = now + Duration::from_millis(wait_ms);
                    self.opening = Some(self.opening.map_or(opening, |other| other.min(opening)));
                }
            }
            let lanes = self.lanes.range((tool.name.clone(), String::new())..);
            let lanes = lanes.take_while(|((name, _), _)| *name == tool.name);
            let reserved: usize = lanes.map(|(_, lane)| lane.reserved.len()).sum();
            allowed.insert(tool.name.as_str(), left.saturating_sub(reserved as u64));
        }
        Ok(allowed)
    }
}

impl Lane {
    /// Note that a job is ready and not reserved.
    fn add(&mut self, (principal, place): (String, Place)) {
        let Some(rotations) = &mut self.rotations else {
            return;
        };
        let rotation = rotations.entry(principal);
        rotation
            .or_insert_with(|| Rotation::starting_at(place.0))
            .add(place);
        if rotations.len() > QUEUES_MAX {
            self.rotations = None;
        }
    }

    /// Note that a job is no longer ready.
    fn remove(&mut self, job: &(String, Place)) {
        self.reserved.remove(job);
        let (principal, place) = job;
        if let Some(rotation) = self
            .rotations
            .as_mut()
            .and_then(|all| all.get_mut(principal))
        {
            rotation.remove(place);
        }
    }

    /// The first job that is not reserved, from the user whose turn it is.
    fn next_job(
        &mut self,
        store: &impl StateStorage,
        id: &LaneId,
    ) -> io::Result<Option<(String, Place)>> {
        let mut round = self.round.clone();
        let mut is_from_start = round.after.is_none();
        loop {
            let next = self.next_queue(store, id, round.after.as_deref())?;
            let Some(principal) = next else {
                if is_from_start {
                    return Ok(None);
                }
                if self.rotations.is_none() {
                    self.rotations = list_queues(store, id)?;
                }
                (round, is_from_start) = (Round::default(), true);
                continue;
            };
            let Some(user) = round.pass(&principal) else {
                continue;
            };
            if let Some(job) = self.next_of_user(store, id, user, user == principal)? {
                self.round = round;
                return Ok(Some(job));
            }
        }
    }

    /// The first job that is not reserved, from the principal of a user whose turn it is. The queue under the user's own
    /// name comes last.
    fn next_of_user(
        &mut self,
        store: &impl StateStorage,
        id: &LaneId,
        user: &str,
        mut has_own_queue: bool,
    ) -> io::Result<Option<(String, Place)>> {
        let prefix = format!("{user}/");
        let mut after = self.last_principals.remove(user);
        let mut is_from_start = after.is_none();
        loop {
            let from = after.as_deref().unwrap_or(&prefix);
            let next = self.next_queue(store, id, Some(from))?;
            if let Some(principal) = next.filter(|name| name.starts_with(&prefix)) {
                if let Some(place) = self.take(store, id, &principal)? {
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
                && let Some(place) = self.take(store, id, user)?
            {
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
            // An index doesn't know about the reservations that are older than itself.
            let job = (principal.to_owned(), place);
            if !self.reserved.contains_key(&job) {
                return Ok(Some(job.1));
            }
        }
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

fn is_paused(store: &impl StateStorage, node: u64) -> io::Result<bool> {
    let pauses = store.row(&RowKey::Pauses)?;
    Ok(matches!(pauses, Some(Row::Pauses(pauses)) if pauses.covers(node)))
}
