//! Counts the blocked workflows. The leader also retries each one whose pool has moved on from the release that blocked it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use snakepit_machine::{
    Body, JobRow, Payload, Principal, ReleasesRow, RowKey, RowsExt as _, UnblockJob,
};
use snakepit_proto::hex;
use snakepit_storage::StateStore;

use crate::failure::Failure;
use crate::replica::Replica;
use crate::replica::events::event_at;

const BLOCKED_METRIC: &str = "snakepit_workflows_blocked";
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of jobs retried at once.
const BATCH_MAX: usize = 256;

pub(super) async fn run_sweeper(replica: Arc<Replica>) {
    metrics::gauge!(BLOCKED_METRIC).set(0);
    // The log position of the last sweep, and whether this node was the leader then.
    let mut swept = (0, false);
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let is_leader = replica.group.status().leader == Some(replica.id());
        let current = (replica.state.head().position, is_leader);
        if current == swept {
            continue;
        }
        let checked = match (is_leader, swept) {
            (false, _) => u64::MAX,
            (true, (position, true)) => position,
            (true, (_, false)) => 0,
        };
        match sweep(&replica, checked).await {
            Ok(()) => swept = current,
            Err(failure) => tracing::debug!(?failure, "cannot check the blocked workflows"),
        }
    }
}

/// Only jobs that were blocked after the position `checked`, and rollouts that ended after it, can cause a retry.
async fn sweep(replica: &Replica, checked: u64) -> Result<(), Failure> {
    let read = replica.read_view(move |state, rows| {
        let releases = rows.releases()?;
        let mut count = 0;
        let mut outdated = Vec::new();
        for job in rows.indexed_jobs(RowKey::BlockedJob, None, None)? {
            let job = job?;
            count += 1;
            if job.position.max(releases.last_ended) > checked
                && has_new_release(state, &releases, &job)?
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

fn has_new_release(
    state: &StateStore,
    releases: &ReleasesRow,
    job: &JobRow,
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
    // The node has blocked it, without asking a worker.
    if attempt.code.is_empty() {
        return Ok(releases.last_ended > job.position);
    }
    let current = releases
        .pools
        .get(&attempt.pool)
        .and_then(|pool| pool.current.as_ref());
    Ok(current.is_some_and(|release| !hex(&release.digest).starts_with(&attempt.code)))
}
