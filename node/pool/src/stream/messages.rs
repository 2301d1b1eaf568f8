//! Reads the messages of a worker.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt as _};
use snakepit_proto::worker::from_worker::Message;
use snakepit_proto::worker::{Draining, FromWorker, Goodbye, Hello};
use tonic::Status;

use crate::appends::AppendService;
use crate::connection::Connection;
use crate::events;
use crate::pool::Pool;
use crate::reasons::KillReason;
use crate::stream::appends::Appends;

/// The newest version of the worker protocol. The node accepts all earlier ones too.
pub const PROTOCOL: u32 = 2;
/// How long a new connection may take to send its hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Read the first message of a stream, which must be a hello.
pub(crate) async fn read_hello(
    incoming: &mut (impl Stream<Item = Result<FromWorker, Status>> + Unpin),
) -> Result<Hello, Status> {
    let first = tokio::time::timeout(HELLO_TIMEOUT, incoming.next())
        .await
        .map_err(|_| Status::deadline_exceeded("no hello received in time"))?
        .transpose()?;
    let Some(Message::Hello(hello)) = first.and_then(|first| first.message) else {
        return Err(Status::invalid_argument(
            "the first message must be a hello",
        ));
    };
    if !(1..=PROTOCOL).contains(&hello.protocol) {
        return Err(Status::failed_precondition(format!(
            "the worker uses protocol version {}, the node {PROTOCOL}; hint: install the package version that matches the node",
            hello.protocol
        )));
    }
    Ok(hello)
}

/// Process all messages of a worker until its stream ends. One of the node's own workers may reconnect, and keeps its
/// calls for a while. An external worker has its own `append_service`, which knows its user.
pub(crate) async fn read_messages(
    mut incoming: impl Stream<Item = Result<FromWorker, Status>> + Unpin,
    pool: Arc<Pool>,
    connection: Arc<Connection>,
    append_service: Option<Arc<dyn AppendService>>,
) {
    let worker = connection.key;
    let mut appends = Appends::new(&pool, &connection);
    while let Some(Ok(message)) = appends.run_until(incoming.next()).await {
        pool.meters.messages_in.increment(1);
        let now = Instant::now();
        match message.message {
            Some(Message::Results(results)) => {
                let chunks = results.chunks;
                if !chunks.is_empty() && !pool.state().handle_chunks(worker, chunks, now) {
                    let pool = &pool.name;
                    tracing::error!(pool, "a worker sent chunks beyond its credits");
                    connection.kill(KillReason::BeyondLimits);
                    break;
                }
                let service = append_service.as_ref().or(pool.shared.append_service.get());
                if let Some(service) = service.filter(|_| !results.appends.is_empty())
                    && !appends.start(&**service, results.appends, now)
                {
                    let pool = &pool.name;
                    tracing::error!(pool, "a worker sent too many appends");
                    connection.kill(KillReason::BeyondLimits);
                    break;
                }
                if !results.progress.is_empty() {
                    pool.state().handle_progress(worker, results.progress, now);
                }
                if !results.results.is_empty() {
                    pool.update(|state| state.handle_results(worker, results.results, now));
                }
            }
            Some(Message::Heartbeat(beat)) => {
                if pool.update(|state| state.handle_heartbeat(worker, &beat, now)) {
                    tracing::warn!(
                        pool = pool.name,
                        rss_bytes = beat.rss_bytes,
                        "a new worker already exceeds recycle_rss_bytes, so its first call will replace it; hint: raise that setting above the memory of a loaded worker"
                    );
                }
            }
            Some(Message::Draining(Draining {})) if pool.kind.is_external() => {
                pool.update(|state| state.drain_and_recall(worker, now));
                pool.workers_changed();
            }
            Some(Message::Goodbye(Goodbye {})) => {
                connection.set_drained();
                break;
            }
            Some(Message::Telemetry(telemetry)) => {
                telemetry.events.into_iter().for_each(events::forward);
                let dropped = telemetry.dropped;
                let increase = pool.state().record_dropped_events(worker, dropped);
                events::dropped_by_worker(increase);
            }
            Some(Message::Hello(_) | Message::Draining(_)) | None => {
                tracing::warn!(pool = pool.name, "a worker sent an unknown message");
            }
        }
    }
    if pool.kind.is_external() || connection.drained() {
        pool.remove_worker(worker, connection.drained(), "disconnected during the call");
    } else {
        pool.update(|state| state.suspend_worker(&connection, Instant::now()));
        pool.workers_changed();
    }
    connection.close();
    appends.finish().await;
}
