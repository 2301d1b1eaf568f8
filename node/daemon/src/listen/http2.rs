//! Serves HTTP/2 within the same limits as HTTP/1. There, each running request has a connection of its own, so here each
//! takes a place among the connections of its listener.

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
use super::limit::Limit;
use super::{Caller, IDLE_MAX, Remote, STALL_MAX};

/// Time that a client without requests has to confirm the end of its connection. Many read only during a request.
const CLOSING_MAX: Duration = Duration::from_secs(1);
/// Maximum size of the headers of a request, as in hyper's HTTP/1.
const HEADER_BYTES_MAX: u32 = 408 << 10;
/// Size of the pieces in which a response is sent: that of a frame.
const PIECE_BYTES: usize = 16 << 10;

/// Serves the connections of one listener; cheap to clone.
#[derive(Clone)]
pub(super) struct Http2 {
    pub(super) router: Router,
    pub(super) limit: Arc<Limit>,
    pub(super) connections_max: usize,
    pub(super) stop: CancellationToken,
}

impl Http2 {
    /// Serve a connection until it ends, or until it has no requests after `stop` or for [`IDLE_MAX`].
    pub(super) async fn serve(self, connection: Connection) {
        let (remote, count) = (connection.connect_info(), watch::Sender::new(0));
        let router = connection.marking_streams(self.router.clone());
        let service = service_fn(|request: Request<Incoming>| {
            let running = self.admit(&request, &remote, &count);
            respond(router.clone(), request, running)
        });
        // At a lower limit, Java fails requests instead of opening another connection.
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
            () = idle(&count, IDLE_MAX) => {}
        }
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            _ = connection => {}
            () = idle(&count, CLOSING_MAX) => {}
        }
    }

    /// Find a place for a request.
    fn admit(
        &self,
        request: &Request<Incoming>,
        connection: &Remote,
        count: &watch::Sender<usize>,
    ) -> Running {
        let mut remote = connection.clone();
        let is_known = !matches!(remote.caller, Caller::Stranger(_));
        if !is_known && !request.headers().contains_key(header::AUTHORIZATION) {
            // It is answered at once. The place of the connection must go to a token, or the connection is not kept.
            let count = None;
            return Running { remote, count };
        }
        if *count.borrow() > 0 {
            // The gate keeps it for its user, or rejects the request.
            remote.place = Arc::new(self.limit.enter());
        }
        count.send_modify(|count| *count += 1);
        let count = Some(count.clone());
        Running { remote, count }
    }
}

/// A request, until its response is sent.
struct Running {
    /// The caller, with the place of this request.
    remote: Remote,
    /// The number of running requests on the connection, if this one counts.
    count: Option<watch::Sender<usize>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(count) = &self.count {
            count.send_modify(|count| *count -= 1);
        }
    }
}

/// Ends when no request has run for this time.
async fn idle(count: &watch::Sender<usize>, time: Duration) {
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
    running: Running,
) -> Result<Response, h2::Error> {
    // HTTP/2 has the host in the URI, but the guards against foreign pages read the header.
    let host = request.uri().authority();
    if let Some(Ok(host)) = host.map(|host| HeaderValue::from_str(host.as_str())) {
        request.headers_mut().insert(header::HOST, host);
    }
    if let Some(path) = request.uri().path_and_query().cloned() {
        *request.uri_mut() = path.into();
    }
    request.extensions_mut().insert(running.remote.clone());
    let replaced = running.remote.place.closed().clone();
    let response = replaced.run_until_cancelled(router.oneshot(request)).await;
    let Ok(response) = response.ok_or(Reason::CANCEL)?;
    let is_tool_stream = response.extensions().get::<ToolStream>().is_some();
    let stall_max = if is_tool_stream {
        Duration::MAX
    } else {
        STALL_MAX
    };
    Ok(response.map(|body| in_pieces(body, running, stall_max)))
}

/// A body that keeps its request's place while it is sent, and breaks if the client stops reading it. TCP would not notice
/// this, and h2 would keep a whole response in memory for ever.
fn in_pieces(body: Body, running: Running, stall_max: Duration) -> Body {
    let size = body.size_hint().exact();
    if size.is_some_and(|size| size <= PIECE_BYTES as u64) {
        return body;
    }
    let (pieces, receiver) = mpsc::channel(2);
    let sending = tokio::spawn(async move {
        let running = running;
        let send = async {
            let mut parts = body.into_data_stream();
            while let Some(part) = parts.next().await {
                let part = part.ok()?;
                for piece in part.chunks(PIECE_BYTES) {
                    // A slice would keep all of its part in memory.
                    let piece = Ok(Bytes::copy_from_slice(piece));
                    pieces.send_timeout(piece, stall_max).await.ok()?;
                }
            }
            Some(())
        };
        tokio::select! {
            sent = send => sent.is_some(),
            () = pieces.closed() => false,
            () = running.remote.place.closed().cancelled() => false,
        }
    });
    let end = stream::once(sending).filter_map(|is_whole| {
        let broken = io::Error::from(io::ErrorKind::ConnectionAborted);
        ready((!is_whole.unwrap_or(false)).then_some(Err(broken)))
    });
    Body::from_stream(ReceiverStream::new(receiver).chain(end))
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;

    use super::*;

    #[tokio::test]
    async fn a_response_that_is_not_read_breaks_and_frees_its_place() {
        let (limit, count) = (Limit::new(1), watch::Sender::new(0));
        let send = |stall_max| {
            let (caller, place) = (Caller::Anybody, Arc::new(limit.enter()));
            count.send_replace(1);
            let (remote, count) = (Remote { caller, place }, Some(count.clone()));
            let body = Body::from(vec![7_u8; 1 << 20]);
            in_pieces(body, Running { remote, count }, stall_max)
        };
        let read = send(STALL_MAX);
        assert_eq!(*count.borrow(), 1);
        assert_eq!(to_bytes(read, 1 << 20).await.unwrap(), vec![7_u8; 1 << 20]);
        let unread = send(Duration::from_millis(1));
        idle(&count, Duration::ZERO).await;
        assert!(to_bytes(unread, 1 << 20).await.is_err());
    }
}
