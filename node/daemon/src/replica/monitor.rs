//! Periodically checks that a leader is reachable, and updates the replica's metrics.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use snakepit_machine::wording::FEWER_SESSIONS;
use snakepit_raft::{GroupStatus, ReadError, Role};
use tokio_util::sync::CancellationToken;

use crate::locks::Locked as _;
use crate::replica::Replica;

/// How often to check for a leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often to reassess the node's health while it is unready, or waits for the leader.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for the leader to confirm a read. A node whose reads are merely slow stays ready.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a confirmed read counts as proof that there is a leader.
const CONFIRMATION_MAX_AGE: Duration = CHECK_INTERVAL.saturating_add(CONFIRM_TIMEOUT);

/// The state behind the cluster membership metrics.
#[derive(Default)]
struct MemberMetrics {
    /// How many log entries each member is behind. A metric can't be removed, so a member's count is reset to 0 when
    /// the member leaves or this node stops leading.
    lag_by_member: BTreeMap<u64, u64>,
    /// When this process first saw the current membership change.
    changing_since: Option<Instant>,
}

impl MemberMetrics {
    fn record(&mut self, status: &GroupStatus, spare_voters: i64) {
        let voters = status.members.iter().filter(|member| member.voter).count();
        metrics::gauge!("snakepit_voters").set(voters as f64);
        metrics::gauge!("snakepit_voters_spare").set(spare_voters as f64);
        let is_changing = status.members.iter().any(|it| !it.change.is_empty());
        self.changing_since = is_changing.then(|| self.changing_since.unwrap_or_else(Instant::now));
        let change_time = self
            .changing_since
            .map_or(Duration::ZERO, |since| since.elapsed());
        metrics::gauge!("snakepit_change_seconds").set(change_time.as_secs_f64());
        self.lag_by_member
            .values_mut()
            .for_each(|entries| *entries = 0);
        if status.role == Role::Leader {
            let last = status.last_log.unwrap_or(0);
            self.lag_by_member
                .extend(status.members.iter().map(|member| {
                    let missing = last.saturating_sub(member.matched.unwrap_or(0));
                    (member.id, missing)
                }));
        }
        for (node, entries) in &self.lag_by_member {
            let gauge = metrics::gauge!("snakepit_member_behind", "node" => node.to_string());
            gauge.set(*entries as f64);
        }
    }
}

impl Replica {
    /// Whether a leader has confirmed one of this node's reads in the last few seconds. Checking the last known leader
    /// isn't enough, because a partitioned node still reports one.
    pub(crate) fn leader_confirmed(&self) -> bool {
        self.confirmed_read_age()
            .is_some_and(|age| age < CONFIRMATION_MAX_AGE)
    }

    /// Asks the leader to confirm a read. Returns whether it did so in time.
    pub(crate) async fn confirm_leader(&self, timeout: Duration) -> bool {
        let started = Instant::now();
        let barrier = self.catch_up((started + timeout).into()).await;
        let is_behind = matches!(barrier, Err(ReadError::Deadline));
        self.health.is_behind.store(is_behind, Ordering::Relaxed);
        barrier.map(|_| self.record_confirmed_read(started)).is_ok()
    }

    /// Whether the leader can reach this node. A firewall may only allow connections in the other direction.
    pub(crate) fn is_reachable_from_leader(&self) -> bool {
        let limit = CONFIRMATION_MAX_AGE
            + Duration::from_millis(self.settings.raft.election_timeout_max_ms);
        self.group
            .leader_silence()
            .is_some_and(|silence| silence < limit)
    }

    /// Returns the time since this node was last known to have all acknowledged writes.
    pub(crate) fn confirmed_read_age(&self) -> Option<Duration> {
        let latest = self.confirmed_read.locked();
        latest.map(|started| started.elapsed())
    }

    /// Records that the leader confirmed a read that began at `started`.
    pub(super) fn record_confirmed_read(&self, started: Instant) {
        let mut latest = self.confirmed_read.locked();
        *latest = (*latest).max(Some(started));
    }
}

/// Checks for a leader and updates the metrics periodically, until `stop`.
pub(crate) async fn run(replica: Arc<Replica>, stop: CancellationToken) {
    let mut was_near_limit = false;
    // A starting node gets as long to find a leader as a running one.
    let grace_end = Instant::now() + CONFIRMATION_MAX_AGE;
    let mut members = MemberMetrics::default();
    loop {
        let mut confirmation = pin!(replica.confirm_leader(CONFIRM_TIMEOUT));
        while tokio::time::timeout(RECHECK_INTERVAL, &mut confirmation)
            .await
            .is_err()
        {
            replica.update_health(grace_end);
        }
        replica.group.leader_silence();
        replica.update_health(grace_end);
        let (status, head) = (replica.group.status(), replica.state.head());
        let set = |name: &'static str, value: u64| metrics::gauge!(name).set(value as f64);
        let is_leader = u64::from(status.role == Role::Leader);
        let index = |name, index: Option<u64>| set(name, index.unwrap_or(0));
        set("snakepit_ready", replica.can_serve_sessions().into());
        set("snakepit_raft_term", status.term);
        set("snakepit_raft_leader", is_leader);
        index("snakepit_raft_last_log_index", status.last_log);
        index("snakepit_raft_committed_index", status.committed);
        index("snakepit_raft_applied_index", status.applied);
        index("snakepit_raft_snapshot_index", status.snapshot);
        index("snakepit_raft_purged_index", status.purged);
        set("snakepit_events", head.position);
        set("snakepit_machine_version", head.machine_version.into());
        set("snakepit_sessions", head.sessions);
        let backup = replica.last_backup().await;
        set("snakepit_backup_timestamp_seconds", backup.time_ms / 1_000);
        members.record(&status, replica.group.spare_voters());
        check_session_count(&replica, head.sessions, &mut was_near_limit);
        let interval = if replica.can_serve_sessions() {
            CHECK_INTERVAL
        } else {
            RECHECK_INTERVAL
        };
        let pause = tokio::time::sleep(interval);
        if stop.run_until_cancelled(pause).await.is_none() {
            return;
        }
    }
}

/// Updates the session and clock metrics. Warns once each time the session count approaches its limit.
fn check_session_count(replica: &Replica, sessions: u64, was_near_limit: &mut bool) {
    let sessions_max = replica.settings.limits.sessions_max;
    let offset_ms = replica.group.status().clock_offset_ms;
    metrics::gauge!("snakepit_clock_offset_seconds").set(offset_ms as f64 / 1_000.0);
    metrics::gauge!("snakepit_sessions_used_ratio").set(sessions as f64 / sessions_max as f64);
    let is_near_limit = sessions.saturating_mul(100)
        >= sessions_max.saturating_mul(replica.settings.session.warn_percent);
    if !std::mem::replace(was_near_limit, is_near_limit) && is_near_limit {
        tracing::warn!(
            sessions,
            sessions_max,
            "the cluster is close to its session limit; hint: {FEWER_SESSIONS}, or raise limits.sessions_max"
        );
    }
}
