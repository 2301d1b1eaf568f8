//! Requests that a stopping node did not process are reported as not started.

use std::net::SocketAddr;

use snakepit_client::{CallRequest, Client, ClientError, ClientOptions};
use snakepit_proto::cluster::StatusRequest;
use snakepit_proto::cluster::cluster_client::ClusterClient;
use snakepit_proto::transport::never_begun;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::transport::Endpoint;

use crate::fake::Fake;

const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const PREFACE_BYTES: usize = 24;
const NO_ERROR: u32 = 0;
const INTERNAL_ERROR: u32 = 2;
const REFUSED_STREAM: u32 = 7;

fn frame(kind: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    bytes.extend([kind, 0]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}

fn goaway_frame(last_stream: u32, error_code: u32) -> Vec<u8> {
    let payload = [last_stream.to_be_bytes(), error_code.to_be_bytes()].concat();
    frame(GOAWAY, 0, &payload)
}

async fn read_request(connection: &mut TcpStream) {
    connection
        .read_exact(&mut [0; PREFACE_BYTES])
        .await
        .unwrap();
    connection
        .write_all(&frame(SETTINGS, 0, &[]))
        .await
        .unwrap();
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).await.unwrap();
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        connection.read_exact(&mut vec![0; length]).await.unwrap();
        if head[3] == HEADERS {
            return;
        }
    }
}

/// A server that responds with these frames and closes the connection.
async fn serve(frames: Vec<u8>) -> (SocketAddr, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = tokio::spawn(async move {
        let (mut connection, _) = listener.accept().await.unwrap();
        read_request(&mut connection).await;
        connection.write_all(&frames).await.unwrap();
        connection.shutdown().await.unwrap();
        // Read the remaining data of the client, so that the connection is not reset.
        let _ = connection.read_to_end(&mut Vec::new()).await;
    });
    (address, server)
}

/// The status that a client gets from such a server.
async fn status_for(frames: Vec<u8>) -> Status {
    let (address, server) = serve(frames).await;
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut client = ClusterClient::new(channel.connect_lazy());
    let status = client.status(StatusRequest::default()).await.unwrap_err();
    server.abort();
    status
}

#[tokio::test]
async fn unprocessed_requests_are_reported_as_not_started() {
    for frames in [
        goaway_frame(0, NO_ERROR),
        frame(RST_STREAM, 1, &REFUSED_STREAM.to_be_bytes()),
    ] {
        let status = status_for(frames).await;
        assert!(never_begun(&status), "{status:?}");
    }
}

/// A proxy may refuse a stream after its node got the request.
#[tokio::test]
async fn a_tool_call_whose_stream_is_refused_is_sent_once() {
    let (address, server) = serve(frame(RST_STREAM, 1, &REFUSED_STREAM.to_be_bytes())).await;
    let (fake, other) = Fake::start([]).await;
    let endpoints = [address.to_string().parse().unwrap(), other];
    let client = Client::new(endpoints, ClientOptions::default()).unwrap();
    let call = CallRequest {
        tool: "t".into(),
        ..Default::default()
    };
    let result = client.call_tool(call).await;
    server.abort();
    assert!(matches!(result, Err(ClientError::Unknown(_))), "{result:?}");
    assert!(fake.ids().is_empty());
}

#[tokio::test]
async fn requests_that_may_have_been_processed_are_in_doubt() {
    for frames in [
        Vec::new(),
        // According to this frame, the server processed the request, but there is no response.
        goaway_frame(1, NO_ERROR),
        goaway_frame(1, INTERNAL_ERROR),
        frame(RST_STREAM, 1, &INTERNAL_ERROR.to_be_bytes()),
    ] {
        let status = status_for(frames).await;
        assert!(!never_begun(&status), "{status:?}");
    }
}
