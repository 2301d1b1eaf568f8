//! Exports sessions that are too large for one message.

use snakepit_proto::session::{ExportSessionRequest, SessionExport};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Parts;
use crate::failure::Failure;
use crate::messages::convert::ResponseStream;
use crate::services::{Reply, Scope, row_streams};

/// Maximum size of a part with several values, in bytes.
const PART_BYTES_MAX: u64 = 4 << 20;
/// Maximum number of parts that wait for the client.
const PART_BUFFER: usize = 2;

pub(crate) async fn handle(
    scope: Scope,
    request: ExportSessionRequest,
) -> Reply<ResponseStream<SessionExport>> {
    scope.context.check_session(&request.session_id)?;
    let permit = row_streams::allow(&scope)?;
    let (messages, outgoing) = mpsc::channel(PART_BUFFER);
    tokio::spawn(async move {
        let complete = messages.clone();
        let send = move |part| match row_streams::send(&complete, part) {
            true => Ok(()),
            false => Err(Failure::FellBehind(
                "the client is reading the export too slowly; hint: retry".into(),
                None,
            )),
        };
        let message_bytes_max = scope.node.replica.settings.limits.message_bytes_max as u64;
        let parts = Parts {
            // Metadata and the like need some space too.
            bytes_max: PART_BYTES_MAX.min(message_bytes_max / 2),
            send: Box::new(send),
        };
        let last = super::read(&scope, request, parts).await;
        drop(permit);
        let replica = &scope.node.replica;
        let last = match last {
            Ok((_, part)) => Ok(part),
            Err(failure) => Err(replica.status(replica.explain(failure).await)),
        };
        if let (Ok(_), Some(shown)) = (&last, &scope.context.shown) {
            shown.count_as_read();
        }
        let _ = messages.send(last).await;
    });
    Ok((0, Box::pin(ReceiverStream::new(outgoing))))
}
