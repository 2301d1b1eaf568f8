use snakepit_proto::session::{RetryJobRequest, RetryJobResponse};

use crate::services::{Reply, Scope};

pub(crate) async fn handle(scope: Scope, request: RetryJobRequest) -> Reply<RetryJobResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let session_id = jobs.enter_jobs(context, &request.session_id).await?;
    let index = jobs
        .retry_job(context, &session_id, &request.name, request.position)
        .await?;
    Ok((index, RetryJobResponse {}))
}
