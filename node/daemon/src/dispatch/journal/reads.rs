//! Carries the list of variables that a call read from the node that ran it to the node that records it. The list
//! travels inside the response, the error or the stream, and is removed before the client sees it.

use std::sync::Arc;

use futures_util::{Stream, StreamExt as _, stream};
use prost::Message as _;
use snakepit_machine::{CallRead, CallReads};
use snakepit_pool::{Journal, Reads, ToolCall};
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk};
use snakepit_proto::{headers, peer};
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::messages::convert::ResponseStream;

/// The size limit for reads attached to an error, because HTTP/2 limits the size of metadata.
const ERROR_BYTES_MAX: usize = 4_096;

/// Starts tracking the variables that a call reads, unless its journal is off.
pub(crate) fn track_reads(call: &mut ToolCall, journal: Journal) {
    call.reads = (journal != Journal::Off).then(Arc::default);
}

/// The variables that a call has read so far.
pub(super) fn snapshot(reads: Option<&Arc<Reads>>) -> CallReads {
    reads.map_or_else(CallReads::default, |reads| reads.snapshot())
}

/// Removes the reads from another node's response, and adds them to `reads`.
pub(crate) fn extract_reads(
    reads: Option<&Arc<Reads>>,
    result: &mut Result<ExecuteToolResponse, Status>,
) {
    match result {
        Ok(response) => merge_encoded(reads, &std::mem::take(&mut response.call_reads)),
        Err(status) => extract_error_reads(reads, status),
    }
}

/// Like [`extract_reads`], for a stream.
pub(crate) fn extract_stream_reads<S>(
    reads: Option<Arc<Reads>>,
    chunks: S,
) -> ResponseStream<ToolChunk>
where
    S: Stream<Item = Result<ToolChunk, Status>> + Send + 'static,
{
    Box::pin(chunks.filter_map(move |item| {
        let item = match item {
            Ok(chunk) if !chunk.call_reads.is_empty() => {
                merge_encoded(reads.as_ref(), &chunk.call_reads);
                None
            }
            other => Some(other),
        };
        std::future::ready(item)
    }))
}

/// Attaches the reads to a response or an error for the forwarding node.
pub(crate) fn attach_reads(
    reads: Option<&Arc<Reads>>,
    result: &mut Result<ExecuteToolResponse, Status>,
) {
    let Some(reads) = reads else { return };
    match result {
        Ok(response) => response.call_reads = encode(&reads.snapshot(), &[], "").into(),
        Err(status) => {
            let value = MetadataValue::from_bytes(&encode_for_error(reads));
            status.metadata_mut().insert_bin(headers::CALL_READS, value);
        }
    }
}

/// Attaches the reads to a stream for the forwarding node, after its last chunk or before its error.
pub(crate) fn attach_stream_reads(
    reads: Option<Arc<Reads>>,
    chunks: ResponseStream<ToolChunk>,
) -> ResponseStream<ToolChunk> {
    let Some(reads) = reads else { return chunks };
    let reads_chunk = move || {
        let reads = reads.snapshot();
        (reads != CallReads::default()).then(|| {
            Ok(ToolChunk {
                call_reads: encode(&reads, &[], "").into(),
                ..ToolChunk::default()
            })
        })
    };
    let chunks = chunks.map(Some).chain(stream::iter([None]));
    Box::pin(chunks.flat_map(move |item| {
        let reads = match &item {
            Some(Ok(_)) => None,
            _ => reads_chunk(),
        };
        stream::iter(reads.into_iter().chain(item))
    }))
}

fn merge_encoded(reads: Option<&Arc<Reads>>, bytes: &[u8]) {
    if let (Some(reads), Ok(message)) = (reads, peer::CallReads::decode(bytes)) {
        let from_peer = |read: peer::CallRead| CallRead {
            session_id: read.session_id,
            name: read.name,
            version: read.version,
        };
        reads.add(CallReads {
            noted: message.reads.into_iter().map(from_peer).collect(),
            left_out: message.left_out,
        });
        reads.set_sent(message.sent.into_iter().map(from_peer).collect());
        if !message.worker.is_empty() {
            reads.set_worker(reads.worker().0, message.worker.into());
        }
    }
}

