//! Reports that nodes add to each response to the leader: their wall clock, the state machine versions that they
//! support, whether their disk is nearly full or stalled, and whether they have all keys and segments.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use snakepit_machine::{VERSIONS, automatic_version};
use snakepit_proto::peer;
use tonic::Status;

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

    /// Record the report in a node's response.
    ///
    /// # Errors
    ///
    /// If the node is too old. Its response must not count, because it would stop at the first entry of this node.
    pub(crate) fn record(&self, node: u64, report: Option<peer::Report>) -> Result<(), Status> {
        let report = report.unwrap_or_default();
        if let Some(reason) = too_old(node, &report) {
            return Err(Status::failed_precondition(reason));
        }
        self.clock.record_wall_clock(node, report.wall_ms);
        let version = report.machine_version;
        let previous = lock(&self.others).insert(node, report);
        // A report doesn't tell 0.9.0 from a later release that is limited to the same version.
        let is_new = previous.is_none_or(|previous| previous.machine_version != version);
        if is_new && version == *VERSIONS.start() {
            tracing::warn!(
                node,
                "a node supports only version {version} of the state machine, so it may run 0.9.0, which doesn't work \
                 with this release; hint: unless it sets raft.machine_version_max, upgrade it now"
            );
        }
        Ok(())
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
        automatic_version(supported).max(current)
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

/// Why a node with this report can't be in one cluster with this release, if so.
pub(crate) fn too_old(node: u64, report: &peer::Report) -> Option<String> {
    let (supported, needed) = (report.machine_version, *VERSIONS.start());
    (supported < needed).then(|| {
        format!(
            "node {node} is too old for this release: it supports version {supported} of the state machine, and {needed} is \
             needed; hint: if it runs 0.10.0, remove its raft.machine_version_max; otherwise stop all nodes, upgrade them \
             all, and start them again"
        )
    })
}

/// Whether a node has all keys and segments up to a log index, except those that no member has or that only excused
/// members may have. A node that doesn't check this counts as complete.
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

    fn reports(machine_version_max: u32) -> Reports {
        let clock = ClusterClock::new(1, Arc::new(SystemClocks), Box::new(|| 0));
        Reports::new(Arc::new(clock), machine_version_max)
    }

    fn report(machine_version: u32, short_of_space: bool) -> Option<peer::Report> {
        Some(peer::Report {
            machine_version,
            short_of_space,
            ..Default::default()
        })
    }

    #[test]
    fn the_version_rises_only_when_all_members_have_reported() {
        let reports = reports(18);
        assert_eq!(reports.machine_version(&[2, 3], 15), 15);
        reports.record(2, report(18, false)).unwrap();
        assert_eq!(reports.machine_version(&[2, 3], 15), 15);
        reports.record(3, report(16, false)).unwrap();
        assert_eq!(reports.machine_version(&[2, 3], 15), 16);
        assert_eq!(reports.machine_version(&[2], 15), 18);
        assert_eq!(
            reports.machine_version(&[2, 3], 17),
            17,
            "the version never decreases"
        );
    }

    #[test]
    fn only_a_restore_begins_the_version_of_removals() {
        let version = snakepit_machine::REMOVALS_SINCE;
        let reports = reports(version);
        reports.record(2, report(version, false)).unwrap();
        assert_eq!(reports.machine_version(&[2], 1), version - 1);
        assert_eq!(reports.machine_version(&[2], version), version);
    }

    #[test]
    fn a_majority_with_space_is_enough() {
        let reports = reports(17);
        assert!(!reports.is_short_of_space(1, &[1, 2, 3]));
        reports.set_short_of_space(true);
        assert!(!reports.is_short_of_space(1, &[1, 2, 3]));
        assert!(reports.is_short_of_space(1, &[1]));
        reports.record(3, report(17, true)).unwrap();
        assert!(reports.is_short_of_space(1, &[1, 2, 3]));
    }
}
