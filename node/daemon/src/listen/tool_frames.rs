//! Requests of tools as plain frames. A tool waits for each response, so HTTP/2 can batch nothing, and costs the worker
//! and the node more than a small request itself. Each frame becomes a request to the same gate and services as on the
//! workers' gRPC socket.
//!
//! A frame has the sizes of its head and its body, four bytes each in big-endian order, and then both. The head has one
//! line `name:value` for each header, after a line with the path in a request. The body is that of gRPC. The response to
//! a successful request has no head, and any other has no body.
//!
//! A connection carries one request at a time. To close it cancels the request.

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
use snakepit_pool::OwnProcesses;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Code;
use tonic::body::Body;
use tower::{Service, ServiceExt as _};

use crate::failure::{ErrorKind, marked_status};

/// The file name of the socket. It must not be longer than the name of the gRPC socket.
const NAME: &str = "tools.sock";
/// Maximum sizes of the head and the body of a request, in bytes. Larger requests use gRPC, which limits their total size.
const HEAD_BYTES_MAX: usize = 8 << 10;
const BODY_BYTES_MAX: usize = 32 << 10;
const SIZES_BYTES: usize = 8;
/// Free space in the buffer before each read, in bytes.
const READ_BYTES: usize = 4 << 10;
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The path of the socket. Workers look for it in the folder of the gRPC socket.
pub(crate) fn socket_path(grpc_socket: &Path) -> PathBuf {
    grpc_socket.with_file_name(NAME)
}

/// Serve connections until `stop`, and then wait for the running requests.
pub(crate) async fn serve<S>(mut listener: OwnProcesses, service: S, stop: CancellationToken)
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send,
{
    let connections = TaskTracker::new();
    while let Some(Some(accepted)) = stop.run_until_cancelled(listener.next()).await {
        match accepted {
            Ok(stream) => {
                connections.spawn(serve_connection(stream, service.clone(), stop.clone()));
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
        // Like HTTP/2, this closes a connection that breaks the protocol.
        let Some(request) = request else { return };
        let response = async {
            let Ok(service) = service.ready().await;
            let Ok(response) = service.call(request).await;
            message_of(response).await
        };
        let response = tokio::select! {
            biased;
            response = response => response,
            _ = stream.read_u8() => return,
        };
        if stream.write_all_buf(&mut encode(response)).await.is_err() {
            return;
        }
    }
}

/// The next request. `None` if the connection has ended, or if the frame is not valid.
async fn read_request(stream: &mut UnixStream, buffer: &mut BytesMut) -> Option<Request<Body>> {
    fill(stream, buffer, SIZES_BYTES).await?;
    let (head_bytes, body_bytes) = (buffer.get_u32() as usize, buffer.get_u32() as usize);
    if head_bytes > HEAD_BYTES_MAX || body_bytes > BODY_BYTES_MAX {
        return None;
    }
    fill(stream, buffer, head_bytes + body_bytes).await?;
    let head = buffer.split_to(head_bytes).freeze();
    decode(&head, buffer.split_to(body_bytes).freeze())
}

async fn fill(stream: &mut UnixStream, buffer: &mut BytesMut, bytes: usize) -> Option<()> {
    while buffer.len() < bytes {
        buffer.reserve(READ_BYTES.max(bytes - buffer.len()));
        let read = stream.read_buf(buffer).await;
        read.ok().filter(|read| *read > 0)?;
    }
    Some(())
}

fn decode(head: &Bytes, body: Bytes) -> Option<Request<Body>> {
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

/// The only message of a response, or the headers of its error.
async fn message_of(response: Response<Body>) -> Result<Bytes, HeaderMap> {
    let headers_of = |status: tonic::Status| status.into_http::<()>().into_parts().0.headers;
    let (parts, mut body) = response.into_parts();
    let (mut headers, mut message) = (parts.headers, None);
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        match frame.map_err(headers_of)?.into_data() {
            Ok(_) if message.is_some() => {
                let reason = "this socket does not support streams; hint: use the gRPC socket";
                let status = marked_status(Code::Unimplemented, ErrorKind::Invalid, true, reason);
                return Err(headers_of(status));
            }
            Ok(data) => message = Some(data),
            Err(frame) => headers = frame.into_trailers().unwrap_or_default(),
        }
    }
    let is_success = headers.get("grpc-status").is_some_and(|code| code == "0");
    message.filter(|_| is_success).ok_or(headers)
}

fn encode(response: Result<Bytes, HeaderMap>) -> impl Buf {
    let mut head = Vec::new();
    let body = response.unwrap_or_else(|headers| {
        let lines = headers.iter();
        let lines =
            lines.map(|(name, value)| [name.as_str().as_bytes(), b":", value.as_bytes()].concat());
        head = lines.collect::<Vec<_>>().join(&b'\n');
        Bytes::new()
    });
    let mut start = BytesMut::with_capacity(SIZES_BYTES + head.len());
    for bytes in [head.len(), body.len()] {
        start.put_u32(u32::try_from(bytes).unwrap_or(u32::MAX));
    }
    start.put_slice(&head);
    start.chain(body)
}
