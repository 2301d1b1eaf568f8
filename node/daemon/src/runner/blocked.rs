//! Counts the blocked workflows. The leader also retries each one once there is other code than that which blocked it: a
//! new release, or an external worker.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use snakepit_machine::{
    Body, JobRow, Payload, Principal, ReleasesRow, RowKey, RowsExt as _, UnblockJob,
};
use snakepit_proto::hex;
use snakepit_storage::{StateStore, StateView};

use super::handover::{has_untried_code, tried_codes};
use crate::failure::Failure;
use crate::jobs::needs_current_worker;
use crate::replica::events::event_at;
use crate::tools::Catalog;

const BLOCKED_METRIC: &str = "snakepit_workflows_blocked";
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of jobs retried at once.
const BATCH_MAX: usize = 256;

pub(super) async fn run_sweeper(catalog: Arc<Catalog>) {
    metrics::gauge!(BLOCKED_METRIC).set(0);
    let replica = &catalog.replica;
    // The log position of the last sweep, and the code of the external workers if this node was the leader then.
    let mut swept = (0, None);
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let is_leader = replica.group.status().leader == Some(replica.id());
        let codes =
            is_leader.then(|| BTreeSet::from_iter(catalog.collect_from("", |pool| pool.codes())));
        let current = (replica.state.head().position, codes);
        if current == swept {
            continue;
        }
        let checked = match &current.1 {
            None => u64::MAX,
            codes if *codes == swept.1 => swept.0,
            Some(_) => 0,
        };
        match sweep(&catalog, checked).await {
            Ok(()) => swept = current,
            Err(failure) => tracing::debug!(?failure, "cannot check the blocked workflows"),
        }
    }
}

/// Only jobs that were blocked after the position `checked`, and rollouts that ended after it, can cause a retry.
async fn sweep(catalog: &Arc<Catalog>, checked: u64) -> Result<(), Failure> {
    let (replica, catalog) = (&catalog.replica, catalog.clone());
    let read = replica.read_view(move |state, rows| {
        let releases = rows.releases()?;
        let mut count = 0;
        let mut outdated = Vec::new();
        for job in rows.indexed_jobs(RowKey::BlockedJob, None, None)? {
            let job = job?;
            count += 1;
            if job.position.max(releases.last_ended) > checked
                && has_other_code(&catalog, state, rows, &releases, &job, checked == 0)?
            {
                outdated.push(UnblockJob {
                    session_id: job.session_id.clone(),
                    name: job.name.clone(),
                });
            }
        }
        metrics::gauge!(BLOCKED_METRIC).set(count);
        Ok(outdated)
    });
    let principal = Principal::default();
    for batch in read.await?.chunks(BATCH_MAX) {
        let unblock =
            |job: &UnblockJob| replica.propose_for(&principal, "", Body::UnblockJob(job.clone()));
        try_join_all(batch.iter().map(unblock)).await?;
    }
    Ok(())
}

/// `is_new_code` says whether the code of external workers may have changed since the last sweep.
fn has_other_code(
    catalog: &Catalog,
    state: &StateStore,
    rows: &StateView<'_>,
    releases: &ReleasesRow,
    job: &JobRow,
    is_new_code: bool,
) -> Result<bool, Failure> {
    let Some(ending) = job
        .ending
        .as_ref()
        .filter(|ending| ending.call_position > 0)
    else {
        return Ok(false);
    };
    let Payload::CallEnded(attempt) = event_at(state, ending.call_position)?.payload else {
        return Ok(false);
    };
    let mut tried = tried_codes(job);
    tried.insert(attempt.code.clone());
    let needs_current = needs_current_worker(state, rows, job).unwrap_or(true);
    let has_external = has_untried_code(catalog, job, &tried, needs_current);
    // The node has blocked it, without asking a worker.
    if attempt.code.is_empty() {
        return Ok(releases.last_ended > job.position || (has_external && is_new_code));
    }
    let current = releases
        .pools
        .get(&attempt.pool)
        .and_then(|pool| pool.current.as_ref());
    Ok(has_external
        || current.is_some_and(|release| !hex(&release.digest).starts_with(&attempt.code)))
}
