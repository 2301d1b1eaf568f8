use snakepit_proto::session::{GetStepRequest, GetStepResponse, PutStepRequest, PutStepResponse};

use crate::services::{Reply, Scope};

pub(super) async fn get(scope: Scope, request: GetStepRequest) -> Reply<GetStepResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let result = jobs.get_step(context, request.digest.into()).await?;
    Ok((0, GetStepResponse { result }))
}

pub(super) async fn put(scope: Scope, request: PutStepRequest) -> Reply<PutStepResponse> {
    let (index, existed) = scope.node.jobs.put_step(&scope.context, request).await?;
    Ok((index, PutStepResponse { existed }))
}
