//! Congestion control for backlogs. Jobs that a node claims faster than it can run them only wait in its threads and in the
//! commit queue, in front of everybody else's requests. In the log, they wait their turn.
//!
//! The *delay* is the time of a claim plus the time that a job waits inside a worker. Each tool with a backlog has a *window*
//! of running jobs, which grows while the delay is near that of an idle node, and shrinks to the pool's floor otherwise.
//! Beyond its window, a tool still gets one job in each *round* of two delays in which none has started. So jobs that only
//! wait, for a model or for their children, keep starting whatever the delay is.
//!
//! Few jobs make small log entries, which cost more per write. So while the delay is too long, a backlog's writes wait for
//! a common batch, once per delay. They would have spent that time in queues anyway, where others would wait behind them.
//!
//! Amounts are in shares of a slot. There is no clock here: callers pass `now`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::workers::{Capacity, Pacing};
use crate::job_leader::SLOT_SHARES;
use crate::runtime::Instant;

/// A tool has a backlog from this many ready jobs on. Smaller bursts are soon over, and their callers usually wait for them.
const BACKLOG_MIN: u64 = 100;
/// The target delay, as a multiple of the fastest claim. With group commit, a claim also waits for the entries in flight.
const TARGET_FACTOR: u32 = 3;
/// Added to the target, because nobody notices so little.
const TARGET_SLACK: Duration = Duration::from_millis(10);
/// The limits of a round, so that neither a fast disk nor an election decides the pace.
const ROUND_MIN: Duration = Duration::from_millis(5);
const ROUND_MAX: Duration = Duration::from_secs(1);
/// The longest that a write waits for its batch.
const BATCH_INTERVAL_MAX: Duration = Duration::from_millis(40);
/// A delay that lasts this long at the floor has another cause, such as a more distant leader, and becomes acceptable.
const PATIENCE: Duration = Duration::from_secs(30);

/// Replaces [`Pacer::room`] for a tool that returns streams, which isn't paced. Their readers are waiting, and a busy node
/// sends their items in batches, so running fewer at once would cost throughput. `None` if an ordinary request suffices.
pub(super) fn room_for_streams(ready: u64, pacing: Pacing) -> Option<u32> {
    (ready > u64::from(pacing.floor / SLOT_SHARES)).then_some(u32::MAX)
}

/// Decides how many jobs of each backlog one pool may claim.
#[derive(Default)]
pub(super) struct Pacer {
    /// What each tool's jobs take, from their reservation until their end is committed.
    running: BTreeMap<String, u32>,
    windows: BTreeMap<String, Window>,
    fastest_claim: Option<Duration>,
}

struct Window {
    size: u32,
    last_start: Instant,
    round_began: Instant,
    round: Duration,
    /// The most that has run in this round.
    peak: u32,
    /// The number of the pool's claims in this round, and their total time.
    claims: u32,
    claim_time: Duration,
    /// Since when the delay has been too long although the window is at its floor.
    stuck_since: Instant,
    accepted_delay: Duration,
    /// Whether the last round used at least half of the floor. Otherwise, the tool's jobs wait for something else.
    was_busy: bool,
    /// The time between batches of writes. None if the last round kept up.
    batch_interval: Option<Duration>,
    next_batch: Instant,
}

impl Pacer {
    pub(super) fn record_start(&mut self, tool: &str, shares: u32, now: Instant) {
        let running = self.running.entry(tool.to_owned()).or_default();
        *running += shares;
        if let Some(window) = self.windows.get_mut(tool) {
            window.last_start = now;
            window.peak = window.peak.max(*running);
        }
    }

    pub(super) fn record_end(&mut self, tool: &str, shares: u32) {
        match self.running.get_mut(tool) {
            Some(running) if *running > shares => *running -= shares,
            _ => _ = self.running.remove(tool),
        }
    }

    pub(super) fn record_claim(&mut self, time: Duration) {
        self.fastest_claim = Some(self.fastest_claim.map_or(time, |it| it.min(time)));
        for window in self.windows.values_mut() {
            window.claims = window.claims.saturating_add(1);
            window.claim_time += time;
        }
    }

