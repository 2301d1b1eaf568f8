use snakepit_proto::session::{CancelJobsRequest, CancelJobsResponse};

use crate::services::{Reply, Scope};

pub(crate) async fn handle(scope: Scope, request: CancelJobsRequest) -> Reply<CancelJobsResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let session_id = jobs.enter_jobs(context, &request.session_id).await?;
    let (index, cancelled) = jobs
        .cancel_jobs(context, &session_id, request.names, request.position)
        .await?;
    Ok((index, CancelJobsResponse { cancelled }))
}
