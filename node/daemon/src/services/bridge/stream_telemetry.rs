use futures_util::{Stream, StreamExt as _, stream};
use snakepit_pool::events;
use snakepit_proto::bridge::{TelemetryControl, TelemetryEvent};

use super::telemetry_filter::Filter;
use crate::failure::Failure;
use crate::messages::convert::ResponseStream;
use crate::services::{Reply, Scope};

/// Streams new events of this node and its workers, as the control messages of the client select them. A client that
/// reads too slowly misses the oldest ones. `E` is an error of the connection, which does not end the stream.
pub(crate) async fn handle<E: Send + 'static>(
    scope: Scope,
    controls: impl Stream<Item = Result<TelemetryControl, E>> + Send + Unpin + 'static,
) -> Reply<ResponseStream<TelemetryEvent>> {
    // `scope` is held because an open stream counts as a request that is being served.
    let reader_state = (
        scope,
        controls.fuse(),
        Filter::default(),
        events::subscribe(),
    );
    let responses = stream::unfold(Some(reader_state), |reader_state| async {
        let (scope, mut controls, mut filter, mut events) = reader_state?;
        let result = loop {
            tokio::select! {
                // A control message applies to all events after it.
                biased;
                Some(control) = controls.next() => {
                    if let Err(failure) = control.map_or(Ok(()), |control| filter.apply(control)) {
                        break Err(failure);
                    }
                }
                event = events.recv() => match event {
                    Some(event) if !filter.selects(&event) => {}
                    event => break event.ok_or_else(stopping),
                }
            }
        };
        let replica = &scope.node.replica;
        match result {
            Ok(event) => {
                let mut event = TelemetryEvent::clone(&event);
                let node_id = replica.id().to_string();
                event.metadata.insert("node_id".to_owned(), node_id);
                Some((Ok(event), Some((scope, controls, filter, events))))
            }
            Err(failure) => Some((Err(replica.status(failure)), None)),
        }
    });
    Ok((0, Box::pin(responses)))
}

fn stopping() -> Failure {
    Failure::Unavailable(
        "this node is stopping; hint: connect to another node, or retry after the restart".into(),
    )
}