    /// How much more a tool with this many ready jobs may start now. `None` if it has no backlog.
    pub(super) fn room(
        &mut self,
        tool: &str,
        ready: u64,
        pacing: Pacing,
        now: Instant,
    ) -> Option<u32> {
        if ready < BACKLOG_MIN {
            self.windows.remove(tool);
            return None;
        }
        let running = self.running.get(tool).copied().unwrap_or(0);
        let target = self.fastest_claim.unwrap_or_default() * TARGET_FACTOR + TARGET_SLACK;
        let window = self.windows.entry(tool.to_owned()).or_insert(Window {
            size: running.max(pacing.floor),
            last_start: now,
            round_began: now,
            round: target.min(ROUND_MAX),
            peak: running,
            claims: 0,
            claim_time: Duration::ZERO,
            stuck_since: now,
            accepted_delay: Duration::ZERO,
            was_busy: false,
            batch_interval: None,
            next_batch: now,
        });
        if window.claims > 0 && now >= window.round_began + window.round {
            window.resize(target, pacing, now);
            window.peak = running;
        }
        // Whole slots, so that quick jobs are fetched in batches.
        let slots = window.size.saturating_sub(running) / SLOT_SHARES;
        let is_due = now >= window.last_start + window.round;
        Some(slots.max(is_due.into()) * SLOT_SHARES)
    }

    /// When a tool next gets room although none of its jobs has ended.
    pub(super) fn next_opening(&self, now: Instant) -> Option<Instant> {
        let openings = self.windows.values().map(|it| it.last_start + it.round);
        openings.filter(|time| *time > now).min()
    }

    /// When a job of this tool should propose a write. `None` means now.
    pub(super) fn batch_time(&mut self, tool: &str, now: Instant) -> Option<Instant> {
        let window = self.windows.get_mut(tool).filter(|it| it.is_busy(now))?;
        let interval = window.batch_interval?;
        if window.next_batch < now {
            let overdue_ns = (now - window.next_batch).as_nanos() % interval.as_nanos();
            window.next_batch = now + (interval - Duration::from_nanos(overdue_ns as u64));
        }
        Some(window.next_batch)
    }

    /// Whether a new job may start ahead of a backlog that waits for its window, and not for slots.
    ///
    /// The floor is what one request to the leader could bring too. It keeps a burst from landing on a single node, and
    /// leaves the last slots to the leader's rotation.
    pub(super) fn may_overtake(&self, tool: &str, capacity: &Capacity, now: Instant) -> bool {
        let running = self.running.get(tool).copied().unwrap_or(0);
        let has_room = |pacing: Pacing| running < pacing.floor && capacity.shares > pacing.floor;
        capacity.pacing.is_some_and(has_room) && self.windows.values().any(|it| it.is_busy(now))
    }
}

impl Window {
    /// Without claims, no round ends, so the last one's findings expire.
    fn is_busy(&self, now: Instant) -> bool {
        self.was_busy && now < self.round_began + self.round + ROUND_MAX
    }

