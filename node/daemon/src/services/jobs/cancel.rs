use snakepit_machine::StopOutcome;
use snakepit_proto::session::{
    CancelJobsRequest, CancelJobsResponse, StopJobRequest, StopJobResponse,
};

use crate::services::{Reply, Scope};

pub(crate) async fn handle(scope: Scope, request: CancelJobsRequest) -> Reply<CancelJobsResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let session_id = jobs.enter_jobs(context, &request.session_id).await?;
    let (names, outcome) = (request.names, StopOutcome::Cancelled);
    let (index, cancelled) = jobs
        .cancel_jobs(context, &session_id, names, request.position, outcome)
        .await?;
    Ok((index, CancelJobsResponse { cancelled }))
}

pub(crate) async fn stop(scope: Scope, request: StopJobRequest) -> Reply<StopJobResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let session_id = jobs.enter_jobs(context, &request.session_id).await?;
    let (names, outcome) = (vec![request.name], StopOutcome::Requested);
    let (index, open) = jobs
        .cancel_jobs(context, &session_id, names, request.position, outcome)
        .await?;
    let stopped = !open.is_empty();
    Ok((index, StopJobResponse { stopped }))
}
