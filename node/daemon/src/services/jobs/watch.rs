use snakepit_proto::bridge::WatchVariablesRequest;
use snakepit_proto::session::WatchUpdate;
use tokio_stream::wrappers::ReceiverStream;

use crate::messages::convert::ResponseStream;
use crate::services::{Reply, Scope, watch};

pub(super) async fn handle(
    scope: Scope,
    request: WatchVariablesRequest,
) -> Reply<ResponseStream<WatchUpdate>> {
    let (index, started) = watch::watch(scope, request, true).await?;
    Ok((index, Box::pin(ReceiverStream::new(started.updates))))
}
