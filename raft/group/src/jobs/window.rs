//! Congestion control for backlogs. Jobs that a node claims faster than it can run them only wait in its threads and in the
//! commit queue, in front of everybody else's requests. In the log, they wait their turn.
//!
//! The *delay* is the time of a claim plus the time that a job waits inside a worker. Each pool has a *window* of running
//! jobs. In each *round* of two delays, it grows if the delay is near that of an idle node, and otherwise shrinks towards
//! the *floor*. The leader starts one job per round beyond a full window. So jobs that only wait, for a model or for their
//! children, keep starting whatever the delay is.
//!
//! Amounts are in shares of a slot. There is no clock here: callers pass `now`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_proto::capacity::{LargePool, SLOT_SHARES};
use snakepit_proto::peer::BacklogLimits;

use super::tuning::{
    FLOOR_PER_WORKER, ROUND_MIN, STEP_DIVISOR, TARGET_FACTOR, TARGET_LIFETIME, TARGET_SLACK,
};
use crate::job_leader::WAIT_MAX;
use crate::runtime::{Instant, lock};

#[derive(Default)]
pub(super) struct Window {
    size: u32,
    /// What each tool's jobs take, from their reservation until their end is committed.
    running: BTreeMap<String, u32>,
    /// The longest acceptable delay. Any fast claim lowers it.
    target: Option<Duration>,
    /// Since when the delay has been too long although the window is at its floor.
    stuck_since: Option<Instant>,
    /// As measured in the last round that had claims.
    delay: Duration,
    worker_lag: Duration,
    round: Round,
}

#[derive(Default)]
struct Round {
    end: Option<Instant>,
    /// The most that has run.
    peak: u32,
    /// The number of claims, and their total time.
    claims: u32,
    claim_time: Duration,
}

impl Window {
    fn record_start(&mut self, tool: &str, shares: u32) {
        *self.running.entry(tool.to_owned()).or_default() += shares;
        self.round.peak = self.round.peak.max(self.running.values().sum());
    }

    fn record_end(&mut self, tool: &str, shares: u32) {
        match self.running.get_mut(tool) {
            Some(running) if *running > shares => *running -= shares,
            _ => _ = self.running.remove(tool),
        }
    }

    /// Whether a tool runs fewer jobs than the others together, and than one request to the leader could bring.
    pub(super) fn is_minor(&self, tool: &str, pool: LargePool) -> bool {
        let own = self.running.get(tool).copied().unwrap_or(0);
        own < floor_of(pool).min(self.running.values().sum::<u32>() - own)
    }

    fn record_claim(&mut self, time: Duration) {
        let target = time * TARGET_FACTOR + TARGET_SLACK + self.worker_lag;
        self.target = Some(self.target.map_or(target, |it| it.min(target)));
        self.round.claims = self.round.claims.saturating_add(1);
        self.round.claim_time += time;
    }

    /// The limits for the pool's next request for jobs.
    pub(super) fn limits(&mut self, pool: LargePool, now: Instant) -> BacklogLimits {
        let floor = floor_of(pool);
        if self.round.end.is_none_or(|end| now >= end) {
            self.resize(floor, pool.worker_lag, now);
            self.round = Round {
                end: Some(now + self.round_time()),
                peak: self.running.values().sum(),
                ..Round::default()
            };
        }
        BacklogLimits {
            slots: pool.slots,
            floor,
            window: self.size,
            round_ms: self.round_time().as_millis() as u32,
        }
    }

    fn round_time(&self) -> Duration {
        (self.delay * 2).clamp(ROUND_MIN, WAIT_MAX)
    }

    /// Only the part of a window that was used says anything about the node.
    fn resize(&mut self, floor: u32, worker_lag: Duration, now: Instant) {
        let peak = self.round.peak;
        let grown = floor.max(peak + peak / STEP_DIVISOR + SLOT_SHARES);
        let Some(claim_time) = self.round.claim_time.checked_div(self.round.claims) else {
            self.size = self.size.clamp(floor, grown);
            self.stuck_since.take_if(|_| peak == 0);
            return;
        };
        self.delay = claim_time + worker_lag;
        self.worker_lag = worker_lag;
        let (keeps_up, used) = (Some(self.delay) <= self.target, self.size.min(peak));
        self.size = match keeps_up {
            true => grown,
            false => floor.max(used - used / STEP_DIVISOR),
        };
        if keeps_up || self.size > floor {
            self.stuck_since = None;
        } else if now >= *self.stuck_since.get_or_insert(now) + TARGET_LIFETIME {
            // Accept the present delay and its jitter.
            self.target = Some(self.delay + 2 * self.delay / STEP_DIVISOR);
        }
    }
}

fn floor_of(pool: LargePool) -> u32 {
    pool.workers.max(2) * FLOOR_PER_WORKER * SLOT_SHARES
}

/// A job counts towards its pool's window until this is dropped.
pub(super) struct JobLoad {
    window: Arc<Mutex<Window>>,
    tool: String,
    shares: u32,
}

impl JobLoad {
    pub(super) fn new(window: Arc<Mutex<Window>>, tool: String, shares: u32) -> Self {
        lock(&window).record_start(&tool, shares);
        Self {
            window,
            tool,
            shares,
        }
    }

