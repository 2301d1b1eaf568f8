//! Streaming calls whose node fails.

use crate::fake::{Chunks, Fake};
use futures_util::StreamExt as _;
use snakepit_client::{CallRequest, Client, ClientError, ClientOptions, parse_json};
use snakepit_proto::bridge::ToolChunk;
use snakepit_proto::headers;
use tonic::Status;

fn chunk(call_id: &str, number: u64) -> Result<ToolChunk, Status> {
    Ok(ToolChunk {
        call_id: call_id.into(),
        number,
        data: number.to_string().into_bytes().into(),
        ..Default::default()
    })
}

fn disconnected() -> Result<ToolChunk, Status> {
    Err(Status::unavailable("the node is gone"))
}

fn error_of_kind(kind: &'static str) -> Result<ToolChunk, Status> {
    let mut status = Status::unknown("ValueError: odd");
    let metadata = status.metadata_mut();
    metadata.insert(headers::ERROR_KIND, kind.parse().unwrap());
    metadata.insert(headers::DONE, "maybe".parse().unwrap());
    Err(status)
}

/// Run a call on two nodes with scripted chunks. Returns the chunk numbers, the error, and the second node.
async fn call(
    first: Vec<Chunks>,
    second: Vec<Chunks>,
    request: CallRequest,
) -> (Vec<u64>, Option<ClientError>, Fake) {
    let (first_node, first_endpoint) = Fake::start([]).await;
    let (second_node, second_endpoint) = Fake::start([]).await;
    first_node.chunks.lock().unwrap().extend(first);
    second_node.chunks.lock().unwrap().extend(second);
    let client = Client::new([first_endpoint, second_endpoint], ClientOptions::default()).unwrap();
    let mut chunks = client.call_stream(request);
    let (mut numbers, mut error) = (Vec::new(), None);
    while let Some(chunk) = chunks.next().await {
        match chunk {
            Ok(chunk) => numbers.push(parse_json(&chunk.data).unwrap().as_u64().unwrap()),
            Err(last) => error = Some(last),
        }
    }
    (numbers, error, second_node)
}

fn request(idempotent: bool) -> CallRequest {
    CallRequest {
        tool: "count".into(),
        idempotent,
        ..CallRequest::default()
    }
}

#[tokio::test]
async fn a_stream_continues_on_a_different_node_after_its_last_chunk() {
    let first = vec![vec![chunk("c", 0), chunk("c", 1), disconnected()]];
    // A chunk that was already returned is not returned again.
    let second = vec![vec![chunk("c", 1), chunk("c", 2)]];
    let (numbers, error, second_node) = call(first, second, request(false)).await;
    assert_eq!((numbers, error), (vec![0, 1, 2], None));
    let calls = second_node.streaming_calls.lock().unwrap();
    assert_eq!(
        (calls[0].resume_call_id.as_str(), calls[0].resume_from),
        ("c", 2)
    );
}

#[tokio::test]
async fn a_stream_that_cannot_continue_ends_with_the_original_error() {
    let first = vec![vec![chunk("c", 0), disconnected()]];
    let (numbers, error, second_node) = call(first, vec![], request(false)).await;
    assert_eq!(numbers, [0]);
    assert!(error.unwrap().message().contains("the node is gone"));
    assert_eq!(
        second_node.streaming_calls.lock().unwrap().len(),
        1,
        "the client asks once whether the call can continue"
    );
}

#[tokio::test]
async fn a_stream_without_a_call_id_is_not_retried() {
    let first = vec![vec![chunk("", 0), disconnected()]];
    let (numbers, error, second_node) = call(first, vec![], request(true)).await;
    assert_eq!(numbers, [0]);
    assert!(error.is_some() && second_node.streaming_calls.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_stream_starts_again_only_if_it_is_idempotent() {
    let maybe = || vec![vec![Err(Status::unknown("lost"))]];
    let (numbers, error, _) = call(maybe(), vec![vec![chunk("", 0)]], request(true)).await;
    assert_eq!((numbers, error), (vec![0], None));
    let (numbers, error, second_node) =
        call(maybe(), vec![vec![chunk("", 0)]], request(false)).await;
    assert!(numbers.is_empty() && error.unwrap().maybe_done());
    assert!(second_node.streaming_calls.lock().unwrap().is_empty());
}

#[tokio::test]
async fn exceptions_and_lost_calls_end_a_stream() {
    for (kind, expected) in [("tool", "tool"), ("lost", "lost")] {
        let first = vec![vec![chunk("c", 0), error_of_kind(kind)]];
        let (numbers, error, second_node) =
            call(first, vec![vec![chunk("c", 1)]], request(true)).await;
        let error = error.unwrap();
        assert_eq!((numbers, error.kind()), (vec![0], expected));
        assert_eq!(error.message(), "ValueError: odd");
        assert!(
            second_node.streaming_calls.lock().unwrap().is_empty(),
            "{kind}: the call was retried"
        );
    }
    let first = vec![vec![chunk("c", 0), error_of_kind("unknown")]];
    let (numbers, error, _) = call(first, vec![vec![chunk("c", 1)]], request(true)).await;
    assert_eq!((numbers, error), (vec![0, 1], None));
}
