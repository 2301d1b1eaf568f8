//! The checks that decide whether the node is ready.

use std::sync::Arc;

use snakepit_proto::transport::last_failure;
use snakepit_raft::{CLOCKS_AGREE_MS, GroupStatus, Role};
use tokio::sync::watch;

use super::{Check, CheckStatus, ReadinessChecks};
use crate::listen::Certificates;
use crate::replica::{DiskSpace, IntegrityStatus};
use crate::services::Node;

/// The checks of a node that has finished starting.
#[derive(Clone, Debug)]
pub struct Readiness(pub Arc<Node>);

/// How far startup has progressed. `/readyz` responds from the very beginning, because healing can take a long time.
#[derive(Debug, Default)]
pub enum StartupPhase {
    /// The node is opening its stores.
    #[default]
    Starting,
    /// The node is replacing its state. Holds the reason and the latest problem.
    Healing(String),
    Up(Readiness),
}

impl StartupPhase {
    fn checks(&self) -> Vec<Check> {
        let failed = |name, detail: &str| Check {
            name,
            verdict: CheckStatus::Failed,
            detail: detail.into(),
        };
        match self {
            Self::Starting => vec![failed("raft", "the node is starting")],
            Self::Healing(detail) => vec![failed("log", detail)],
            Self::Up(readiness) => readiness.checks(),
        }
    }
}

/// All checks for `/readyz`, available as soon as the process starts.
#[derive(Debug)]
pub(crate) struct ProcessChecks {
    pub(crate) phase: Arc<watch::Sender<StartupPhase>>,
    /// `None` if the node has neither a node key nor a custom certificate.
    pub(crate) certificates: Option<Arc<Certificates>>,
}

impl ReadinessChecks for ProcessChecks {
    fn checks(&self) -> Vec<Check> {
        let mut checks = self.phase.borrow().checks();
        let certificates = self.certificates.as_ref();
        let days_left = certificates.and_then(|certificates| certificates.days_left());
        checks.extend(days_left.map(|days_left| Check {
            name: "certificate",
            // Only a warning, because clients that know the node key don't need the certificate.
            verdict: warn_unless(days_left.is_sufficient()),
            detail: days_left.to_string(),
        }));
        checks
    }

    fn unready_pools(&self, names: &[&str]) -> String {
        match &*self.phase.borrow() {
            StartupPhase::Up(readiness) => readiness.unready_pools(names),
            _ => "the node is starting".into(),
        }
    }
}

/// How many committed entries a ready node may have left to apply.
const LAG_MAX: u64 = 1_000;

impl ReadinessChecks for Readiness {
    fn checks(&self) -> Vec<Check> {
        let replica = &self.0.replica;
        let status = replica.group.status();
        let (committed, applied) = (status.committed.unwrap_or(0), status.applied.unwrap_or(0));
        let is_current = committed.saturating_sub(applied) <= LAG_MAX;
        let lag = format!("{applied} of {committed}");
        let has_leader = replica.leader_confirmed();
        let is_reachable_from_leader =
            status.role == Role::Leader || replica.is_reachable_from_leader();
        let leader = match status.leader {
            Some(leader) if has_leader && !is_reachable_from_leader => {
                let address = replica.settings.address("").peer;
                format!("node {leader} cannot reach this node at {address}")
            }
            _ => describe_leader(&status, has_leader),
        };
        let missing = replica.completeness.missing().describe();
        let (log, log_detail) = integrity_check(replica.integrity.status());
        let (space, free_bytes) = replica.disk_space();
        let disk_detail = format!("{} MiB are free", free_bytes >> 20);
        let offset_ms = status.clock_offset_ms;
        let clock_detail = format!("{offset_ms:+} ms from the cluster's time");
        let clock_is_correct = offset_ms.unsigned_abs() <= CLOCKS_AGREE_MS;
        let problems = self.pool_problems();
        let check = |name, verdict, detail| Check {
            name,
            verdict,
            detail,
        };
        let is_running = status.role != Role::Stopped;
        vec![
            check(
                "raft",
                CheckStatus::pass_if(is_running),
                status.role.name().into(),
            ),
            check(
                "leader",
                CheckStatus::pass_if(has_leader && is_reachable_from_leader),
                leader,
            ),
            check("applied", CheckStatus::pass_if(is_current), lag),
            check("log", log, log_detail),
            // The remaining checks only warn. Missing keys are fetched on demand, and other nodes can serve old events.
            check("complete", warn_unless(missing.is_empty()), missing),
            // The cluster doesn't depend on any one node's clock.
            check("clock", warn_unless(clock_is_correct), clock_detail),
            // The node still serves reads and deletions.
            check("disk", warn_unless(space == DiskSpace::Ample), disk_detail),
            // The node still serves sessions, and the tools of all other pools.
            check("workers", warn_unless(problems.is_empty()), problems),
        ]
    }

