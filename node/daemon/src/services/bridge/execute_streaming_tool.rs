use snakepit_proto::bridge::{ExecuteToolRequest, ToolChunk};

use crate::messages::convert::ResponseStream;
use crate::services::{Reply, Scope};

pub(crate) async fn handle(
    scope: Scope,
    mut request: ExecuteToolRequest,
) -> Reply<ResponseStream<ToolChunk>> {
    // The log records whether a call returns a stream.
    request.stream = true;
    let router = &scope.node.router;
    let call = router.accept(&scope.context, request).await?;
    Ok((0, router.streams.stream(call).await?))
}
