//! Limits the total size of request bodies that are not yet received completely. Otherwise, callers that send large
//! bodies and never finish them could fill the memory.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http_body::{Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;

use crate::failure::Failure;
use crate::shares::{Share, Shares};

/// The total size of all bodies that are being received, and its limit.
#[derive(Debug)]
pub(super) struct ReceiveLimit {
    bytes: Arc<Shares>,
    bytes_max: usize,
}

impl ReceiveLimit {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes: Shares::new(bytes_max),
            bytes_max,
        })
    }

    /// Count a body until it is dropped: when its message is complete, or when the caller has disconnected.
    pub(super) fn count(&self, body: Body, user: &str) -> Body {
        Body::new(CountedBody {
            body,
            bytes: self.bytes.empty_share(user),
            bytes_max: self.bytes_max,
        })
    }
}

struct CountedBody {
    body: Body,
    bytes: Share,
    bytes_max: usize,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
            && !self.bytes.grow(data.len())
        {
            let message = format!(
                "incomplete requests exceed limits.received_bytes_max, {} bytes; hint: back off and retry",
                self.bytes_max
            );
            let failure = Failure::Exhausted(message, Some("received_bytes_max"));
            return Poll::Ready(Some(Err(failure.into_status())));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
