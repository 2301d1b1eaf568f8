//! What the runner and the sweeper propose.

use std::collections::BTreeMap;

use snakepit_machine::{
    Body, JOBS_STOPPED_MAX, JobRow, JobRules, StopJobs, StopOutcome, StoppedJob,
};

use super::consensus::Consensus;
use crate::runtime;
use crate::store::job_index::{OpenAttempt, open_job};

/// Stop one job. With a `call_id`, this has an effect only while that attempt runs.
pub(super) fn stop_job(job: &JobRow, call_id: &str, outcome: StopOutcome, reason: String) -> Body {
    Body::StopJobs(StopJobs {
        session_id: job.session_id.clone(),
        jobs: vec![StoppedJob {
            name: job.name.clone(),
            // The name may have passed to another job since the row was read. An attempt has only one job.
            submitted: if call_id.is_empty() { job.submitted } else { 0 },
            call_id: call_id.to_owned(),
        }],
        outcome,
        reason,
        term: 0,
    })
}

/// The reason for a lost attempt. If the loss ends the job, it says what to do.
pub(super) fn loss_reason(cause: &str, rules: &JobRules, earlier_losses: u32) -> String {
    if !rules.repeatable {
        format!(
            "{cause}; hint: check what the job has done before you use snakepit job retry --force; with idempotent=True, it starts again by itself"
        )
    } else if earlier_losses + 1 >= rules.losses_max() {
        let losses = earlier_losses + 1;
        format!(
            "the job was lost {losses} times: {cause}; hint: see snakepit cluster status, and then use snakepit job retry"
        )
    } else {
        cause.to_owned()
    }
}

/// Propose that attempts are lost, in `term` or with 0 in any. The caller repeats this while their rows exist.
pub(super) async fn lose(group: &Consensus, attempts: Vec<(OpenAttempt, String)>, term: u64) {
    if attempts.is_empty() {
        return;
    }
    let store = group.store.clone();
    let sorted = runtime::blocking(move || {
        let mut sorted: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (OpenAttempt { call_id, row }, cause) in attempts {
            let losses = open_job(&*store, &row.session_id, &row.name)?.map_or(0, |job| job.losses);
            let reason = loss_reason(&cause, &row.rules, losses);
            let jobs = sorted.entry((row.session_id.clone(), reason)).or_default();
            jobs.push(StoppedJob {
                name: row.name.clone(),
                submitted: 0,
                call_id,
            });
        }
        Ok(sorted)
    });
    let sorted = match sorted.await {
        Ok(sorted) => sorted,
        Err(error) => return tracing::error!(%error, "the rows of lost jobs cannot be read"),
    };
    let mut bodies = Vec::new();
    for ((session_id, reason), jobs) in sorted {
        bodies.extend(jobs.chunks(JOBS_STOPPED_MAX).map(|jobs| {
            Body::StopJobs(StopJobs {
                session_id: session_id.clone(),
                jobs: jobs.to_vec(),
                outcome: StopOutcome::Lost,
                reason: reason.clone(),
                term,
            })
        }));
    }
    group.propose_all(bodies).await;
}
