//! The cluster's time, which sessions, locks and events use.
//!
//! It does not depend on a single wall clock. The leader's time advances with the monotonic clock of its machine. It is
//! corrected only towards a time on which the wall clocks of most voters agree. Followers adopt the leader's time with
//! each heartbeat, so the next leader continues from there. A cluster with one voter uses its wall clock when it
//! starts. After that it follows the clock slowly, so that a jump of the clock neither ends sessions early nor stops
//! the time.
//!
//! The time stands still while no majority of the voters is connected, or while an entry fails to commit, because clients
//! cannot keep their sessions alive then.
//!
//! After such an outage it must jump forward. Before that, the leader writes the end of the outage to the log, so that
//! sessions do not end because of it (see `proposer`). Until then, the time continues from before the outage, and the
//! leader stamps no commands with it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use crate::runtime::{lock, planted};

/// Wall clocks agree if they differ by at most this, in milliseconds.
pub const CLOCKS_AGREE_MS: u64 = 2_000;
/// Time between two corrections.
const CORRECTION_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum age of a reading of another node's wall clock.
const READING_AGE_MAX: Duration = Duration::from_secs(5);
/// A shorter interruption, such as an election, counts like any other time. Followers must notice an outage before a leader
/// with a stalled disk steps down, so this plus [`COMMIT_WAIT_MAX_MS`] is less than the timeout in [`crate::disk`].
const OUTAGE_MIN: Duration = Duration::from_secs(3);
/// The time stops once an entry has waited this long for its commit, in milliseconds.
const COMMIT_WAIT_MAX_MS: u64 = 500;
/// Maximum difference that is not corrected, in milliseconds.
const IGNORED_MS: u64 = 20;

/// The wall clock of this machine, milliseconds since 1970. Replicated state must not depend on it.
pub fn wall_clock_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| {
            u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
        })
}

/// The clocks of a machine. Tests replace them.
pub trait Clocks: fmt::Debug + Send + Sync {
    /// Milliseconds since 1970. May jump, and may be wrong.
    fn wall_ms(&self) -> u64;
    /// Time since a fixed moment. Never jumps, and includes the time in which the machine sleeps.
    fn elapsed(&self) -> Duration;
}

/// The clocks of this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClocks;

impl Clocks for SystemClocks {
    fn wall_ms(&self) -> u64 {
        wall_clock_ms()
    }

    fn elapsed(&self) -> Duration {
        let since = clock_gettime(ClockId::Boottime);
        let (seconds, nanoseconds) = (u64::try_from(since.tv_sec), u32::try_from(since.tv_nsec));
        Duration::new(seconds.unwrap_or(0), nanoseconds.unwrap_or(0))
    }
}

/// Returns the voters if this node is the leader, else `None`.
type VotersIfLeader = Box<dyn Fn() -> Option<Vec<u64>> + Send + Sync>;
/// Returns the time of the last event that this node has applied, milliseconds since 1970; 0 if there is none.
type LastEvent = Box<dyn Fn() -> u64 + Send + Sync>;

/// The cluster's time on this node.
pub(crate) struct ClusterClock {
    local: u64,
    clocks: Arc<dyn Clocks>,
    voters_if_leader: OnceLock<VotersIfLeader>,
    last_event_ms: LastEvent,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The time at `since`, milliseconds since 1970.
    base_ms: u64,
    since: Duration,
    /// Speed in percent of the monotonic clock.
    speed: u64,
    /// The last correction. `None` until this node has led or followed, because it cannot know how long the cluster was
    /// down.
    corrected: Option<Duration>,
    /// How far the time must jump forward because of an outage, in milliseconds.
    outage_ms: Option<u64>,
    /// When this node was last connected to a majority, and the cluster's time then. At first, the start of the node and
    /// the last event.
    available: (Duration, u64),
    /// The latest term whose leader's time was adopted.
    term: u64,
    /// The last time that a leader has sent.
    leader_ms: u64,
    /// Readings of the wall clocks of other nodes, and when they arrived.
    others: BTreeMap<u64, (u64, Duration)>,
    /// The timestamps of this leader's uncommitted entries, oldest first.
    pending_ms: Vec<u64>,
}

