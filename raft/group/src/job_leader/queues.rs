//! Chooses ready jobs. The tools of a pool take turns, within a tool the users do, and within a user its principals. So a
//! backlog delays others by one job in each round, however many principals its user declares.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Bound;
use std::time::Duration;

use snakepit_machine::{PaceRow, Rate, Row, RowKey};
use snakepit_proto::peer::{FindJobsRequest, Suggestion};
use snakepit_storage::StateStorage;

use super::SLOT_SHARES;
use crate::runtime::Instant;
use crate::store::job_index::{Place, first_place};

/// How long no other node gets a suggested job.
const RESERVATION: Duration = Duration::from_secs(1);
/// Maximum number of jobs in one answer.
const SUGGESTIONS_MAX: usize = 512;
/// Maximum number of lanes in memory, besides those of one request.
const LANES_MAX: usize = 16_384;
/// Maximum number of queues of one lane in memory. If it has more, they are searched on disk.
const QUEUES_MAX: usize = 1_024;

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
    /// For each queue that may have jobs, a position before which it has none. Searches begin there, and so skip the
    /// deleted keys. `None` if there are too many queues.
    starts: Option<BTreeMap<String, u64>>,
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
    /// The jobs that were read and are not reserved, by principal. `None` if the queue has no more.
    read: BTreeMap<String, Option<VecDeque<Place>>>,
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
            if !exists {
                let place = (position, key.session_id, key.name);
                lane.reserved.remove(&(queue.principal, place));
            } else if let Some(starts) = &mut lane.starts {
                // A lost job returns to its old place.
                let start = starts.entry(queue.principal).or_insert(position);
                *start = position.min(*start);
                if starts.len() > QUEUES_MAX {
                    lane.starts = None;
                }
            }
        }
        for lane in self.lanes.values_mut() {
            lane.reserved.retain(|_, end| *end > now);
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
            && let Some(mut source) = sources.pop_front()
        {
            let allowed = allowed.entry(source.tool).or_insert(u64::MAX);
            let Some(lane) = self.lanes.get_mut(&source.id).filter(|_| *allowed > 0) else {
                continue;
            };
            let wanted = (room.div_ceil(source.shares) as usize).min(SUGGESTIONS_MAX);
            let Some((principal, place)) = lane.next_job(store, &mut source, wanted)? else {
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
                        starts: list_queues(store, &id)?,
                        ..Lane::default()
                    };
                    self.lanes.insert(id.clone(), lane);
                }
                let lane = &self.lanes[&id];
                if lane.starts.as_ref().is_none_or(|starts| !starts.is_empty()) {
                    let source = Source {
                        id,
                        shares: tool.shares.clamp(1, SLOT_SHARES),
                        tool: &tool.name,
                        read: BTreeMap::new(),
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
    /// The first job that is not reserved, from the user whose turn it is. The request may take `wanted` more.
    fn next_job(
        &mut self,
        store: &impl StateStorage,
        source: &mut Source<'_>,
        wanted: usize,
    ) -> io::Result<Option<(String, Place)>> {
        let mut round = self.round.clone();
        let mut is_from_start = round.after.is_none();
        loop {
            let next = self.next_queue(store, &source.id, round.after.as_deref())?;
            let Some((principal, start)) = next else {
                if is_from_start {
                    return Ok(None);
                }
                if self.starts.is_none() {
                    self.starts = list_queues(store, &source.id)?;
                }
                (round, is_from_start) = (Round::default(), true);
                continue;
            };
            let Some(user) = round.pass(&principal) else {
                continue;
            };
            let own_start = (user == principal).then_some(start);
            if let Some(job) = self.next_of_user(store, source, user, own_start, wanted)? {
                self.round = round;
                return Ok(Some(job));
            }
        }
    }

    /// The first job that is not reserved, from the principal of a user whose turn it is. The queue under the user's own
    /// name comes last, and begins at `own_start` if it exists.
    fn next_of_user(
        &mut self,
        store: &impl StateStorage,
        source: &mut Source<'_>,
        user: &str,
        mut own_start: Option<u64>,
        wanted: usize,
    ) -> io::Result<Option<(String, Place)>> {
        let prefix = format!("{user}/");
        let mut after = self.last_principals.remove(user);
        let mut is_from_start = after.is_none();
        loop {
            let from = after.as_deref().unwrap_or(&prefix);
            let next = self.next_queue(store, &source.id, Some(from))?;
            if let Some((principal, start)) = next.filter(|(name, _)| name.starts_with(&prefix)) {
                if let Some(place) = self.take(store, source, &principal, start, wanted)? {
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
            if let Some(start) = own_start.take()
                && let Some(place) = self.take(store, source, user, start, wanted)?
            {
                return Ok(Some((user.to_owned(), place)));
            }
            if is_from_start {
                return Ok(None);
            }
            (after, is_from_start) = (None, true);
        }
    }

    /// The first job of a queue that is not reserved.
    fn take(
        &mut self,
        store: &impl StateStorage,
        source: &mut Source<'_>,
        principal: &str,
        start: u64,
        wanted: usize,
    ) -> io::Result<Option<Place>> {
        let read = source.read.entry(principal.to_owned());
        let read = read.or_insert_with(|| Some(VecDeque::new()));
        if read.as_ref().is_some_and(VecDeque::is_empty) {
            let jobs = self.read(store, &source.id, principal, start, wanted)?;
            *read = (!jobs.is_empty()).then_some(jobs);
        }
        Ok(read.as_mut().and_then(VecDeque::pop_front))
    }

    /// The principal of the next queue, and its start.
    fn next_queue(
        &self,
        store: &impl StateStorage,
        (tool, pool): &LaneId,
        after: Option<&str>,
    ) -> io::Result<Option<(String, u64)>> {
        let Some(starts) = &self.starts else {
            return store.next_queue(tool, pool, after);
        };
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let next = starts.range::<str, _>((from, Bound::Unbounded)).next();
        Ok(next.map(|(principal, start)| (principal.clone(), *start)))
    }

    /// Read a queue's part of the wanted jobs, without reserved ones, and move its start.
    fn read(
        &mut self,
        store: &impl StateStorage,
        (tool, pool): &LaneId,
        principal: &str,
        start: u64,
        wanted: usize,
    ) -> io::Result<VecDeque<Place>> {
        let reserved = self
            .reserved
            .range((principal.to_owned(), first_place(0))..);
        let reserved = reserved.take_while(|((other, _), _)| other == principal);
        let reserved: Vec<&Place> = reserved.map(|((_, place), _)| place).collect();
        let queues = self.starts.as_ref().map_or(QUEUES_MAX, BTreeMap::len);
        let limit = reserved.len() + wanted.div_ceil(queues.max(1));
        let jobs = store.ready_jobs(tool, pool, principal, start, limit)?;
        if let Some(starts) = &mut self.starts {
            match jobs.first() {
                Some(first) => starts.insert(principal.to_owned(), first.0),
                None => starts.remove(principal),
            };
        }
        let is_free = |place: &Place| reserved.binary_search(&place).is_err();
        Ok(jobs.into_iter().filter(is_free).collect())
    }
}

/// The first position of each queue of a lane; `None` if there are too many.
fn list_queues(
    store: &impl StateStorage,
    (tool, pool): &LaneId,
) -> io::Result<Option<BTreeMap<String, u64>>> {
    let (mut starts, mut after) = (BTreeMap::new(), None);
    while let Some((principal, start)) = store.next_queue(tool, pool, after.as_deref())? {
        if starts.len() == QUEUES_MAX {
            return Ok(None);
        }
        starts.insert(principal.clone(), start);
        after = Some(principal);
    }
    Ok(Some(starts))
}

fn is_paused(store: &impl StateStorage, node: u64) -> io::Result<bool> {
    let pauses = store.row(&RowKey::Pauses)?;
    Ok(matches!(pauses, Some(Row::Pauses(pauses)) if pauses.covers(node)))
}
