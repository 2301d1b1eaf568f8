//! Serves HTTP/2 under the same limits as HTTP/1. With HTTP/1, every running request has its own connection, so the
//! connection limit also limits requests. To match that, every HTTP/2 request takes one of the listener's connection
//! slots.

use std::future::ready;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderValue, Request, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use h2::Reason;
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected as _;
use tower::ServiceExt as _;

use super::connection::{Connection, ToolStream};
use super::limit::ConnectionLimit;
use super::{CONNECTION_IDLE_TIMEOUT, Remote, STALL_TIMEOUT};
use crate::tasks;

/// How long an idle client gets to acknowledge a shutdown. Many clients only read during a request.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The size limit for request headers, matching hyper's limit for HTTP/1.
const HEADER_BYTES_MAX: u32 = 408 << 10;
/// Responses are sent in chunks of one HTTP/2 frame.
const CHUNK_BYTES: usize = 16 << 10;

/// Serves one listener's connections. Cheap to clone.
#[derive(Clone)]
pub(super) struct Http2 {
    pub(super) router: Router,
    pub(super) limit: Arc<ConnectionLimit>,
    pub(super) connections_max: usize,
    pub(super) stop: CancellationToken,
}

impl Http2 {
    /// Serves a connection until it closes, becomes idle after `stop`, or stays idle for [`CONNECTION_IDLE_TIMEOUT`].
    pub(super) async fn serve(self, connection: Connection) {
        let (remote, count) = (connection.connect_info(), watch::Sender::new(0));
        let router = connection.mark_tool_streams(self.router.clone());
        let service = service_fn(|request: Request<Incoming>| {
            let running_request = self.admit(&request, &remote, &count);
            respond(router.clone(), request, running_request)
        });
        // Allow as many streams as connections. At the stream limit, Java's client fails requests instead of opening
        // another connection.
        let streams_max = u32::try_from(self.connections_max).unwrap_or(u32::MAX);
        let connection = Builder::new(TokioExecutor::new())
            .max_concurrent_streams(streams_max)
            // By default, a page that cancels 20 requests at once loses its connection.
            .max_pending_accept_reset_streams(self.connections_max)
            .max_header_list_size(HEADER_BYTES_MAX)
            .initial_connection_window_size(4 << 20)
            .serve_connection(TokioIo::new(connection), service);
        let mut connection = pin!(connection);
        tokio::select! {
            _ = &mut connection => return,
            () = self.stop.cancelled() => {}
            () = wait_until_idle(&count, CONNECTION_IDLE_TIMEOUT) => {}
        }
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            _ = connection => {}
            () = wait_until_idle(&count, CLOSE_TIMEOUT) => {}
        }
    }

    /// Assigns a slot to a request.
    fn admit(
        &self,
        request: &Request<Incoming>,
        connection: &Remote,
        count: &watch::Sender<usize>,
    ) -> RunningRequest {
        let mut remote = connection.clone();
        let is_trusted = remote.caller.untrusted().is_none();
        if !is_trusted && !request.headers().contains_key(header::AUTHORIZATION) {
            // An untrusted request without a token is answered immediately, so it isn't counted as running. That leaves
            // the connection's slot for the first request with a token, whose claim protects the connection from
            // eviction.
            let count = None;
            return RunningRequest { remote, count };
        }
        if *count.borrow() > 0 {
            // Another request is using the connection's slot, so take a new one. The gate either claims it for this
            // request's user or rejects the request.
            remote.slot = Arc::new(self.limit.acquire());
        }
        count.send_modify(|count| *count += 1);
        let count = Some(count.clone());
        RunningRequest { remote, count }
    }
}

/// A request whose response hasn't been fully sent.
struct RunningRequest {
    /// The caller, with this request's slot.
    remote: Remote,
    /// The connection's count of running requests, if this request is included in it.
    count: Option<watch::Sender<usize>>,
}

impl Drop for RunningRequest {
    fn drop(&mut self) {
        if let Some(count) = &self.count {
            count.send_modify(|count| *count -= 1);
        }
    }
}