impl State {
    fn time_ms(&self, now: Duration) -> u64 {
        let passed = now.saturating_sub(self.since).as_micros();
        let passed_ms = passed * u128::from(self.speed) / 100_000;
        let passed_ms = u64::try_from(passed_ms).unwrap_or(u64::MAX);
        self.base_ms.saturating_add(passed_ms)
    }

    fn set(&mut self, time_ms: u64, now: Duration, speed: u64) {
        (self.base_ms, self.since, self.speed) = (time_ms, now, speed);
    }

    fn is_outage(&self, now: Duration) -> bool {
        planted!(CountLostMajorities => return false);
        now.saturating_sub(self.available.0) >= OUTAGE_MIN
    }

    /// The time at which an entry became overdue, if one is.
    fn overdue_since_ms(&self, now: Duration) -> Option<u64> {
        let due_ms = self.pending_ms.first()? + COMMIT_WAIT_MAX_MS;
        (self.time_ms(now) > due_ms).then_some(due_ms)
    }

    /// The time that others see. It stands still during an outage.
    fn visible_ms(&self, now: Duration) -> u64 {
        if let Some(since_ms) = self.overdue_since_ms(now) {
            since_ms
        } else if self.is_outage(now) {
            self.available.1
        } else {
            self.time_ms(now)
        }
    }

    /// Record that this node is connected to a majority. After an outage, the time continues from before it.
    fn record_majority(&mut self, now: Duration) {
        if self.is_outage(now) {
            self.set(self.available.1, now, 100);
            self.corrected = None;
        }
        self.available = (now, self.time_ms(now));
    }

    /// Set the time unless it is later already.
    fn raise(&mut self, time_ms: u64, now: Duration) {
        self.available.1 = self.available.1.max(time_ms);
        if time_ms > self.time_ms(now) {
            self.set(time_ms, now, 100);
            // The difference was measured from the earlier time.
            self.outage_ms = None;
        }
    }
}

impl ClusterClock {
    /// Continue from the time of the last event that this node has applied.
    pub(crate) fn new(local: u64, clocks: Arc<dyn Clocks>, last_event_ms: LastEvent) -> Self {
        let (base_ms, since) = (last_event_ms(), clocks.elapsed());
        let state = State {
            base_ms,
            since,
            speed: 100,
            corrected: None,
            outage_ms: None,
            available: (since, base_ms),
            term: 0,
            leader_ms: 0,
            others: BTreeMap::new(),
            pending_ms: Vec::new(),
        };
        Self {
            local,
            clocks,
            voters_if_leader: OnceLock::new(),
            last_event_ms,
            state: Mutex::new(state),
        }
    }

    /// Set the function that returns the voters while this node is the leader.
    pub(crate) fn set_voters_source(&self, voters_if_leader: VotersIfLeader) {
        let _ = self.voters_if_leader.set(voters_if_leader);
    }

    /// Milliseconds since 1970. Never earlier than the last event.
    pub(crate) fn now_ms(&self) -> u64 {
        planted!(TrustWallClock => return self.clocks.wall_ms());
        let (state, now) = self.corrected_state();
        state.visible_ms(now)
    }

    /// The time at which the leader judges expiry. It doesn't pass an uncommitted entry, which may be the start of an outage:
    /// a session that had been reported as expired would come back afterwards.
    pub(crate) fn settled_ms(&self) -> u64 {
        let now_ms = self.now_ms();
        let oldest_ms = lock(&self.state).pending_ms.first().copied();
        oldest_ms.map_or(now_ms, |oldest_ms| oldest_ms.min(now_ms))
    }