    fn unready_pools(&self, names: &[&str]) -> String {
        if self.0.cluster_pools.is_pending() {
            return "the node has not applied the latest change of pools yet".into();
        }
        let pools = self.0.pools.stats();
        let is_missing = |name: &&&str| pools.iter().all(|pool| pool.name != **name);
        let missing = names.iter().filter(is_missing);
        let missing = missing.map(|name| format!("pool {name:?} does not run on this node"));
        let selected = pools
            .iter()
            .filter(|pool| names.is_empty() || names.contains(&pool.name.as_str()));
        let without_ready_worker = selected.filter(|pool| pool.ready == 0 && pool.desired > 0);
        let without_ready_worker =
            without_ready_worker.map(|pool| format!("pool {} has no ready worker", pool.name));
        missing
            .chain(without_ready_worker)
            .collect::<Vec<_>>()
            .join("; ")
    }
}

impl Readiness {
    /// Describes the pools that have no worker. Empty if there are none.
    fn pool_problems(&self) -> String {
        let pools = self.0.pools.readiness().into_iter();
        let without_worker = pools.filter(|pool| pool.ready == 0 && pool.size > 0);
        let problems = without_worker.map(|pool| match pool.problem {
            Some(problem) => format!("pool {} has no worker: {problem}", pool.pool),
            None => format!("pool {} has no worker yet", pool.pool),
        });
        problems.collect::<Vec<_>>().join("; ")
    }
}

fn warn_unless(is_ok: bool) -> CheckStatus {
    if is_ok {
        CheckStatus::Ok
    } else {
        CheckStatus::Warning
    }
}

fn describe_leader(status: &GroupStatus, is_confirmed: bool) -> String {
    match status.leader {
        Some(leader) if is_confirmed => format!("node {leader}"),
        Some(leader) => match connection_failure(status) {
            Some(failure) => format!("node {leader} does not confirm reads: {failure}"),
            None => format!("node {leader} does not confirm reads"),
        },
        None if status.role == Role::Waiting => {
            "this node has not joined a cluster; hint: run `snakepit cluster init` for a new cluster, \
             or `snakepit cluster add` to add this node to a cluster"
                .into()
        }
        None => match connection_failure(status) {
            Some(failure) => format!("no leader is known: {failure}"),
            None => "no leader is known".into(),
        },
    }
}

/// Why this node can't connect to the leader or, failing that, to another member.
fn connection_failure(status: &GroupStatus) -> Option<String> {
    let mut members: Vec<_> = status.members.iter().collect();
    members.sort_by_key(|member| Some(member.id) != status.leader);
    members.into_iter().find_map(|member| {
        let failure = last_failure(&member.address.peer)?;
        Some(format!("node {} cannot be reached: {failure}", member.id))
    })
}

fn integrity_check(status: IntegrityStatus) -> (CheckStatus, String) {
    match status {
        IntegrityStatus::Healthy => (CheckStatus::Ok, "matches the other nodes".into()),
        // Clients must still be able to reach the node, to rescue the remaining data.
        IntegrityStatus::ReadOnly(reason) => (CheckStatus::Warning, reason),
        IntegrityStatus::Suspect(reason) | IntegrityStatus::Corrupt(reason) => {
            (CheckStatus::Failed, reason)
        }
    }
}
