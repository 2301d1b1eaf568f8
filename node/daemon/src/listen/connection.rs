//! An accepted connection, in the form that the gRPC and HTTP servers use.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use axum::Router;
use axum::http::{Method, header};
use axum::middleware::map_response;
use axum::response::Response;
use rustix::net::sockopt::set_tcp_user_timeout;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::either::Either;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::transport::server::Connected;

use super::caller::{Caller, Remote};
use super::limit::Slot;
use super::tls::Socket;
use super::write_batching::WriteBatching;

/// A connection and its caller. It counts towards its listener's limit until it and its requests are dropped.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: Socket,
    pub(super) remote: Remote,
    /// Whether the TLS handshake negotiated HTTP/2.
    pub(super) is_http2: bool,
    pub(super) batching: Option<WriteBatching>,
    /// Resolves when the connection is evicted in favor of a new one.
    evicted: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Set by a [`ToolStream`] response. The next write then lifts the socket's stall timeout.
    has_tool_stream: Arc<AtomicBool>,
}

/// Marks a response that streams a tool call's events. It can't be replayed, so it waits for a reader that pauses.
#[derive(Clone, Copy)]
pub(super) struct ToolStream;

impl Connection {
    /// With `is_protected`, the caller needs no token, so the connection is exempt from eviction.
    pub(super) fn new(stream: Socket, caller: Caller, slot: Slot, is_protected: bool) -> Self {
        if is_protected {
            // If the quota is exhausted, the gate tries to claim the slot again on the first request, which may carry a
            // token.
            slot.claim("");
        }
        let evicted = Box::pin(slot.evicted().clone().cancelled_owned());
        let slot = Arc::new(slot);
        Self {
            stream,
            remote: Remote {
                caller,
                address: None,
                slot,
            },
            evicted,
            is_http2: false,
            batching: None,
            has_tool_stream: Arc::default(),
        }
    }

    /// Wraps the router for this connection, so that it marks each [`ToolStream`].
    pub(super) fn mark_tool_streams(&self, router: Router) -> Router {
        let has_tool_stream = self.has_tool_stream.clone();
        router.layer(map_response(
            move |method: Method, mut response: Response| {
                let media_type = response.headers().get(header::CONTENT_TYPE);
                if method == Method::POST
                    && media_type.is_some_and(|it| it.as_bytes().starts_with(b"text/event-stream"))
                {
                    has_tool_stream.store(true, Ordering::Relaxed);
                    response.extensions_mut().insert(ToolStream);
                }
                std::future::ready(response)
            },
        ))
    }

    /// Runs before every write. For a tool stream, this lifts the socket's stall timeout. TCP's defaults then apply: it
    /// waits for a client that has stopped reading but still answers probes, and gives up on a dead one.
    fn before_write(
        &mut self,
        parts: &[IoSlice<'_>],
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(batching) = &mut self.batching {
            ready!(batching.poll_ready(parts, context));
        }
        if self.has_tool_stream.swap(false, Ordering::Relaxed) {
            let _ = match &self.stream {
                Either::Left(socket) => set_tcp_user_timeout(socket, 0),
                Either::Right(stream) => set_tcp_user_timeout(stream.get_ref().0, 0),
            };
        }
        Poll::Ready(self.check_evicted(context))
    }

    /// Fails if the connection has been evicted. Otherwise, arranges for the task to be woken when it is.
    fn check_evicted(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.evicted.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_evicted(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.before_write(&[IoSlice::new(bytes)], context))?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.before_write(parts, context))?;
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl Connected for Connection {
    type ConnectInfo = Remote;

    fn connect_info(&self) -> Remote {
        self.remote.clone()
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use rustix::net::sockopt::tcp_user_timeout;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::{TcpListener, TcpStream};
    use tower::ServiceExt as _;

    use super::super::limit::ConnectionLimit;
    use super::*;

    #[tokio::test]
    async fn only_the_stream_of_a_tool_waits_for_a_stalled_reader() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (method, media_type, waits) in [
            ("POST", "text/event-stream; charset=utf-8", true),
            ("POST", "application/json", false),
            ("GET", "text/event-stream", false),
        ] {
            let address = listener.local_addr().unwrap();
            let socket = TcpStream::connect(address).await.unwrap();
            set_tcp_user_timeout(&socket, 30_000).unwrap();
            let same_socket = rustix::io::dup(&socket).unwrap();
            let (stream, slot) = (Either::Left(socket), ConnectionLimit::new(1).acquire());
            let mut connection = Connection::new(stream, Caller::TrustedAnonymous, slot, false);
            let router =
                Router::new().fallback(move || async move { [(header::CONTENT_TYPE, media_type)] });
            let request = Request::builder().method(method).body(Body::empty());
            let response = connection
                .mark_tool_streams(router)
                .oneshot(request.unwrap());
            let is_marked = (response.await.unwrap().extensions().get::<ToolStream>()).is_some();
            connection.write_all(b"x").await.unwrap();
            let has_no_limit = tcp_user_timeout(&same_socket).unwrap() == 0;
            assert_eq!([is_marked, has_no_limit], [waits; 2], "{media_type}");
        }
    }
}
