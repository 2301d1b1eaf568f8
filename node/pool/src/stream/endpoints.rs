//! The two endpoints for the node's own workers: length-prefixed frames, and gRPC on `SNAKEPIT_WORKER_SOCKET`.
//!
//! The package's workers use frames, because for a quick tool Python would spend several times as long on gRPC as on the
//! tool itself. Workers that a pool starts with its own `command` may use either.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, BytesMut};
use futures_util::{Stream, StreamExt as _};
use prost::Message as _;
use snakepit_proto::worker::worker_service_server::WorkerService;
use snakepit_proto::worker::{FromWorker, Refusal, ToWorker, to_worker};
use tokio::io::{AsyncRead, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};
use tonic::{Request, Response, Status, Streaming};

use crate::pool::shared::Shared;
use crate::settings::MESSAGE_BYTES_MAX;
use crate::stream::messages::{read_hello, read_messages};
use crate::stream::outgoing::Outgoing;
use crate::stream::socket::OwnProcesses;

/// The file name of the socket. It must not be longer than the name of the gRPC socket.
const NAME: &str = "frame.sock";
/// Extra bytes in the message limit, for the fields around the payload.
const MESSAGE_OVERHEAD_BYTES: usize = 64 * 1024;
/// Initial size of the read buffer, in bytes.
const BUFFER_BYTES: usize = 64 * 1024;
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The path of the frame socket, in the same folder as the gRPC socket.
pub(crate) fn frame_socket_path(socket: &Path) -> PathBuf {
    socket.with_file_name(NAME)
}

/// Accept connections of workers until the task is aborted.
pub(crate) async fn serve_frames(mut listener: OwnProcesses, shared: Arc<Shared>) {
    while let Some(accepted) = listener.next().await {
        match accepted {
            Ok(stream) => {
                tokio::spawn(serve_worker(stream, shared.clone()));
            }
            Err(error) => {
                tracing::warn!(%error, "a worker's connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn serve_worker(stream: UnixStream, shared: Arc<Shared>) {
    let (incoming, mut outgoing) = stream.into_split();
    let mut incoming = decode_messages(incoming);
    let hello = read_hello(&mut incoming).await;
    let accepted = async {
        let hello = hello?;
        shared.wait_at_gate(&hello).await;
        shared.accept(hello).await
    };
    match accepted.await {
        Ok((pool, connection)) => {
            let messages = Outgoing::new(pool.clone(), connection.clone());
            tokio::spawn(write_messages(messages, outgoing));
            read_messages(incoming, pool, connection, None).await;
        }
        Err(status) => {
            let refusal = to_worker::Message::Refusal(Refusal {
                code: status.code().into(),
                message: status.message().to_owned(),
            });
            let message = Some(refusal);
            // If this fails, the worker only sees the end of the stream.
            let _ = write_message(&ToWorker { message }, &mut outgoing).await;
        }
    }
}

fn decode_messages(
    incoming: impl AsyncRead + Unpin,
) -> impl Stream<Item = Result<FromWorker, Status>> + Unpin {
    let codec = LengthDelimitedCodec::builder()
        .max_frame_length(MESSAGE_BYTES_MAX + MESSAGE_OVERHEAD_BYTES)
        .new_codec();
    let frames = FramedRead::with_capacity(incoming, codec, BUFFER_BYTES);
    frames.map(|frame| {
        let frame = frame.map_err(|error| Status::unavailable(error.to_string()))?;
        FromWorker::decode(frame.freeze())
            .map_err(|error| Status::invalid_argument(error.to_string()))
    })
}

async fn write_messages(mut messages: Outgoing, mut outgoing: OwnedWriteHalf) -> io::Result<()> {
    while let Some(Ok(message)) = messages.next().await {
        write_message(&message, &mut outgoing).await?;
    }
    outgoing.shutdown().await
}

async fn write_message(message: &ToWorker, outgoing: &mut OwnedWriteHalf) -> io::Result<()> {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(4 + length);
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    let encoded = message.encode(&mut frame);
    encoded.expect("the buffer grows as needed");
    outgoing.write_all(&frame).await
}

/// The gRPC service for the node's own workers.
#[derive(Clone)]
pub struct WorkerEndpoint {
    pub(crate) shared: Arc<Shared>,
}

#[tonic::async_trait]
impl WorkerService for WorkerEndpoint {
    type ConnectStream = Outgoing;

    async fn connect(
        &self,
        request: Request<Streaming<FromWorker>>,
    ) -> Result<Response<Outgoing>, Status> {
        let mut incoming = request.into_inner();
        let hello = read_hello(&mut incoming).await?;
        self.shared.wait_at_gate(&hello).await;
        let (pool, connection) = self.shared.accept(hello).await?;
        let outgoing = Outgoing::new(pool.clone(), connection.clone());
        tokio::spawn(read_messages(incoming, pool, connection, None));
        Ok(Response::new(outgoing))
    }
}
