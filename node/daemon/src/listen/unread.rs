//! Discards the rest of a request that was answered early. Otherwise, the connection or the HTTP/2 stream would be reset,
//! and a client that is still sending would get a network error instead of the response.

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

/// Maximum time for discarding one body, and maximum silence during it.
const DISCARD_MAX: Duration = Duration::from_secs(30);
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Limits the number of bodies that are being discarded. One HTTP/2 connection of a stranger can have many.
static DISCARDS: Semaphore = Semaphore::const_new(1_024);

/// The same request, with a body that is read to its end after it is dropped.
pub(super) async fn discard_later(request: Request) -> Request {
    let is_arriving = !request.headers().contains_key(header::EXPECT);
    request.map(|body| match body.is_end_stream() {
        true => body,
        false => Body::new(Discarded { body, is_arriving }),
    })
}

struct Discarded {
    body: Body,
    /// False after the end, and while the client waits for `100 Continue`, which the first read sends.
    is_arriving: bool,
}

impl http_body::Body for Discarded {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.is_arriving = matches!(frame, Some(Ok(_)));
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Discarded {
    fn drop(&mut self) {
        if self.is_arriving
            && let Ok(permit) = DISCARDS.try_acquire()
            && let Ok(runtime) = Handle::try_current()
        {
            let mut rest = std::mem::take(&mut self.body).into_data_stream();
            let discard = async move {
                let _permit = permit;
                while let Ok(Some(Ok(_))) = timeout(SILENCE_MAX, rest.next()).await {}
            };
            runtime.spawn(async move { timeout(DISCARD_MAX, discard).await });
        }
    }
}
