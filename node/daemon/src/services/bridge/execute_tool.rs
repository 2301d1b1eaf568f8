use snakepit_proto::bridge::{ExecuteToolRequest, ExecuteToolResponse};

use crate::services::{Reply, Scope};
use crate::telemetry::trace;

pub(crate) async fn handle(
    mut scope: Scope,
    mut request: ExecuteToolRequest,
) -> Reply<ExecuteToolResponse> {
    // The log records whether a call returns a stream.
    request.stream = false;
    let router = &scope.node.router;
    let call = router.accept(&scope.context, request, false).await?;
    let response = router.execute(call, &mut scope.context).await?;
    let response = router
        .dispatcher
        .convert_arrays(response, scope.context.arrays)
        .await;
    trace::set(trace::keys::CALL_ID, || response.call_id.clone());
    Ok((0, response))
}
