//! A lightweight transport for requests from tools. A tool waits for each response, so HTTP/2 has nothing to batch, and
//! its overhead exceeds the cost of a small request in both the worker and the node. Each frame goes to the same gate
//! and services as on the workers' gRPC socket.
//!
//! A frame starts with the sizes of its head and body, as two big-endian 32-bit integers, followed by both. The head
//! has one `name:value` line per header, preceded in a request by a line with the path. The body is a gRPC body. A
//! successful response has no head, and an error has no body.
//!
//! A connection carries one request at a time. Closing it cancels that request.

use std::convert::Infallible;
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::{Buf, BufMut as _, Bytes, BytesMut};
use futures_util::StreamExt as _;
use http_body::Body as _;
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Request, Response};
use snakepit_pool::OwnProcesses as ChildProcessListener;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Code;
use tonic::body::Body;
use tower::{Service, ServiceExt as _};

use crate::failure::{ErrorKind, status_with_metadata};
use crate::tasks;

/// The socket's file name, which must not be longer than the gRPC socket's.
const SOCKET_FILE_NAME: &str = "tools.sock";
/// The size limits for a request's head and body. Larger requests use gRPC, which limits their total size.
const HEAD_BYTES_MAX: usize = 8 << 10;
const BODY_BYTES_MAX: usize = 32 << 10;
const PREFIX_BYTES: usize = 8;
/// How much buffer space to reserve for each read.
const READ_BYTES: usize = 4 << 10;
/// The pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The socket's path. Workers look for it next to the gRPC socket.
pub(crate) fn socket_path(grpc_socket: &Path) -> PathBuf {
    grpc_socket.with_file_name(SOCKET_FILE_NAME)
}

/// Serves connections until `stop`, and then waits for running requests.
pub(crate) async fn serve<S>(
    mut listener: ChildProcessListener,
    service: S,
    stop: CancellationToken,
) where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send,
{
    let connections = TaskTracker::new();
    while let Some(Some(accepted)) = stop.run_until_cancelled(listener.next()).await {
        match accepted {
            Ok(stream) => {
                let connection = serve_connection(stream, service.clone(), stop.clone());
                tasks::spawn(connections.track_future(connection));
            }
            Err(error) => {
                tracing::warn!(%error, "a tool's connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    connections.close();
    connections.wait().await;
}

async fn serve_connection<S>(mut stream: UnixStream, mut service: S, stop: CancellationToken)
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    let mut buffer = BytesMut::new();
    let mut stopped = pin!(stop.cancelled());
    loop {
        let request = tokio::select! {
            biased;
            request = read_request(&mut stream, &mut buffer) => request,
            () = &mut stopped => None,
        };
        // As with HTTP/2, a protocol violation closes the connection.
        let Some(request) = request else { return };
        let response = async {
            let Ok(service) = service.ready().await;
            let Ok(response) = service.call(request).await;
            read_unary_response(response).await
        };
        let response = tokio::select! {
            biased;
            response = response => response,
            // The worker has closed the connection, or has sent more data before its response.
            _ = stream.read_u8() => return,
        };
        if stream
            .write_all_buf(&mut encode_response(response))
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Reads the next request. Returns `None` if the connection has closed or the frame is invalid.
async fn read_request(stream: &mut UnixStream, buffer: &mut BytesMut) -> Option<Request<Body>> {
    read_at_least(stream, buffer, PREFIX_BYTES).await?;
    let (head_bytes, body_bytes) = (buffer.get_u32() as usize, buffer.get_u32() as usize);
    if head_bytes > HEAD_BYTES_MAX || body_bytes > BODY_BYTES_MAX {
        return None;
    }
    read_at_least(stream, buffer, head_bytes + body_bytes).await?;
    let head = buffer.split_to(head_bytes).freeze();
    decode_request(&head, buffer.split_to(body_bytes).freeze())
}

async fn read_at_least(stream: &mut UnixStream, buffer: &mut BytesMut, bytes: usize) -> Option<()> {
    while buffer.len() < bytes {
        buffer.reserve(READ_BYTES.max(bytes - buffer.len()));
        let read = stream.read_buf(buffer).await;
        read.ok().filter(|read| *read > 0)?;
    }
    Some(())
}

fn decode_request(head: &Bytes, body: Bytes) -> Option<Request<Body>> {
    let mut lines = head.split(|byte| *byte == b'\n');
    let mut request = Request::new(Body::new(axum::body::Body::from(body)));
    *request.uri_mut() = hyper::Uri::from_maybe_shared(head.slice_ref(lines.next()?)).ok()?;
    let headers = request.headers_mut();
    for line in lines {
        let colon = line.iter().position(|byte| *byte == b':')?;
        let name = HeaderName::from_bytes(&line[..colon]).ok()?;
        let value = HeaderValue::from_maybe_shared(head.slice_ref(&line[colon + 1..])).ok()?;
        headers.try_append(name, value).ok()?;
    }
    Some(request)
}

/// Extracts a response's only message, or the headers of its error.
async fn read_unary_response(response: Response<Body>) -> Result<Bytes, HeaderMap> {
    let headers_of = |status: tonic::Status| status.into_http::<()>().into_parts().0.headers;
    let (parts, mut body) = response.into_parts();
    let (mut headers, mut message) = (parts.headers, None);
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        match frame.map_err(headers_of)?.into_data() {
            Ok(_) if message.is_some() => {
                let reason = "this socket does not support streams; hint: use the gRPC socket";
                let status =
                    status_with_metadata(Code::Unimplemented, ErrorKind::Invalid, true, reason);
                return Err(headers_of(status));
            }
            Ok(data) => message = Some(data),
            Err(frame) => headers = frame.into_trailers().unwrap_or_default(),
        }
    }
    let is_success = headers.get("grpc-status").is_some_and(|code| code == "0");
    message.filter(|_| is_success).ok_or(headers)
}

fn encode_response(response: Result<Bytes, HeaderMap>) -> impl Buf {
    let mut head = Vec::new();
    let body = response.unwrap_or_else(|headers| {
        let lines = headers.iter();
        let lines =
            lines.map(|(name, value)| [name.as_str().as_bytes(), b":", value.as_bytes()].concat());
        head = lines.collect::<Vec<_>>().join(&b'\n');
        Bytes::new()
    });
    let mut start = BytesMut::with_capacity(PREFIX_BYTES + head.len());
    for bytes in [head.len(), body.len()] {
        start.put_u32(u32::try_from(bytes).unwrap_or(u32::MAX));
    }
    start.put_slice(&head);
    start.chain(body)
}