    /// Record that this leader has proposed an entry with this timestamp.
    pub(crate) fn begin_entry(&self, stamp_ms: u64) {
        lock(&self.state).pending_ms.push(stamp_ms);
    }

    /// Record that such an entry was committed, or has failed.
    pub(crate) fn end_entry(&self, stamp_ms: u64, is_committed: bool) {
        let now = self.clocks.elapsed();
        let mut state = lock(&self.state);
        if let Some(position) = state.pending_ms.iter().position(|it| *it == stamp_ms) {
            state.pending_ms.remove(position);
        }
        // Only a correction ends an outage, because that needs recent readings of the other clocks.
        if is_committed && !state.is_outage(now) {
            state.record_majority(now);
        }
    }

    /// Whether the time stands still for an uncommitted entry.
    pub(crate) fn has_overdue_entry(&self) -> bool {
        let now = self.clocks.elapsed();
        lock(&self.state).overdue_since_ms(now).is_some()
    }

    /// The last time that a leader has sent.
    pub(crate) fn leader_ms(&self) -> u64 {
        lock(&self.state).leader_ms
    }

    /// The time for a new log entry. `None` during an outage and until its end is in the log, because the time is behind
    /// then, and delays that count from it would end early.
    pub(crate) fn stamp_ms(&self) -> Option<u64> {
        planted!(TrustWallClock => return Some(self.clocks.wall_ms()));
        let (state, now) = self.corrected_state();
        let is_behind = state.is_outage(now) || state.outage_ms.is_some();
        (!is_behind).then(|| state.time_ms(now))
    }

    /// The state after any correction that is due, and the reading of the monotonic clock.
    fn corrected_state(&self) -> (MutexGuard<'_, State>, Duration) {
        let now = self.clocks.elapsed();
        let last_event_ms = (self.last_event_ms)();
        let mut state = lock(&self.state);
        state.raise(last_event_ms, now);
        let is_due = |at: Duration| now.saturating_sub(at) >= CORRECTION_INTERVAL;
        // Writes wait for the end of an outage, so each reading looks for the majority.
        if state.corrected.is_none_or(is_due) || state.is_outage(now) {
            self.correct(&mut state, now, last_event_ms);
        }
        (state, now)
    }

