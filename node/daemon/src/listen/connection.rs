//! A connection, as servers use it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::transport::server::Connected;

use super::caller::{Caller, Remote};
use super::limit::Place;
use super::tls::Socket;

/// A connection and its caller. It counts towards the limit of its listener until it and its requests are dropped.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: Socket,
    remote: Remote,
    /// Whether the TLS handshake has chosen HTTP/2.
    pub(super) is_http2: bool,
    /// Ends when the connection must make room for another one.
    replaced: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Connection {
    /// `keeps_place`: the caller needs no token, so the connection need not make room for another one.
    pub(super) fn new(stream: Socket, caller: Caller, place: Place, keeps_place: bool) -> Self {
        if keeps_place {
            // If there are too many, the gate tries again with the first request, which may have a token.
            place.keep("");
        }
        let replaced = Box::pin(place.closed().clone().cancelled_owned());
        let place = Arc::new(place);
        Self {
            stream,
            remote: Remote { caller, place },
            replaced,
            is_http2: false,
        }
    }

    /// Fails if the connection must make room for another one. Otherwise, the task is woken when it must.
    fn check_place(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.replaced.as_mut().poll(context) {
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
        self.check_place(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_place(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_place(context)?;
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
