//! The progress of jobs: their state and result, streamed items, watches and stored steps.

use snakepit_machine::JobState;
use snakepit_proto::bridge::WatchVariablesRequest;
use snakepit_proto::session::{
    GetJobRequest, GetStepRequest, GetStepResponse, Job, JobUpdate, PutStepRequest,
    PutStepResponse, StreamJobRequest, WatchUpdate,
};
use snakepit_proto::values::{self, Arrays};
use tokio_stream::wrappers::ReceiverStream;

use super::reasons;
use crate::messages::convert::ResponseStream;
use crate::services::{Reply, Scope, watch};

/// One job, with its result or its progress.
pub(crate) async fn get_job(mut scope: Scope, mut request: GetJobRequest) -> Reply<Job> {
    let (node, context) = (&scope.node, &mut scope.context);
    request.session_id = node.jobs.enter_jobs(context, &request.session_id).await?;
    let (index, mut job) = node.jobs.get_job(context, &request).await?;
    reasons::add(node, std::slice::from_mut(&mut job)).await?;
    if let Some(result) = job.result.take() {
        job.result = Some(node.dispatcher.convert_arrays(result, context.arrays).await);
    }
    if job.state == JobState::Running.name()
        && job.refusal.is_empty()
        && let Some(progress) = node.dispatcher.job_progress(job.node, &job.call_id).await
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

/// The items of a job, and its outcome.
pub(crate) async fn stream_job(
    Scope { node, context }: Scope,
    mut request: StreamJobRequest,
) -> Reply<ResponseStream<JobUpdate>> {
    request.session_id = node.jobs.enter_jobs(&context, &request.session_id).await?;
    Ok((0, node.router.stream_job(context, request).await?))
}

pub(super) async fn watch_with_jobs(
    scope: Scope,
    request: WatchVariablesRequest,
) -> Reply<ResponseStream<WatchUpdate>> {
    let (index, started) = watch::watch(scope, request, true).await?;
    Ok((index, Box::pin(ReceiverStream::new(started.updates))))
}

pub(super) async fn get_step(scope: Scope, request: GetStepRequest) -> Reply<GetStepResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let result = jobs.get_step(context, request.digest.into()).await?;
    Ok((0, GetStepResponse { result }))
}

pub(super) async fn put_step(scope: Scope, request: PutStepRequest) -> Reply<PutStepResponse> {
    let (index, existed) = scope.node.jobs.put_step(&scope.context, request).await?;
    Ok((index, PutStepResponse { existed }))
}
