//! The checks that decide whether the node is ready.

use std::sync::Arc;

use snakepit_raft::{CLOCKS_AGREE_MS, Role};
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

impl ReadinessChecks for Readiness {
    fn checks(&self) -> Vec<Check> {
        let replica = &self.0.replica;
        let status = replica.group.status();
        let (committed, applied) = (status.committed.unwrap_or(0), status.applied.unwrap_or(0));
        let leader = match status.leader {
            Some(leader) => format!("node {leader}"),
            None => "no leader is known".into(),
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
        let fail_on = |name, problem: Option<String>, otherwise| {
            check(
                name,
                CheckStatus::pass_if(problem.is_none()),
                problem.unwrap_or(otherwise),
            )
        };
        let disk = match replica.disk_problem() {
            // If the other nodes are no better off, clients have nowhere else to go.
            Some(problem) if !self.0.peers.have_ready_quorum(&status.voter_sets) => {
                check("disk", CheckStatus::Warning, problem)
            }
            Some(problem) => check("disk", CheckStatus::Failed, problem),
            // With little space, the node still serves reads and deletions.
            None => check("disk", warn_unless(space == DiskSpace::Ample), disk_detail),
        };
        let writes = match replica.write_problem() {
            // The only node stays in its load balancer, as it does for its disk.
            Some(problem) if status.members.len() == 1 => {
                check("writes", CheckStatus::Warning, problem)
            }
            problem => fail_on("writes", problem, String::new()),
        };
        let is_running = status.role != Role::Stopped;
        vec![
            check(
                "raft",
                CheckStatus::pass_if(is_running),
                status.role.name().into(),
            ),
            fail_on("leader", replica.leader_problem(&status), leader),
            fail_on(
                "applied",
                replica.lag_problem(&status),
                format!("{applied} of {committed}"),
            ),
            writes,
            check("log", log, log_detail),
            // Missing keys are fetched on demand, and other nodes can serve old events.
            check("complete", warn_unless(missing.is_empty()), missing),
            // The cluster doesn't depend on any one node's clock.
            check("clock", warn_unless(clock_is_correct), clock_detail),
            disk,
            // The node still serves sessions, and the tools of all other pools.
            check("workers", warn_unless(problems.is_empty()), problems),
        ]
    }

    fn unready_pools(&self, names: &[&str]) -> String {
        if self.0.catalog.has_pending_pools() {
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
