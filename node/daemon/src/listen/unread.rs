//! Drains the rest of a request body after an early response. Otherwise, the connection or HTTP/2 stream would be
//! reset, and a client that is still sending would see a network error instead of the response.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header;
use bytes::Bytes;
use futures_util::StreamExt as _;
use http_body::{Body as _, Frame, SizeHint};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::tasks;

/// The total timeout and the idle timeout for draining one body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits how many bodies are drained at once. A single unauthenticated HTTP/2 connection can have many.
static DRAIN_PERMITS: Semaphore = Semaphore::const_new(1_024);

/// Wraps a request's body so that it is drained when dropped.
pub(super) async fn drain_body_on_drop(request: Request) -> Request {
    let has_pending_data = !request.headers().contains_key(header::EXPECT);
    request.map(|body| match body.is_end_stream() {
        true => body,
        false => Body::new(DrainOnDrop {
            body,
            has_pending_data,
        }),
    })
}

struct DrainOnDrop {
    body: Body,
    /// False after the end of the body, and while the client is waiting for the `100 Continue` that the first read
    /// sends.
    has_pending_data: bool,
}

impl http_body::Body for DrainOnDrop {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.has_pending_data = matches!(frame, Some(Ok(_)));
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        if self.has_pending_data
            && let Ok(permit) = DRAIN_PERMITS.try_acquire()
            && Handle::try_current().is_ok()
        {
            let mut rest = std::mem::take(&mut self.body).into_data_stream();
            let discard = async move {
                let _permit = permit;
                while let Ok(Some(Ok(_))) = timeout(IDLE_TIMEOUT, rest.next()).await {}
            };
            tasks::spawn(async move { _ = timeout(DRAIN_TIMEOUT, discard).await });
        }
    }
}
