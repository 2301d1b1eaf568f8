//! What the runner and the sweeper propose.

use std::collections::BTreeMap;
use std::time::Duration;

use snakepit_machine::{
    Body, Command, JOBS_STOPPED_MAX, JobRow, JobRules, Outcome, StopJobs, StopOutcome, StoppedJob,
};

use crate::runtime::{self, Instant};
use crate::store::job_index::{OpenAttempt, open_job};
use crate::{Group, ProposeError, Proposed};

/// How long a command waits for its answer before it is sent again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Approximate size of a command without its texts, in bytes.
const COMMAND_BYTES: usize = 256;

/// The node itself sends these commands. With the call id of an attempt, they would be fenced.
fn command(group: &Group, body: Body) -> Command {
    Command::from_node(group.local().id(), body)
}

pub(super) async fn propose(group: &Group, body: Body) -> Result<Proposed, ProposeError> {
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    group.propose(command(group, body), deadline).await
}

/// Propose commands in one entry. Without an answer, this returns no outcomes, and the caller tries again later.
pub(super) async fn propose_all(group: &Group, bodies: Vec<Body>) -> Vec<Outcome> {
    if bodies.is_empty() {
        return Vec::new();
    }
    let bytes = bodies.iter().map(|body| COMMAND_BYTES + body.size_bytes());
    let (bytes, deadline) = (bytes.sum(), Instant::now() + ANSWER_TIMEOUT);
    let commands = bodies.into_iter().map(|body| command(group, body));
    let intake = &group.inner.intake;
    let Ok((result, _)) = intake.enqueue_until(commands.collect(), bytes, false, Some(deadline))
    else {
        return Vec::new();
    };
    match runtime::timeout_at(deadline, result).await {
        Ok(Ok(Ok((_, outcomes)))) => outcomes,
        _ => Vec::new(),
    }
}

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
            "{cause}; hint: check what the job has done, and use snakepit job retry --skip-risky; with idempotent=True, it starts again by itself"
        )
    } else if earlier_losses + 1 >= rules.losses_max() {
        let losses = earlier_losses + 1;
        format!(
            "the job was lost {losses} times: {cause}; hint: see snakepit cluster status, and then use snakepit job retry --skip-risky"
        )
    } else {
        cause.to_owned()
    }
}

/// Propose that attempts are lost, in `term` or with 0 in any. The caller repeats this while their rows exist.
pub(super) async fn lose(group: &Group, attempts: Vec<(OpenAttempt, String)>, term: u64) {
    if attempts.is_empty() {
        return;
    }
    let store = group.inner.store.clone();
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
    propose_all(group, bodies).await;
}
