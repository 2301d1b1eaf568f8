use std::future::ready;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use snakepit_proto::bridge::{ExecuteToolRequest, ToolChunk};

use crate::messages::convert::ResponseStream;
use crate::services::{Reply, Scope};

pub(crate) async fn handle(
    mut scope: Scope,
    mut request: ExecuteToolRequest,
) -> Reply<ResponseStream<ToolChunk>> {
    // The log records whether a call returns a stream.
    request.stream = true;
    let with_result = std::mem::take(&mut request.with_result);
    let with_job = std::mem::take(&mut request.with_job);
    let job_key = std::mem::take(&mut request.job_key);
    let router = &scope.node.router;
    let is_checked = with_job
        && router
            .may_submit_at_once(&mut scope.context, &request)
            .await;
    let call = router.accept(&scope.context, request, is_checked).await?;
    if with_job && router.streams.is_job(&call).await? {
        let chunks = router.streams.stream_as_job(call, job_key, scope.context);
        return Ok((0, Box::pin(chunks).await?));
    }
    let chunks = router.streams.stream(call).await?;
    if !with_result {
        return Ok((0, without_result(chunks)));
    }
    let arrays = scope.context.arrays;
    let state = (chunks.fuse(), router.clone());
    let chunks = stream::unfold(state, move |(mut chunks, router)| async move {
        let item = match chunks.next().await? {
            // A reader may stop at the result, so the stream must have ended by then, or it would count as cancelled.
            Ok(ToolChunk {
                result: Some(result),
                ..
            }) => match chunks.next().await {
                Some(error) => error,
                None => Ok(ToolChunk::of_result(
                    Box::pin(router.dispatcher.convert_arrays(*result, arrays)).await,
                )),
            },
            item => item,
        };
        Some((item, (chunks, router)))
    });
    Ok((0, Box::pin(chunks)))
}

/// A stream for a client or a node that would take the chunk with the return value for a yielded one.
pub(crate) fn without_result(chunks: ResponseStream<ToolChunk>) -> ResponseStream<ToolChunk> {
    Box::pin(chunks.try_filter(|chunk| ready(chunk.result.is_none())))
}
