//! Chooses ready jobs for a request, round-robin by tool, for as long as they are admitted.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use snakepit_machine::{PaceRow, Rate, Row, RowKey, ToolJobsRow};
use snakepit_proto::capacity::SLOT_SHARES;
use snakepit_proto::peer::{FindJobsRequest, OfferedTool, Suggestion};
use snakepit_storage::StateStorage;

use super::admission::{PoolState, ToolState, admit};
use super::cursor::LaneId;
use super::lane::{Lane, Reservation};
use super::tuning::RESERVATION;
use crate::runtime::Instant;
use crate::store::job_index::JobIndex;
use crate::store::job_usage::{Held, PoolId, Usage};

/// Maximum number of jobs in one answer.
const SUGGESTIONS_MAX: usize = 512;
/// Maximum number of lanes in memory, besides those of one request.
const LANES_MAX: usize = 16_384;

/// What the leader remembers of the queues.
#[derive(Default)]
pub(super) struct Queues {
    /// Only those for which a node has asked.
    lanes: BTreeMap<LaneId, Lane>,
    /// Number of jobs that were suggested.
    turns: u64,
    pool_turns: BTreeMap<PoolId, PoolTurn>,
    /// When a rate limit or a window that has held back jobs since the last update allows the next one.
    opening: Option<Instant>,
}

#[derive(Clone, Copy, Default)]
struct PoolTurn {
    /// The number of the pool's last turn.
    last: u64,
    /// When it next gets a job beyond its window. `None` means now.
    next_extra: Option<Instant>,
}

