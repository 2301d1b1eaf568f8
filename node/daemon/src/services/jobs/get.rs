//! One job, with its result or its progress.

use snakepit_machine::JobState;
use snakepit_proto::session::{GetJobRequest, Job};
use snakepit_proto::values::{self, Arrays};

use super::reasons;
use crate::services::{Reply, Scope};

pub(crate) async fn handle(mut scope: Scope, mut request: GetJobRequest) -> Reply<Job> {
    let (node, context) = (&scope.node, &mut scope.context);
    request.session_id = node.jobs.enter_jobs(context, &request.session_id).await?;
    let (index, mut job) = node.jobs.get_job(context, &request).await?;
    reasons::add(node, std::slice::from_mut(&mut job)).await?;
    if let Some(result) = job.result.take() {
        job.result = Some(
            node.router
                .dispatcher
                .convert_arrays(result, context.arrays)
                .await,
        );
    }
    if job.state == JobState::Running.name()
        && job.refusal.is_empty()
        && let Some(progress) = node
            .router
            .job_tools
            .job_progress(job.node, &job.call_id)
            .await
    {
        match progress.value {
            // Progress is small, so this is quick.
            Some(raw) if context.arrays == Arrays::Json && values::is_raw(&raw) => {
                let json = values::without_raw(&raw, &progress.binary_value);
                job.progress = json.ok().map(|(any, _)| any);
            }
            value => (job.progress, job.binary_progress) = (value, progress.binary_value),
        }
    }
    Ok((index, job))
}