    /// The wall clock of this machine, which is reported to the leader.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.clocks.wall_ms()
    }

    /// Whether a majority of the voters has responded to this leader in the last seconds.
    pub(crate) fn has_majority(&self) -> bool {
        self.now_ms();
        let since = lock(&self.state).available.0;
        self.clocks.elapsed().saturating_sub(since) <= 2 * CORRECTION_INTERVAL
    }

    /// This machine's wall clock minus the cluster's time, in milliseconds. An outage makes no difference.
    pub(crate) fn offset_ms(&self) -> i64 {
        self.now_ms();
        let time_ms = lock(&self.state).time_ms(self.clocks.elapsed());
        let offset = i128::from(self.clocks.wall_ms()) - i128::from(time_ms);
        i64::try_from(offset).unwrap_or(i64::MAX)
    }

    /// The time at which an outage of all nodes ended, if this leader must write it to the log.
    pub(crate) fn outage_end_ms(&self) -> Option<u64> {
        let time_ms = self.now_ms();
        let outage_ms = lock(&self.state).outage_ms?;
        Some(time_ms.saturating_add(outage_ms))
    }

    /// Jump to the end of an outage, which is in the log now.
    pub(crate) fn end_outage(&self, end_ms: u64) {
        let now = self.clocks.elapsed();
        let mut state = lock(&self.state);
        state.raise(end_ms, now);
        (state.outage_ms, state.corrected) = (None, Some(now));
    }

    /// Adopt the time of the leader of a term. The message may be late, and a new leader may be slightly behind the last
    /// one. The time never goes back because of that. It runs at half speed until the leader has caught up.
    pub(crate) fn adopt(&self, term: u64, leader_ms: u64) {
        let now = self.clocks.elapsed();
        let mut state = lock(&self.state);
        if term < state.term {
            return;
        }
        state.pending_ms.clear();
        // During an outage, a leader repeats the same time.
        if leader_ms > state.leader_ms {
            state.record_majority(now);
        }
        let time_ms = state.time_ms(now);
        let speed = if time_ms > leader_ms + IGNORED_MS {
            50
        } else {
            100
        };
        state.raise(leader_ms, now);
        state.set(time_ms.max(leader_ms), now, speed);
        // The leader's time may be behind, so a correction is due as soon as this node leads.
        state.corrected.get_or_insert(Duration::ZERO);
        (state.term, state.leader_ms, state.outage_ms) = (term, leader_ms, None);
    }

    /// Record a reading of the wall clock of another node.
    pub(crate) fn record_wall_clock(&self, node: u64, wall_ms: u64) {
        let now = self.clocks.elapsed();
        let mut state = lock(&self.state);
        // Without a quorum, openraft leaves responses unread. After the outage, they would suggest that no time has passed.
        let is_behind = state.is_outage(now) || state.outage_ms.is_some();
        let is_stale = is_behind
            && wall_ms.abs_diff(state.available.1) <= 2 * CLOCKS_AGREE_MS
            && wall_ms.abs_diff(self.wall_ms()) > CLOCKS_AGREE_MS;
        if !is_stale {
            state.others.insert(node, (wall_ms, now));
        }
    }

    fn correct(&self, state: &mut State, now: Duration, last_event_ms: u64) {
        state.outage_ms = None;
        let Some(voters) = self.voters_if_leader.get().and_then(|voters| voters()) else {
            return;
        };
        let mut connected = 1;
        let mut readings = vec![self.clocks.wall_ms()];
        let others = voters.iter().filter(|voter| **voter != self.local);
        readings.extend(others.filter_map(|voter| {
            let (wall_ms, at) = state.others.get(voter)?;
            let age = now.saturating_sub(*at);
            connected += usize::from(age <= CORRECTION_INTERVAL);
            (age <= READING_AGE_MAX)
                .then(|| wall_ms.saturating_add(u64::try_from(age.as_millis()).unwrap_or(0)))
        }));
        if 2 * connected > voters.len() && state.overdue_since_ms(now).is_none() {
            state.record_majority(now);
        }
        let time_ms = state.time_ms(now);
        let agreed_ms = majority_time(&mut readings, voters.len());
        if state.corrected.is_none() {
            // The first leader after a start. If the clocks do not agree on how long the cluster was down, it assumes the
            // shortest time that a clock suggests.
            let end_ms = agreed_ms.or(readings.first().copied()).unwrap_or(0);
            // A new cluster has no sessions that could end. A short time without a leader is no outage.
            let mut is_short = last_event_ms == 0 || end_ms <= time_ms + CLOCKS_AGREE_MS;
            planted!(CountOutages => is_short = true);
            if is_short {
                state.raise(end_ms, now);
                state.corrected = Some(now);
            } else {
                state.outage_ms = Some(end_ms.saturating_sub(time_ms));
            }
            return;
        }
        if state.is_outage(now) {
            return;
        }
        state.corrected = Some(now);
        let Some(agreed_ms) = agreed_ms else {
            // It is unknown which clock is right, so the time continues without correction.
            state.set(time_ms, now, 100);
            return;
        };
        if agreed_ms > time_ms.saturating_add(CLOCKS_AGREE_MS) && voters.len() > 1 {
            // The clocks did not agree when the cluster started, or the leader changed at that moment.
            state.outage_ms = Some(agreed_ms - time_ms);
            // The correction stays due, because a late message of the previous leader clears the outage.
            state.corrected = Some(Duration::ZERO);
            return;
        }
        let speed = match agreed_ms.abs_diff(time_ms) {
            0..=IGNORED_MS => 100,
            _ if agreed_ms > time_ms => 105,
            difference_ms if difference_ms <= CLOCKS_AGREE_MS || voters.len() == 1 => 95,
            // The time never goes back. It runs at half speed until the clocks have caught up.
            _ => 50,
        };
        state.set(time_ms, now, speed);
    }
}

