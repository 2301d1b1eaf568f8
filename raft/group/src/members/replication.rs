//! Reports when writes can't commit, and leaves leadership to others while only they can replicate.
//!
//! A stall alone causes no election, because a slow disk or a large entry would stall the next leader too. A node gives way
//! only while probes show that its links are at fault, and that the others' links work.
//!
//! A transfer needs a follower that has caught up, so the leader falls silent instead. To Raft and to leases, that is
//! ordinary message loss. It has the longest log and would win again, so it starts no elections either.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use futures_util::future::join;
use openraft::async_runtime::WatchReceiver as _;

use crate::disk::SAMPLE_INTERVAL;
use crate::group::Group;
use crate::link_probe::Link;
use crate::progress::Position;
use crate::runtime::{self, lock, planted};

/// How long nothing commits before the leader probes its links. With the time of a probe, this lets followers notice the
/// outage (see [`crate::clock`]) before one of them takes over.
const SUSPECT_AFTER: Duration = Duration::from_millis(1_500);
/// How long nothing commits before nodes are unready. A stalled disk, which is the better diagnosis, shows earlier.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Keeps probes from crowding a slow link.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// Why writes through a node don't commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteProblem {
    /// Whether the whole cluster commits nothing, so that no other node can do better.
    pub is_stalled: bool,
    lossy: BTreeSet<u64>,
}

impl fmt::Display for WriteProblem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if self.is_stalled {
            parts.push("writes are pending, but none commits".to_owned());
        }
        if !self.lossy.is_empty() {
            let nodes: Vec<_> = self.lossy.iter().map(|id| format!("node {id}")).collect();
            parts.push(format!(
                "large messages to {} are lost, which suggests a wrong MTU",
                nodes.join(" and ")
            ));
        }
        formatter.write_str(&parts.join(": "))
    }
}

impl Group {
    /// Why writes through this node don't commit, even if it has a leader that confirms reads.
    pub fn write_problem(&self) -> Option<WriteProblem> {
        let links = &self.inner.channels.links;
        let (is_stalled, lossy) = (self.has_waited(STALL_TIMEOUT), links.lossy());
        let leader = self.inner.leadership.leader();
        let cannot_forward = leader.is_some_and(|leader| lossy.contains(&leader));
        let is_silent_leader = self.is_leading() && links.is_giving_way();
        (is_stalled || cannot_forward || is_silent_leader)
            .then_some(WriteProblem { is_stalled, lossy })
    }

    /// This machine's clock offset. While the leader's time stands still, a follower has nothing to compare its clock
    /// with, so it reports the last offset from before.
    pub(crate) fn clock_offset_ms(&self) -> i64 {
        match !self.is_leading() && self.has_waited(SUSPECT_AFTER) {
            true => lock(&self.inner.progress).clock_offset_ms,
            false => self.inner.channels.reports.clock.offset_ms(),
        }
    }

    /// Run until the group stops.
    pub(crate) async fn watch_replication(self) {
        planted!(IgnoreStalledCommits => return);
        let watch = join(self.sample_progress(), self.probe_suspect_links());
        self.inner.stop.run_until_cancelled(watch).await;
    }

    fn is_leading(&self) -> bool {
        self.inner.leadership.leader() == Some(self.local().id())
    }

    fn progress_position(&self) -> Option<Position> {
        let clock = &self.inner.channels.reports.clock;
        if self.inner.leadership.leader()? != self.local().id() {
            return Some(Position::LeaderTime(clock.leader_ms()));
        }
        let (is_overdue, applied) = (clock.has_overdue_entry(), self.applied_index().get());
        let receiver = self.inner.raft.metrics();
        let metrics = receiver.borrow_watched();
        let committed = metrics.local_committed.as_ref().map_or(0, |id| id.index());
        let is_pending = is_overdue || metrics.last_log_index > Some(committed);
        is_pending.then_some(Position::Log { committed, applied })
    }

    fn has_waited(&self, limit: Duration) -> bool {
        let position = self.progress_position();
        // A follower's position changes only with a heartbeat.
        let heartbeat = Duration::from_millis(self.inner.options.heartbeat_interval_ms);
        lock(&self.inner.progress).wait_at(position) >= limit.max(2 * heartbeat)
    }

    async fn sample_progress(&self) {
        loop {
            runtime::sleep(SAMPLE_INTERVAL).await;
            let offset_ms = self.inner.channels.reports.clock.offset_ms();
            let position = self.progress_position();
            lock(&self.inner.progress).sample(position, offset_ms);
        }
    }

    async fn probe_suspect_links(&self) {
        let links = &self.inner.channels.links;
        loop {
            runtime::sleep(SAMPLE_INTERVAL).await;
            let is_stuck = self.is_leading() && self.has_waited(SUSPECT_AFTER);
            if links.take_suspicion() || is_stuck || !links.lossy().is_empty() {
                self.probe_links().await;
                runtime::sleep(PROBE_PAUSE).await;
            }
        }
    }

    async fn probe_links(&self) {
        let (probe, links) = (self.link_probe(), &self.inner.channels.links);
        // Ask first. Otherwise, repairing the whole network between the two steps would make this node look like the culprit.
        let can_others_lead = probe.can_others_lead().await;
        if !can_others_lead {
            self.give_way(false);
        }
        let (found, previous) = (probe.probe_voters(None).await, links.lossy());
        let lossy = found.iter().filter_map(|(node, link)| {
            let is_unchanged = *link == Link::Silent && previous.contains(node);
            (*link == Link::Lossy || is_unchanged).then_some(*node)
        });
        let lossy: BTreeSet<u64> = lossy.collect();
        let is_at_fault = !lossy.is_empty() && !probe.reaches_quorum(&found);
        links.set_lossy(lossy);
        self.give_way(is_at_fault && can_others_lead);
    }

    fn give_way(&self, gives_way: bool) {
        if !self.inner.channels.links.set_giving_way(gives_way) {
            return;
        }
        let may_lead = !gives_way && !self.inner.trust.is_wrong();
        self.inner.raft.runtime_config().elect(may_lead);
        if gives_way {
            tracing::warn!(
                "this node's large messages don't reach a quorum, so it leaves leadership to the others; hint: check the network's MTU"
            );
        }
    }
}
