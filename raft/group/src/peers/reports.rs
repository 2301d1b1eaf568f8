//! Reports that nodes add to each response to the leader: their wall clock, the state machine versions that they
//! support, whether their disk is nearly full or stalled, and whether they have all keys and segments.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use snakepit_machine::AUTOMATIC_VERSION_MAX;
use snakepit_proto::peer;

use crate::clock::ClusterClock;
use crate::disk::DiskHealth;
use crate::runtime::{Instant, lock};

/// The latest reports of all nodes.
pub(crate) struct Reports {
    pub(crate) clock: Arc<ClusterClock>,
    /// Highest version of the state machine that this node may run.
    machine_version_max: u32,
    is_short_of_space: AtomicBool,
    disk: Mutex<DiskHealth>,
    /// `None` if nobody checks it.
    completeness: Mutex<Option<peer::Completeness>>,
    others: Mutex<BTreeMap<u64, peer::Report>>,
    /// Whether a leader has sent a message since the last look at `called`.
    was_called: AtomicBool,
    called: Mutex<Option<Instant>>,
}

impl Reports {
    pub(crate) fn new(clock: Arc<ClusterClock>, machine_version_max: u32) -> Self {
        Self {
            clock,
            machine_version_max,
            is_short_of_space: AtomicBool::new(false),
            disk: Mutex::default(),
            completeness: Mutex::default(),
            others: Mutex::default(),
            was_called: AtomicBool::new(false),
            called: Mutex::default(),
        }
    }

    pub(crate) fn set_short_of_space(&self, is_short: bool) {
        self.is_short_of_space.store(is_short, Ordering::Relaxed);
    }

    pub(crate) fn disk(&self) -> DiskHealth {
        *lock(&self.disk)
    }

    pub(crate) fn set_disk(&self, disk: DiskHealth) {
        *lock(&self.disk) = disk;
    }

    pub(crate) fn own(&self) -> peer::Report {
        let disk = self.disk();
        peer::Report {
            wall_ms: self.clock.wall_ms(),
            machine_version: self.machine_version_max,
            short_of_space: self.is_short_of_space.load(Ordering::Relaxed),
            completeness: lock(&self.completeness).clone(),
            disk_latency_ms: u64::try_from(disk.latency.as_millis()).ok(),
            is_disk_stalled: disk.is_stalled,
        }
    }

    pub(crate) fn set_completeness(&self, completeness: peer::Completeness) {
        *lock(&self.completeness) = Some(completeness);
    }

    /// The latest report of a node.
    pub(crate) fn of(&self, node: u64, local: u64) -> Option<peer::Report> {
        match node == local {
            true => Some(self.own()),
            false => lock(&self.others).get(&node).cloned(),
        }
    }

    /// Record a message of a leader. This reads no clock, because it runs for each message.
    pub(crate) fn record_call(&self) {
        self.was_called.store(true, Ordering::Relaxed);
    }

    /// About when a leader has last sent a message, if this is asked regularly.
    pub(crate) fn last_call(&self) -> Option<Instant> {
        let mut called = lock(&self.called);
        if self.was_called.swap(false, Ordering::Relaxed) {
            *called = Some(Instant::now());
        }
        *called
    }

    pub(crate) fn record(&self, node: u64, report: Option<peer::Report>) {
        if let Some(report) = report {
            self.clock.record_wall_clock(node, report.wall_ms);
            lock(&self.others).insert(node, report);
        }
    }

    /// The highest version of the state machine that all members support, but at least the current one. A member
    /// without a report supports the current version, because it could not be a member otherwise.
    pub(crate) fn machine_version(&self, others: &[u64], current: u32) -> u32 {
        let reports = lock(&self.others);
        let supported = others.iter().map(|member| {
            let report = reports.get(member);
            report.map_or(current, |report| report.machine_version)
        });
        let supported = supported.min().unwrap_or(self.machine_version_max);
        let supported = supported.min(self.machine_version_max);
        supported.min(AUTOMATIC_VERSION_MAX).max(current)
    }

    /// Whether this node, or a member that has sent a report, does not support a version of the state machine.
    pub(crate) fn is_too_old(&self, members: &[u64], version: u32) -> bool {
        let others = lock(&self.others);
        let mut reports = members.iter().filter_map(|member| others.get(member));
        self.machine_version_max < version || reports.any(|report| report.machine_version < version)
    }

    /// Whether the voters with enough disk space are not a majority.
    pub(crate) fn is_short_of_space(&self, local: u64, voters: &[u64]) -> bool {
        let others = lock(&self.others);
        let has_space = |voter: &&u64| match **voter == local {
            true => !self.is_short_of_space.load(Ordering::Relaxed),
            false => others
                .get(voter)
                .is_none_or(|report| !report.short_of_space),
        };
        voters.iter().filter(has_space).count() * 2 <= voters.len()
    }
}

/// Whether a node has all keys and segments up to a log index, except those that no member has or that only excused
/// members may have. Nodes of earlier releases do not say.
pub(crate) fn is_complete(
    report: &peer::Report,
    index: u64,
    is_excused: impl Fn(u64) -> bool,
) -> bool {
    report.completeness.as_ref().is_none_or(|completeness| {
        completeness.index >= index && completeness.unasked.iter().copied().all(is_excused)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SystemClocks;

    fn reports() -> Reports {
        let clock = ClusterClock::new(1, Arc::new(SystemClocks), Box::new(|| 0));
        Reports::new(Arc::new(clock), 2)
    }

    fn report(machine_version: u32, short_of_space: bool) -> Option<peer::Report> {
        Some(peer::Report {
            machine_version,
            short_of_space,
            ..Default::default()
        })
    }

    #[test]
    fn the_oldest_member_limits_the_version() {
        let reports = reports();
        assert_eq!(
            reports.machine_version(&[2, 3], 1),
            1,
            "no member has sent a report"
        );
        reports.record(2, report(3, false));
        assert_eq!(reports.machine_version(&[2, 3], 1), 1);
        reports.record(3, report(2, false));
        assert_eq!(reports.machine_version(&[2, 3], 1), 2);
        reports.record(3, report(1, false));
        assert_eq!(reports.machine_version(&[2, 3], 1), 1);
        assert_eq!(
            reports.machine_version(&[2, 3], 2),
            2,
            "the version never decreases"
        );
        assert_eq!(
            reports.machine_version(&[], 1),
            2,
            "there are no other members"
        );
    }

    #[test]
    fn only_a_restore_begins_the_version_of_removals() {
        let version = snakepit_machine::REMOVALS_SINCE;
        let reports = Reports::new(reports().clock, version);
        reports.record(2, report(version, false));
        assert_eq!(reports.machine_version(&[2], 1), version - 1);
        assert_eq!(reports.machine_version(&[2], version), version);
    }

    #[test]
    fn a_majority_with_space_is_enough() {
        let reports = reports();
        assert!(!reports.is_short_of_space(1, &[1, 2, 3]));
        reports.set_short_of_space(true);
        assert!(!reports.is_short_of_space(1, &[1, 2, 3]));
        assert!(reports.is_short_of_space(1, &[1]));
        reports.record(3, report(1, true));
        assert!(reports.is_short_of_space(1, &[1, 2, 3]));
    }
}