/// The time on which a majority of the voters agrees: the middle reading of the largest set of clocks that agree.
fn majority_time(readings: &mut [u64], voters: usize) -> Option<u64> {
    readings.sort_unstable();
    let sets = (0..readings.len()).map(|first| {
        let limit = readings[first].saturating_add(CLOCKS_AGREE_MS);
        let end = readings.partition_point(|time| *time <= limit);
        &readings[first..end]
    });
    let largest = sets.max_by_key(|set| set.len())?;
    (largest.len() * 2 > voters).then(|| largest[largest.len() / 2])
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const START_MS: u64 = 1_000 * HOUR_MS;

    #[derive(Debug, Default)]
    struct Machine {
        wall_ms: AtomicU64,
        elapsed_ms: AtomicU64,
    }

    impl Clocks for Machine {
        fn wall_ms(&self) -> u64 {
            self.wall_ms.load(Ordering::Relaxed)
        }

        fn elapsed(&self) -> Duration {
            Duration::from_millis(self.elapsed_ms.load(Ordering::Relaxed))
        }
    }

    /// The clock of node 1, which is the leader, and the wall clocks of other nodes: node id, and milliseconds ahead of
    /// the true time.
    struct TestClock {
        machine: Arc<Machine>,
        clock: ClusterClock,
        others: Vec<(u64, i64)>,
        true_ms: u64,
    }

    impl TestClock {
        fn new(voters: u64, others: &[(u64, i64)]) -> Self {
            Self::after_outage(HOUR_MS, voters, others)
        }

        /// A cluster that starts some milliseconds after its last event.
        fn after_outage(outage_ms: u64, voters: u64, others: &[(u64, i64)]) -> Self {
            let machine = Arc::new(Machine::default());
            machine.wall_ms.store(START_MS, Ordering::Relaxed);
            let last_event_ms = START_MS - outage_ms;
            let clock = ClusterClock::new(1, machine.clone(), Box::new(move || last_event_ms));
            clock.set_voters_source(Box::new(move || Some((1..=voters).collect())));
            let mut test = Self {
                machine,
                clock,
                others: others.to_vec(),
                true_ms: START_MS,
            };
            test.advance(0);
            test
        }

        fn jump(&self, by_ms: i64) {
            let wall = self.machine.wall_ms();
            let wall = wall.saturating_add_signed(by_ms);
            self.machine.wall_ms.store(wall, Ordering::Relaxed);
        }

        /// Advance the time. Returns the cluster's time minus the true time, in milliseconds.
        fn advance(&mut self, seconds: u64) -> i64 {
            for second in 0..=seconds {
                let ms = if second == 0 { 0 } else { 1_000 };
                self.true_ms += ms;
                self.machine.wall_ms.fetch_add(ms, Ordering::Relaxed);
                self.machine.elapsed_ms.fetch_add(ms, Ordering::Relaxed);
                for (node, ahead_ms) in &self.others {
                    let wall = self.true_ms.saturating_add_signed(*ahead_ms);
                    self.clock.record_wall_clock(*node, wall);
                }
                if let Some(end_ms) = self.clock.outage_end_ms() {
                    self.clock.end_outage(end_ms);
                }
            }
            self.clock.now_ms() as i64 - self.true_ms as i64
        }
    }

    #[test]
    fn the_time_that_a_cluster_was_down_counts() {
        assert_eq!(TestClock::new(3, &[(2, 0), (3, 0)]).advance(0), 0);
        assert_eq!(TestClock::new(1, &[]).advance(0), 0);
    }

    #[test]
    fn the_time_jumps_only_after_the_end_of_an_outage_is_in_the_log() {
        let machine = Arc::new(Machine::default());
        machine.wall_ms.store(START_MS, Ordering::Relaxed);
        let last_event_ms = Arc::new(AtomicU64::new(START_MS - HOUR_MS));
        let last = last_event_ms.clone();
        let last = Box::new(move || last.load(Ordering::Relaxed));
        let clock = ClusterClock::new(1, machine.clone(), last);
        assert_eq!(clock.outage_end_ms(), None, "the node does not lead");
        clock.set_voters_source(Box::new(|| Some(vec![1, 2, 3])));
        clock.record_wall_clock(2, START_MS);
        assert_eq!(clock.outage_end_ms(), Some(START_MS));
        machine.elapsed_ms.store(500, Ordering::Relaxed);
        assert_eq!(clock.now_ms(), START_MS - HOUR_MS + 500);
        // Every node takes the time from the event, and then from the clocks.
        last_event_ms.store(START_MS, Ordering::Relaxed);
        machine.wall_ms.store(START_MS + 500, Ordering::Relaxed);
        assert_eq!(clock.now_ms(), START_MS + 500);
    }

    #[test]
    fn slow_commits_are_no_outage() {
        let mut test = TestClock::new(3, &[(2, 0), (3, 0)]);
        for _ in 0..10 {
            let stamp_ms = test.clock.stamp_ms().unwrap();
            test.clock.begin_entry(stamp_ms);
            test.advance(2);
            test.clock.end_entry(stamp_ms, true);
            assert_eq!(test.clock.now_ms(), test.true_ms);
        }
    }

    #[test]
    fn the_successor_of_a_stalled_leader_ends_its_outage() {
        let mut test = TestClock::new(3, &[(2, 0), (3, 0)]);
        let successor = ClusterClock::new(2, test.machine.clone(), Box::new(|| START_MS));
        test.clock.begin_entry(START_MS);
        for _ in 0..4 {
            test.advance(1);
            successor.adopt(1, test.clock.now_ms());
        }
        successor.set_voters_source(Box::new(|| Some(vec![1, 2, 3])));
        successor.record_wall_clock(3, test.true_ms);
        assert_eq!(successor.outage_end_ms(), Some(test.true_ms));
    }

    #[test]
    fn a_stalled_entry_is_an_outage_that_a_slow_write_can_end() {
        let mut test = TestClock::new(1, &[]);
        test.clock.begin_entry(START_MS);
        for _ in 0..4 {
            test.advance(1);
            assert_eq!(test.clock.settled_ms(), START_MS);
        }
        test.clock.end_entry(START_MS, true);
        assert_eq!(test.clock.stamp_ms(), None);
        let end_ms = test.clock.outage_end_ms().unwrap();
        for _ in 0..20 {
            test.machine.elapsed_ms.fetch_add(1_000, Ordering::Relaxed);
            test.jump(1_000);
            test.clock.now_ms();
        }
        test.clock.end_outage(end_ms);
        assert!(test.clock.stamp_ms() >= Some(end_ms));
    }

    #[test]
    fn the_time_stands_still_without_a_majority() {
        let mut test = TestClock::new(3, &[(2, 0), (3, 0)]);
        let others = std::mem::take(&mut test.others);
        assert!(test.clock.has_majority());
        test.advance(3);
        assert_eq!(test.clock.now_ms(), test.true_ms, "a short time counts");
        test.advance(3_600);
        assert!(!test.clock.has_majority());
        let stopped_ms = test.clock.now_ms();
        assert!(stopped_ms < START_MS + 5_000, "{stopped_ms}");
        assert_eq!(test.clock.outage_end_ms(), None);
        for (node, _) in &others {
            test.clock.record_wall_clock(*node, test.true_ms);
        }
        test.machine.elapsed_ms.fetch_add(1_000, Ordering::Relaxed);
        test.machine.wall_ms.fetch_add(1_000, Ordering::Relaxed);
        test.true_ms += 1_000;
        assert_eq!(test.clock.now_ms(), stopped_ms);
        assert_eq!(test.clock.outage_end_ms(), Some(test.true_ms));
        test.others = others;
        assert_eq!(test.advance(1), 0);
    }

    #[test]
    fn nothing_is_stamped_from_the_start_of_an_outage_until_its_end_is_in_the_log() {
        let mut test = TestClock::new(3, &[(2, 0), (3, 0)]);
        assert_eq!(test.clock.stamp_ms(), Some(START_MS));
        test.others.clear();
        test.advance(30);
        assert_eq!(test.clock.stamp_ms(), None);
        // The majority returns between two corrections.
        test.clock.record_wall_clock(2, test.true_ms);
        assert_eq!(test.clock.stamp_ms(), None);
        assert_eq!(test.clock.outage_end_ms(), Some(test.true_ms));
        test.clock.end_outage(test.true_ms);
        assert_eq!(test.clock.stamp_ms(), Some(test.true_ms));
    }

    #[test]
    fn a_follower_knows_that_its_leader_had_no_majority() {
        let machine = Arc::new(Machine::default());
        machine.wall_ms.store(START_MS + HOUR_MS, Ordering::Relaxed);
        let clock = ClusterClock::new(1, machine.clone(), Box::new(|| START_MS));
        clock.adopt(1, START_MS);
        for seconds in 1..=3_600 {
            machine.elapsed_ms.store(seconds * 1_000, Ordering::Relaxed);
            clock.adopt(1, START_MS);
        }
        assert_eq!(clock.now_ms(), START_MS);
        clock.set_voters_source(Box::new(|| Some(vec![1, 2, 3])));
        clock.record_wall_clock(2, START_MS + HOUR_MS);
        assert_eq!(clock.outage_end_ms(), Some(START_MS + HOUR_MS));
    }

    #[test]
    fn a_late_message_does_not_hide_an_outage_from_the_new_leader() {
        let machine = Arc::new(Machine::default());
        machine.wall_ms.store(START_MS + HOUR_MS, Ordering::Relaxed);
        machine.elapsed_ms.store(HOUR_MS, Ordering::Relaxed);
        let clock = ClusterClock::new(1, machine, Box::new(|| START_MS));
        clock.set_voters_source(Box::new(|| Some(vec![1, 2, 3])));
        clock.record_wall_clock(2, START_MS + HOUR_MS);
        for _ in 0..2 {
            clock.adopt(1, START_MS);
            assert_eq!(clock.stamp_ms(), None);
        }
    }

    #[test]
    fn a_late_message_does_not_turn_the_time_back() {
        let machine = Arc::new(Machine::default());
        let clock = ClusterClock::new(1, machine.clone(), Box::new(|| 0));
        clock.adopt(3, START_MS);
        let mut last = START_MS;
        for passed_ms in (100..10_000).step_by(100) {
            machine.elapsed_ms.store(passed_ms, Ordering::Relaxed);
            // From the third second on, a new leader is 600 ms behind the last one.
            let behind_ms = if passed_ms < 3_000 { 0 } else { 600 };
            let late_ms = if passed_ms % 1_000 == 0 { 90 } else { 0 };
            let term = if passed_ms < 3_000 { 3 } else { 4 };
            clock.adopt(term, START_MS + passed_ms - behind_ms - late_ms);
            clock.adopt(2, START_MS + HOUR_MS);
            let now_ms = clock.now_ms();
            assert!(now_ms > last, "after {passed_ms} ms");
            last = now_ms;
        }
        let leader_ms = START_MS + 9_900 - 600;
        assert!(last.abs_diff(leader_ms) <= 100, "{last}");
    }

    #[test]
    fn a_short_outage_counts_at_once() {
        let mut test = TestClock::after_outage(1_500, 3, &[(2, 0), (3, 0)]);
        assert_eq!(test.advance(0), 0);
    }

    #[test]
    fn a_follower_that_becomes_the_leader_continues_without_a_jump() {
        let machine = Arc::new(Machine::default());
        machine.wall_ms.store(START_MS, Ordering::Relaxed);
        let clock = ClusterClock::new(1, machine, Box::new(|| START_MS - HOUR_MS));
        clock.adopt(1, START_MS - 1_500);
        clock.set_voters_source(Box::new(|| Some(vec![1, 2, 3])));
        clock.record_wall_clock(2, START_MS);
        assert_eq!(clock.now_ms(), START_MS - 1_500);
    }

    #[test]
    fn one_wrong_clock_of_three_changes_nothing() {
        let mut test = TestClock::new(3, &[(2, 0), (3, 0)]);
        for jump in [2 * HOUR_MS as i64, -3 * HOUR_MS as i64] {
            test.jump(jump);
            assert!(test.advance(60).abs() <= 100, "{:?}", test.clock.state);
        }
        let mut test = TestClock::new(3, &[(2, -8 * HOUR_MS as i64), (3, 0)]);
        assert!(test.advance(60).abs() <= 100, "{:?}", test.clock.state);
    }

    #[test]
    fn two_clocks_that_differ_leave_the_time_alone() {
        let mut test = TestClock::new(3, &[(2, 0), (3, 0)]);
        test.others.pop();
        test.jump(2 * HOUR_MS as i64);
        assert!(test.advance(600).abs() <= 100, "{:?}", test.clock.state);
    }

    #[test]
    fn without_agreement_a_start_takes_the_earliest_clock() {
        assert_eq!(TestClock::new(3, &[(2, 2 * HOUR_MS as i64)]).advance(0), 0);
        let offset_ms = -(HOUR_MS as i64) / 2;
        assert_eq!(TestClock::new(3, &[(2, offset_ms)]).advance(0), offset_ms);
    }

    #[test]
    fn a_time_that_is_ahead_runs_slowly_and_never_goes_back() {
        let mut test = TestClock::new(3, &[(2, 0), (3, 0)]);
        test.clock.adopt(1, START_MS + 60_000);
        let mut last = test.clock.now_ms();
        for _ in 0..200 {
            test.advance(1);
            let now = test.clock.now_ms();
            assert!(now > last, "the time has stopped");
            last = now;
        }
        assert!(test.advance(1).abs() <= 100, "{:?}", test.clock.state);
    }

    #[test]
    fn a_cluster_of_one_follows_a_jump_slowly() {
        let mut test = TestClock::new(1, &[]);
        test.jump(2 * HOUR_MS as i64);
        let ahead = test.advance(3);
        assert!((0..=300).contains(&ahead), "{ahead}");
        test.jump(-2 * HOUR_MS as i64);
        assert!(test.advance(60).abs() <= 100, "{:?}", test.clock.state);
    }

    #[test]
    fn most_voters_must_agree() {
        assert_eq!(majority_time(&mut [5, 9_000, 10_000], 3), Some(10_000));
        assert_eq!(majority_time(&mut [5, 9_000], 3), None);
        assert_eq!(majority_time(&mut [5, 9_000, 10_000], 5), None);
        assert_eq!(majority_time(&mut [7], 1), Some(7));
        assert_eq!(majority_time(&mut [], 1), None);
    }

    #[test]
    fn a_response_from_before_an_outage_does_not_end_it() {
        let mut test = TestClock::after_outage(0, 3, &[(2, 0)]);
        assert!(test.clock.stamp_ms().is_some());
        test.others.clear();
        test.advance(3_600);
        test.clock.record_wall_clock(2, START_MS + 1);
        assert_eq!(test.clock.stamp_ms(), None);
        test.clock.record_wall_clock(2, START_MS + HOUR_MS);
        assert_eq!(test.clock.outage_end_ms(), Some(START_MS + HOUR_MS));
        test.clock.record_wall_clock(2, START_MS + 2);
        assert_eq!(test.clock.outage_end_ms(), Some(START_MS + HOUR_MS));
    }
}