fn extract_error_reads(reads: Option<&Arc<Reads>>, status: &mut Status) {
    let value = status.metadata_mut().remove_bin(headers::CALL_READS);
    if let Some(bytes) = value.and_then(|value| value.to_bytes().ok()) {
        merge_encoded(reads, &bytes);
    }
}

fn encode(reads: &CallReads, sent: &[CallRead], worker: &str) -> Vec<u8> {
    let to_peer = |read: &CallRead| peer::CallRead {
        session_id: read.session_id.clone(),
        name: read.name.clone(),
        version: read.version,
    };
    let message = peer::CallReads {
        reads: reads.noted.iter().map(to_peer).collect(),
        left_out: reads.left_out,
        sent: sent.iter().map(to_peer).collect(),
        worker: worker.to_owned(),
    };
    message.encode_to_vec()
}

/// Encodes the reads for an error, dropping the later ones until they fit.
fn encode_for_error(reads: &Reads) -> Vec<u8> {
    let (noted, sent) = reads.parts();
    let (_, worker) = reads.worker();
    let bytes = encode(&noted, &sent, &worker);
    if bytes.len() <= ERROR_BYTES_MAX {
        return bytes;
    }
    let mut reads = reads.snapshot();
    loop {
        let bytes = encode(&reads, &[], &worker);
        if bytes.len() <= ERROR_BYTES_MAX {
            return bytes;
        }
        let count = reads.noted.len() / 2;
        reads.left_out += (reads.noted.len() - count) as u64;
        reads.noted.truncate(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted(count: u64) -> Arc<Reads> {
        let reads = Reads::default();
        for version in 1..=count {
            reads.note("s", &"n".repeat(200), version);
        }
        Arc::new(reads)
    }

    fn received(bytes: &[u8]) -> CallReads {
        let reads = Arc::new(Reads::default());
        merge_encoded(Some(&reads), bytes);
        reads.snapshot()
    }

    #[test]
    fn responses_have_all_reads_and_errors_as_many_as_fit() {
        let sent_reads = noted(100);
        let mut result = Ok(ExecuteToolResponse::default());
        attach_reads(Some(&sent_reads), &mut result);
        assert_eq!(received(&result.unwrap().call_reads), sent_reads.snapshot());

        let mut result = Err(Status::unknown("lost"));
        attach_reads(Some(&sent_reads), &mut result);
        let received_reads = Arc::new(Reads::default());
        let mut status = result.unwrap_err();
        extract_error_reads(Some(&received_reads), &mut status);
        assert!(status.metadata().is_empty(), "callers do not see it");
        let reads = received_reads.snapshot();
        assert!(
            (1..100).contains(&reads.noted.len()),
            "{}",
            reads.noted.len()
        );
        assert_eq!(reads.noted.len() as u64 + reads.left_out, 100);
        assert_eq!(
            reads.noted[..],
            sent_reads.snapshot().noted[..reads.noted.len()]
        );
    }

    #[tokio::test]
    async fn a_stream_has_the_reads_after_its_chunks_or_before_its_error() {
        let items = || {
            let given = ToolChunk {
                data: b"1".as_slice().into(),
                ..ToolChunk::default()
            };
            [Ok(given), Err(Status::unknown("as asked"))]
        };
        let sent = attach_stream_reads(Some(noted(3)), Box::pin(stream::iter(items())));
        let sent: Vec<_> = sent.take(3).collect().await;
        let [Ok(first), Ok(second), Err(_)] = &sent[..] else {
            panic!("{sent:?}")
        };
        assert!(first.call_reads.is_empty() && second.data.is_empty());
        assert_eq!(received(&second.call_reads), noted(3).snapshot());
        let [good, _] = items();
        let ended = attach_stream_reads(Some(noted(3)), Box::pin(stream::iter([good])));
        assert_eq!(ended.count().await, 2);
        // A call that has read nothing sends no reads.
        let sent = attach_stream_reads(Some(noted(0)), Box::pin(stream::iter(items())));
        let sent: Vec<_> = sent.take(3).collect().await;
        assert!(matches!(&sent[..], [Ok(_), Err(_)]), "{sent:?}");
    }
}