/// A tool while it gives jobs to one request.
struct Source<'a> {
    name: &'a str,
    view: u64,
    /// Those that may have jobs, starting with the one whose turn is next.
    lanes: VecDeque<LaneId>,
    state: ToolState,
    /// The shares that it has given.
    given: u32,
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
            match exists {
                true => lane.add(job),
                false => lane.remove(&job),
            }
        }
        for lane in self.lanes.values_mut() {
            lane.expire(now);
        }
    }

    /// Take back the job that a request declines, if any.
    pub(super) fn decline(&mut self, request: &mut FindJobsRequest) {
        if let Some(job) = request.declined.take()
            && let Some(lane) = self.lanes.get_mut(&(job.tool, job.pool))
        {
            let queued = (job.principal, (job.order, job.session_id, job.name));
            let pool = (request.node_id, request.pool.clone());
            lane.decline(queued, &pool, job.unsuited_view);
        }
    }

    /// When the first reservation ends, or a limit allows another job.
    pub(super) fn next_release(&self) -> Option<Instant> {
        let ends = self.lanes.values().filter_map(Lane::next_expiry);
        ends.chain(self.opening).min()
    }

    /// The order in which requests get jobs: the pool that has waited longest comes first, unless it is a last resort.
    pub(super) fn order_of(&self, request: &FindJobsRequest, index: &JobIndex) -> impl Ord + use<> {
        let pool = (request.node_id, request.pool.clone());
        let last_turn = self.pool_turns.get(&pool).map_or(0, |turn| turn.last);
        let defers =
            |tool: &OfferedTool| tool.is_last_resort && index.has_ready_jobs_of(&tool.name);
        let is_last_resort = request.tools.iter().any(defers);
        (is_last_resort, last_turn)
    }

    /// Choose jobs for a request, and reserve them. `now_ms` is the cluster's time.
    pub(super) fn choose(
        &mut self,
        store: &impl StateStorage,
        index: &JobIndex,
        request: &FindJobsRequest,
        now: Instant,
        now_ms: u64,
    ) -> io::Result<Vec<Suggestion>> {
        let mut jobs = Vec::new();
        let mut sources = self.sources(store, request, now, now_ms)?;
        if sources.is_empty() {
            return Ok(jobs);
        }
        let id = (request.node_id, request.pool.clone());
        let mut usage = self.usage(index, &id);
        for tool in &request.tools {
            usage.set_shares(&tool.name, tool.shares.clamp(1, SLOT_SHARES));
        }
        let (mut pool, mut room) = (pool_state(store, request, &usage)?, request.room);
        let mut turn = self.pool_turns.get(&id).copied().unwrap_or_default();
        if let Some(limits) = request.limits
            && pool.window_left == 0
            && turn.next_extra.is_none_or(|time| time <= now)
        {
            pool.window_left = SLOT_SHARES;
            turn.next_extra = Some(now + Duration::from_millis(limits.round_ms.into()));
        }
        while room > 0
            && jobs.len() < SUGGESTIONS_MAX
            && let Some(mut source) = sources.pop_front()
        {
            let reservation = Reservation {
                pool: id.clone(),
                version: request.version,
                view: source.view,
                end: now + RESERVATION,
            };
            let Some(job) = self.take(store, &mut source, &pool, &mut usage, &reservation)? else {
                continue;
            };
            jobs.push(job);
            room = room.saturating_sub(source.state.shares);
            pool.window_left = pool.window_left.saturating_sub(source.state.shares);
            pool.free = pool.free.saturating_sub(source.state.shares);
            // Small answers spread a burst over the nodes.
            if !pool.limits_backlogs || source.state.streams || source.given < pool.floor {
                sources.push_back(source);
            }
        }
        self.wake_at(
            turn.next_extra
                .filter(|time| pool.window_left == 0 && *time > now),
        );
        if !jobs.is_empty() {
            turn.last = self.turns;
            self.pool_turns.insert(id, turn);
        }
        Ok(jobs)
    }

    /// Reserve the next job of a tool that the pool admits.
    fn take(
        &mut self,
        store: &impl StateStorage,
        source: &mut Source<'_>,
        pool: &PoolState,
        usage: &mut Usage,
        reservation: &Reservation,
    ) -> io::Result<Option<Suggestion>> {
        let tool = &mut source.state;
        let newcomer = Held {
            user: 0,
            principal: 0,
            ..usage.held(source.name, "")
        };
        if admit(tool, pool, newcomer).is_err() {
            return Ok(None);
        }
        while let Some(id) = source.lanes.pop_front()
            && let Some(lane) = self.lanes.get_mut(&id)
        {
            let admits = |held| admit(tool, pool, held).is_ok();
            let Some((principal, place)) = lane.reserve(store, &id, usage, admits, reservation)?
            else {
                continue;
            };
            usage.count(source.name, &principal, 1);
            tool.running_left = tool.running_left.map(|left| left - 1);
            tool.rate_left = tool.rate_left.map(|left| left - 1);
            source.given += tool.shares;
            source.lanes.push_back(id);
            self.turns += 1;
            lane.last_turn = self.turns;
            return Ok(Some(Suggestion {
                tool: source.name.to_owned(),
                session_id: place.1,
                name: place.2,
            }));
        }
        Ok(None)
    }

    fn wake_at(&mut self, time: Option<Instant>) {
        self.opening = self.opening.into_iter().chain(time).min();
    }

    /// The jobs that a pool has claimed, or is about to claim.
    fn usage(&self, index: &JobIndex, pool: &PoolId) -> Usage {
        let mut usage = index.usage(pool);
        for ((tool, _), lane) in &self.lanes {
            for (principal, _) in lane.reserved().filter(|it| it.1 == pool) {
                usage.count(tool, principal, 1);
            }
        }
        usage
    }

    /// The tools that may have jobs for a request. The one whose last turn is longest ago comes first.
    fn sources<'a>(
        &mut self,
        store: &impl StateStorage,
        request: &'a FindJobsRequest,
        now: Instant,
        now_ms: u64,
    ) -> io::Result<VecDeque<Source<'a>>> {
        let mut sources = Vec::new();
        for tool in &request.tools {
            let pools = [Some(request.pool.as_str()), tool.is_default.then_some("")];
            let mut lanes = Vec::new();
            for pool in pools.into_iter().flatten() {
                let id = (tool.name.clone(), pool.to_owned());
                let lane = match self.lanes.get_mut(&id) {
                    Some(lane) => lane,
                    None => self.lanes.entry(id.clone()).or_default(),
                };
                lanes.extend(lane.open(store, &id, tool.view, now)?.then_some(id));
            }
            lanes.sort_by_key(|id| self.lanes[id].last_turn);
            if !lanes.is_empty() {
                sources.push(Source {
                    name: &tool.name,
                    view: tool.view,
                    lanes: lanes.into(),
                    state: self.tool_state(store, tool, now, now_ms)?,
                    given: 0,
                });
            }
        }
        sources.sort_by_key(|source| self.lanes[&source.lanes[0]].last_turn);
        Ok(sources.into())
    }

    /// Reserved jobs count towards a tool's limits, because further claims would only be refused.
    fn tool_state(
        &mut self,
        store: &impl StateStorage,
        tool: &OfferedTool,
        now: Instant,
        now_ms: u64,
    ) -> io::Result<ToolState> {
        let lanes = self.lanes.range((tool.name.clone(), String::new())..);
        let lanes = lanes.take_while(|((name, _), _)| *name == tool.name);
        let reserved: u64 = lanes.map(|(_, lane)| lane.reserved().len() as u64).sum();
        let jobs = match store.row(&RowKey::ToolJobs(tool.name.clone()))? {
            Some(Row::ToolJobs(jobs)) => jobs,
            _ => ToolJobsRow::default(),
        };
        let mut rate_left = None;
        if let Some(rate) = Rate::new(tool.rate_runs, tool.rate_window_ms) {
            let pace = match store.row(&RowKey::ToolPace(tool.name.clone()))? {
                Some(Row::ToolPace(pace)) => pace,
                _ => PaceRow::default(),
            };
            rate_left = Some(rate.available(pace, now_ms).saturating_sub(reserved));
            let wait_ms = rate.opens_ms(pace).saturating_sub(now_ms);
            self.wake_at((wait_ms > 0).then(|| now + Duration::from_millis(wait_ms)));
        }
        let running_left = u64::from(tool.running_max).saturating_sub(jobs.running + reserved);
        Ok(ToolState {
            running_left: (tool.running_max > 0).then_some(running_left),
            rate_left,
            ready: jobs.ready,
            streams: tool.streams,
            shares: tool.shares.clamp(1, SLOT_SHARES),
        })
    }
}

fn pool_state(
    store: &impl StateStorage,
    request: &FindJobsRequest,
    usage: &Usage,
) -> io::Result<PoolState> {
    let pauses = store.row(&RowKey::Pauses)?;
    let is_paused = matches!(pauses, Some(Row::Pauses(it)) if it.covers(request.node_id));
    let limits = request.limits.unwrap_or_default();
    let saved =
        |tool: &OfferedTool| usage.jobs_of(&tool.name) * SLOT_SHARES.saturating_sub(tool.shares);
    let used = (usage.jobs() * SLOT_SHARES).saturating_sub(request.tools.iter().map(saved).sum());
    Ok(PoolState {
        is_paused,
        // The log shows the jobs that have ended since the request. Only the pool knew which ones had left their slots.
        free: request.room.max(
            limits
                .slots
                .saturating_mul(SLOT_SHARES)
                .saturating_sub(used),
        ),
        limits_backlogs: request.limits.is_some(),
        window_left: limits.window.saturating_sub(used),
        floor: limits.floor,
    })
}

#[cfg(test)]
mod tests;