    /// End a round that has had claims.
    fn resize(&mut self, target: Duration, pacing: Pacing, now: Instant) {
        let claim_time = std::mem::take(&mut self.claim_time) / std::mem::take(&mut self.claims);
        let delay = claim_time + pacing.worker_lag;
        let keeps_up = delay <= target.max(self.accepted_delay);
        // Only the part of a window that was used says anything about the node.
        self.size = match keeps_up {
            true => self.size.max(self.peak + self.peak / 8 + SLOT_SHARES),
            false => pacing.floor.max(self.size.min(self.peak) / 8 * 7),
        };
        if keeps_up || self.size > pacing.floor {
            self.stuck_since = now;
        } else if now >= self.stuck_since + PATIENCE {
            self.accepted_delay = delay * 5 / 4;
        }
        self.was_busy = self.peak >= pacing.floor / 2;
        self.batch_interval = (!keeps_up).then_some(delay.min(BATCH_INTERVAL_MAX));
        self.round_began = now;
        self.round = (delay * 2).clamp(ROUND_MIN, ROUND_MAX);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const FLOOR: usize = 16;
    const SLOTS: usize = 190;
    const PACING: Pacing = Pacing {
        floor: FLOOR as u32 * SLOT_SHARES,
        worker_lag: Duration::ZERO,
    };

    /// Runs an endless backlog whose jobs take `commits` commits each, and returns the mean number of running jobs in each
    /// second. `commit_ms` gets the number of running jobs.
    fn run(seed: u64, idle_ms: u64, commits: u32, commit_ms: impl Fn(u64) -> u64) -> Vec<usize> {
        let (mut pacer, mut random) = (Pacer::default(), StdRng::seed_from_u64(seed));
        pacer.record_claim(Duration::from_millis(idle_ms));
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
                    pacer.record_claim(Duration::from_millis(ms - start));
                }
                match done + 1 < commits {
                    true => _ = jobs.insert(next(), (start, done + 1)),
                    false => pacer.record_end("tool", SLOT_SHARES),
                }
            }
            let room = pacer.room("tool", BACKLOG_MIN, PACING, now).unwrap() / SLOT_SHARES;
            for _ in 0..(room as usize).min(SLOTS - jobs.len()) {
                pacer.record_start("tool", SLOT_SHARES, now);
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
    fn a_slow_disk_or_a_distant_leader_is_no_congestion() {
        assert_eq!(run(1, 100, 8, |_| 100)[10], SLOTS);
        for commits in [8, 60] {
            let after_a_change = run(1, 2, commits, |_| 100);
            assert!(after_a_change[55] > SLOTS * 3 / 4, "{after_a_change:?}");
        }
    }

    fn ms(number: u64) -> Duration {
        Duration::from_millis(number)
    }

    /// A pacer at the end of a backlog's first round, and that time.
    fn after_a_round(running: usize, delay_ms: u64) -> (Pacer, Instant) {
        let (mut pacer, began) = (Pacer::default(), Instant::now());
        pacer.record_claim(ms(2));
        pacer.room("batch", BACKLOG_MIN, PACING, began);
        pacer.record_start("batch", running as u32 * SLOT_SHARES, began);
        pacer.record_claim(ms(delay_ms));
        let now = began + ms(100);
        pacer.room("batch", BACKLOG_MIN, PACING, now);
        (pacer, now)
    }

    /// A pacer whose tool `batch` has its next batch in 20 ms, and the current time.
    pub(in crate::jobs) fn congested() -> (Pacer, Instant) {
        let (mut pacer, now) = after_a_round(FLOOR, 25);
        pacer.windows.get_mut("batch").unwrap().next_batch = now + ms(20);
        (pacer, now)
    }

    #[test]
    fn only_a_congested_backlog_batches_its_writes() {
        for (delay_ms, interval_ms) in [(25, 25), (900, 40)] {
            let (mut pacer, began) = after_a_round(FLOOR, delay_ms);
            let mut batches = std::collections::BTreeSet::new();
            for now in (0..1_000).map(|it| began + ms(it)) {
                let batch = pacer.batch_time("batch", now).unwrap();
                assert!((now..=now + ms(interval_ms)).contains(&batch));
                batches.insert(batch);
                assert_eq!(pacer.batch_time("chat", now), None);
            }
            assert!(batches.len().abs_diff((1_000 / interval_ms) as usize) <= 1);
            assert_eq!(pacer.batch_time("batch", began + 2 * ROUND_MAX), None);
            pacer.room("batch", BACKLOG_MIN - 1, PACING, began);
            assert_eq!(pacer.batch_time("batch", began), None);
        }
        // It keeps up, or it runs few jobs.
        for (running, delay_ms) in [(FLOOR, 5), (1, 25)] {
            let (mut pacer, now) = after_a_round(running, delay_ms);
            assert_eq!(pacer.batch_time("batch", now), None);
        }
    }

    #[test]
    fn a_few_jobs_overtake_a_busy_backlog_while_slots_are_plenty() {
        let free = |slots: usize| Capacity {
            shares: slots as u32 * SLOT_SHARES,
            pacing: Some(PACING),
            ..Capacity::default()
        };
        let (mut pacer, now) = after_a_round(FLOOR, 25);
        assert!(pacer.may_overtake("chat", &free(SLOTS), now));
        assert!(!pacer.may_overtake("chat", &free(FLOOR), now));
        pacer.record_start("chat", PACING.floor, now);
        assert!(!pacer.may_overtake("chat", &free(SLOTS), now));

        let (limited, now) = after_a_round(1, 25);
        assert!(!limited.may_overtake("chat", &free(SLOTS), now));
    }

    #[test]
    fn jobs_that_only_wait_fill_the_pool_even_under_congestion() {
        assert_eq!(run(1, 8, u32::MAX, |_| 8)[1], SLOTS);
        assert_eq!(run(1, 2, u32::MAX, |_| 50)[25], SLOTS);
    }
}