/// Resolves once no request has been running for `time`.
async fn wait_until_idle(count: &watch::Sender<usize>, time: Duration) {
    let mut count = count.subscribe();
    loop {
        let _ = count.wait_for(|count| *count == 0).await;
        if tokio::time::timeout(time, count.changed()).await.is_err() {
            return;
        }
    }
}

async fn respond(
    router: Router,
    mut request: Request<Incoming>,
    running_request: RunningRequest,
) -> Result<Response, h2::Error> {
    // HTTP/2 puts the host in the URI, but the cross-origin checks read the header.
    let host = request.uri().authority();
    if let Some(Ok(host)) = host.map(|host| HeaderValue::from_str(host.as_str())) {
        request.headers_mut().insert(header::HOST, host);
    }
    if let Some(path) = request.uri().path_and_query().cloned() {
        *request.uri_mut() = path.into();
    }
    request
        .extensions_mut()
        .insert(running_request.remote.clone());
    let evicted = running_request.remote.slot.evicted().clone();
    let response = evicted.run_until_cancelled(router.oneshot(request)).await;
    let Ok(response) = response.ok_or(Reason::CANCEL)?;
    let is_tool_stream = response.extensions().get::<ToolStream>().is_some();
    let stall_timeout = if is_tool_stream {
        Duration::MAX
    } else {
        STALL_TIMEOUT
    };
    Ok(response.map(|body| chunked_body(body, running_request, stall_timeout)))
}

/// Wraps a body so that it holds its request's slot while being sent, and aborts if the client stops reading. With
/// HTTP/2 flow control, TCP doesn't notice such a client, and h2 would buffer the whole response forever.
fn chunked_body(body: Body, running_request: RunningRequest, stall_timeout: Duration) -> Body {
    let size = body.size_hint().exact();
    if size.is_some_and(|size| size <= CHUNK_BYTES as u64) {
        return body;
    }
    let (sender, receiver) = mpsc::channel(2);
    let send_task = tasks::spawn_with_output(async move {
        let running_request = running_request;
        let send = async {
            let mut parts = body.into_data_stream();
            while let Some(part) = parts.next().await {
                let part = part.ok()?;
                for chunk in part.chunks(CHUNK_BYTES) {
                    // Copy, because a slice would keep the whole buffer alive.
                    let chunk = Ok(Bytes::copy_from_slice(chunk));
                    sender.send_timeout(chunk, stall_timeout).await.ok()?;
                }
            }
            Some(())
        };
        tokio::select! {
            sent = send => sent.is_some(),
            () = sender.closed() => false,
            () = running_request.remote.slot.evicted().cancelled() => false,
        }
    });
    let end = stream::once(send_task).filter_map(|is_complete| {
        let aborted_error = io::Error::from(io::ErrorKind::ConnectionAborted);
        ready((!is_complete.unwrap_or(false)).then_some(Err(aborted_error)))
    });
    Body::from_stream(ReceiverStream::new(receiver).chain(end))
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;

    use super::*;
    use crate::listen::Caller;

    #[tokio::test]
    async fn an_unread_response_is_aborted_and_frees_its_slot() {
        let (limit, count) = (ConnectionLimit::new(1), watch::Sender::new(0));
        let send = |stall_timeout| {
            let (caller, slot) = (Caller::TrustedAnonymous, Arc::new(limit.acquire()));
            count.send_replace(1);
            let remote = Remote {
                caller,
                address: None,
                slot,
            };
            let count = Some(count.clone());
            let body = Body::from(vec![7_u8; 1 << 20]);
            chunked_body(body, RunningRequest { remote, count }, stall_timeout)
        };
        let read = send(STALL_TIMEOUT);
        assert_eq!(*count.borrow(), 1);
        assert_eq!(to_bytes(read, 1 << 20).await.unwrap(), vec![7_u8; 1 << 20]);
        let unread = send(Duration::from_millis(1));
        wait_until_idle(&count, Duration::ZERO).await;
        assert!(to_bytes(unread, 1 << 20).await.is_err());
    }
}
