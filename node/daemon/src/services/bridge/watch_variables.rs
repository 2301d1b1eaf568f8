use futures_util::{StreamExt as _, TryStreamExt as _};
use snakepit_proto::bridge::{VariableUpdate, WatchVariablesRequest};
use tokio_stream::wrappers::ReceiverStream;

use crate::messages::convert::ResponseStream;
use crate::services::{Reply, Scope, watch};

pub(crate) async fn handle(
    scope: Scope,
    request: WatchVariablesRequest,
) -> Reply<ResponseStream<VariableUpdate>> {
    let (call, session_id) = (scope.context.call.clone(), request.session_id.clone());
    let (index, started) = watch::watch(scope, request, false).await?;
    let updates = ReceiverStream::new(started.updates).map_ok(|it| it.update.unwrap_or_default());
    let updates = updates.inspect(move |update| {
        let variable = update
            .as_ref()
            .ok()
            .and_then(|update| update.variable.as_ref());
        if let (Some(call), Some(variable)) = (&call, variable) {
            call.note_read(&session_id, variable);
        }
    });
    Ok((index, Box::pin(updates)))
}
