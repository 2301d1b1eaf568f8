use snakepit_proto::session::{CancelJobsRequest, CancelJobsResponse};

use crate::services::{Reply, Scope};

pub(crate) async fn handle(scope: Scope, request: CancelJobsRequest) -> Reply<CancelJobsResponse> {
    let (replica, context) = (&scope.node.replica, &scope.context);
    let session_id = replica.enter_jobs(context, &request.session_id).await?;
    let (index, cancelled) = replica
        .cancel_jobs(context, &session_id, request.names, request.position)
        .await?;
    Ok((index, CancelJobsResponse { cancelled }))
}