    pub(super) fn record_claim(&self, time: Duration) {
        lock(&self.window).record_claim(time);
    }
}

impl Drop for JobLoad {
    fn drop(&mut self) {
        lock(&self.window).record_end(&self.tool, self.shares);
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const FLOOR: usize = 16;
    const SLOTS: usize = 190;
    const POOL: LargePool = LargePool {
        workers: FLOOR as u32 / FLOOR_PER_WORKER,
        slots: 200,
        worker_lag: Duration::ZERO,
    };

    /// Runs an endless backlog whose jobs take `commits` commits each, and returns the mean number of running jobs in each
    /// second. `commit_ms` gets the number of running jobs.
    fn run(seed: u64, idle_ms: u64, commits: u32, commit_ms: impl Fn(u64) -> u64) -> Vec<usize> {
        let (mut window, mut random) = (Window::default(), StdRng::seed_from_u64(seed));
        window.record_claim(Duration::from_millis(idle_ms));
        // By the end of their current commit and their id: their start, and their finished commits.
        let mut jobs: BTreeMap<(u64, u64), (u64, u32)> = BTreeMap::new();
        let (began, mut sums) = (Instant::now(), vec![0; 60]);
        for ms in 0..60_000 {
            let now = began + Duration::from_millis(ms);
            let typical = commit_ms(jobs.len() as u64);
            let mut next = || {
                (
                    ms + random.random_range(typical * 3 / 4..=typical * 5 / 4),
                    random.random::<u64>(),
                )
            };
            while let Some(job) = jobs.first_entry().filter(|it| it.key().0 <= ms) {
                let (start, done) = job.remove();
                if done == 0 {
                    window.record_claim(Duration::from_millis(ms - start));
                }
                match done + 1 < commits {
                    true => _ = jobs.insert(next(), (start, done + 1)),
                    false => window.record_end("tool", SLOT_SHARES),
                }
            }
            let size = (window.limits(POOL, now).window / SLOT_SHARES) as usize;
            for _ in jobs.len()..size.min(SLOTS) {
                window.record_start("tool", SLOT_SHARES);
                jobs.insert(next(), (ms, 0));
            }
            assert!(jobs.len() >= FLOOR, "seed {seed}");
            sums[ms as usize / 1_000] += jobs.len();
        }
        sums.into_iter().map(|sum| sum / 1_000).collect()
    }

    #[test]
    fn a_backlog_saturates_a_node_of_any_speed_without_flooding_it() {
        for seed in 0..12 {
            let idle_ms = [4, 10, 40][seed as usize % 3];
            // With more jobs than this, commits only get slower.
            let knee = [2, 4, 12, 24][seed as usize % 4];
            let running = run(seed, idle_ms, 8, |jobs| idle_ms * jobs.max(knee) / knee);
            let expected = knee as usize..=(7 * knee as usize).max(3 * FLOOR);
            assert!(
                running[5..].iter().all(|it| expected.contains(it)),
                "seed {seed}: {running:?}"
            );
        }
    }

    #[test]
    fn a_backlog_slows_a_fast_node_by_no_larger_factor_than_a_slow_one() {
        const KNEE: u64 = 8;
        for (seed, idle_ms) in (0..).zip([2, 4, 40]) {
            let running = run(seed, idle_ms, 8, |jobs| idle_ms * jobs.max(KNEE) / KNEE);
            let most = running[5..].iter().max().unwrap();
            assert!(*most <= 5 * KNEE as usize, "seed {seed}: {running:?}");
        }
    }

    #[test]
    fn a_slow_disk_or_a_distant_leader_is_no_congestion() {
        assert_eq!(run(1, 100, 8, |_| 100)[10], SLOTS);
        for commits in [8, 60] {
            let after_a_change = run(1, 2, commits, |_| 100);
            assert!(after_a_change[55] > SLOTS * 3 / 4, "{after_a_change:?}");
        }
    }

    #[test]
    fn a_tool_is_minor_below_the_others_and_the_floor() {
        for (batch, chat, expected) in [(0, 0, false), (2, 1, true), (2, 2, false), (90, 16, false)]
        {
            let mut window = Window::default();
            window.record_start("batch", batch * SLOT_SHARES);
            window.record_start("chat", chat * SLOT_SHARES);
            assert_eq!(window.is_minor("chat", POOL), expected, "{batch}, {chat}");
        }
    }

    #[test]
    fn a_later_backlog_starts_at_the_floor_but_keeps_the_target() {
        let mut window = Window::default();
        window.record_claim(Duration::from_millis(2));
        let mut now = Instant::now();
        let mut round = |running, claim_ms: Option<u64>| {
            window.record_start("tool", running);
            if let Some(ms) = claim_ms {
                window.record_claim(Duration::from_millis(ms));
            }
            window.record_end("tool", running);
            now += WAIT_MAX;
            window.limits(POOL, now).window
        };
        let floor = FLOOR as u32 * SLOT_SHARES;
        assert!((0..40).fold(floor, |size, _| round(size, Some(100))) > 2 * floor);
        assert_eq!(round(0, None), floor);
        assert!(round(floor, Some(100)) > floor);
    }
}
