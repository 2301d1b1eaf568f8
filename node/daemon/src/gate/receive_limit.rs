//! Limits the total size of partly received request bodies. Otherwise, callers could exhaust memory with large bodies
//! that they never finish.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http_body::{Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;

use crate::failure::Failure;
use crate::quota::{Quota, QuotaPermit};

/// Counts a body's bytes against a user's quota until the body is dropped, which happens when it is complete or the
/// caller disconnects.
pub(super) fn with_receive_quota(body: Body, quota: &Arc<Quota>, user: &str) -> Body {
    let bytes = quota.empty_permit(user);
    Body::new(CountedBody { body, bytes })
}

struct CountedBody {
    body: Body,
    bytes: QuotaPermit,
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
            && !self.bytes.try_grow(data.len())
        {
            let message = format!(
                "incomplete requests exceed limits.received_bytes_max, {} bytes; hint: back off and retry",
                self.bytes.limit()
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
