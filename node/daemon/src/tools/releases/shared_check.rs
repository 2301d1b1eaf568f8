//! Lets one node check the open jobs for a rollout: the one with the lowest id that can. The others copy its findings, or take
//! over if it fails. The check has no effects, so it does no harm if two nodes run it.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use snakepit_machine::Release;
use snakepit_pool::PoolSettings;
use snakepit_proto::cluster::{JobCheck, RolloutProgress};
use snakepit_proto::release_id;
use snakepit_report::format::counted;

use crate::locks::Locked as _;
use crate::tools::Catalog;
use crate::tools::job_check::{Backlog, Baseline, JobChecker, PASS_TIMEOUT};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for another node, which may respond without making progress. The starts of its two workers are extra.
const WAIT_MAX: Duration = PASS_TIMEOUT.saturating_mul(3);

/// What a node reports about the check of a rollout. `None` if it won't run it.
pub(super) type CheckStatus = Mutex<Option<JobCheck>>;

/// Runs the check or waits for it, and publishes its findings in `status`.
pub(super) async fn run(
    checker: &JobChecker,
    backlog: Backlog,
    release: &Release,
    settings: &PoolSettings,
    baseline: impl Future<Output = Baseline>,
    status: &CheckStatus,
) {
    let mut check = None;
    if !backlog.is_empty() {
        check = wait_for_peers(&checker.catalog, settings, &release.rollout).await;
    }
    if check.is_none() {
        let id = release_id(&release.digest);
        check = Some(checker.check(backlog, settings, &id, baseline).await);
    }
    *status.locked() = check;
}

/// Why these findings stop a deploy, if they show that it would break jobs.
pub(super) fn refusal(check: &JobCheck) -> Option<String> {
    let count = check
        .findings
        .iter()
        .filter(|it| it.is_new)
        .map(|it| it.count)
        .sum();
    (count > 0).then(|| {
        format!(
            "stopped, because the release would break {}; hint: change the code, or deploy it anyway with --force",
            counted(count, "open job")
        )
    })
}

/// Why a deploy stops, if jobs could not be verified. There is no `check` if the jobs couldn't be listed.
pub(super) fn strict_refusal(check: Option<&JobCheck>) -> Option<String> {
    let jobs = match check.filter(|it| it.is_done) {
        Some(check) => {
            let unverified = check.findings.iter().filter(|it| it.is_unverified);
            match unverified.map(|it| it.count).sum::<u64>() {
                0 => return None,
                count => counted(count, "open job"),
            }
        }
        None => "open jobs, which could not be listed".into(),
    };
    Some(format!(
        "stopped, because the release may break {jobs}; hint: fix the cause, or deploy it anyway with --force"
    ))
}

/// Whether a node's problem is one of these refusals, which quote no secrets.
pub(super) fn has_refused(node: &RolloutProgress) -> bool {
    let check = node.job_check.as_ref();
    let refusals = [check.and_then(refusal), strict_refusal(check)];
    refusals.iter().flatten().any(|it| *it == node.problem)
}

/// The findings of another node, or `None` when it is this node's turn.
async fn wait_for_peers(
    catalog: &Catalog,
    settings: &PoolSettings,
    rollout: &str,
) -> Option<JobCheck> {
    let (own_id, pool) = (catalog.replica.id(), &settings.name);
    let timeout = WAIT_MAX + 2 * Duration::from_millis(settings.start_timeout_ms);
    let began = Instant::now();
    while began.elapsed() < timeout {
        let members = catalog.replica.group.status().members;
        let others = members.iter().filter(|it| it.id != own_id);
        let nodes =
            join_all(others.map(|it| catalog.peers.rollout_progress(it.id, pool, rollout))).await;
        let mut has_predecessor = false;
        for RolloutProgress {
            node_id, job_check, ..
        } in nodes.into_iter().flatten()
        {
            match job_check {
                Some(check) if check.is_done => return Some(check),
                Some(_) => has_predecessor |= node_id < own_id,
                None => {}
            }
        }
        if !has_predecessor {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}
