//! Tells a response that arrives slowly from a node that is silent.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use snakepit_proto::transport::WholeRequests;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::transport::{Channel, Error};

use crate::endpoint::RelayTo;

/// Whether a part of a response has arrived since the last look.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<AtomicBool>);

impl Progress {
    /// A channel whose responses count as progress.
    pub fn observe(&self, channel: Channel) -> AttemptChannel {
        Observed {
            inner: WholeRequests(channel),
            progress: self.clone(),
        }
    }

    /// Wait for an answer until `limit` passes without progress, or no time remains.
    pub async fn wait<T>(
        &self,
        mut answer: Pin<&mut impl Future<Output = T>>,
        mut limit: Duration,
        remaining: impl Fn() -> Duration,
    ) -> Option<T> {
        loop {
            if let Ok(answer) = timeout(limit, answer.as_mut()).await {
                return Some(answer);
            }
            limit = limit.min(remaining());
            if limit.is_zero() || !self.0.swap(false, Ordering::Relaxed) {
                return None;
            }
        }
    }
}

/// A channel, or the body of one of its responses.
pub(crate) struct Observed<T> {
    inner: T,
    progress: Progress,
}

/// The channel of one attempt.
pub(crate) type AttemptChannel = Observed<WholeRequests<Channel>>;

impl Service<http::Request<Body>> for AttemptChannel {
    type Response = http::Response<Observed<Body>>;
    type Error = Error;
    type Future = BoxFuture<Self::Response, Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        RelayTo::move_to_path(&mut request);
        let (response, progress) = (self.inner.call(request), self.progress.clone());
        Box::pin(async move {
            let mut response = response.await?;
            if response.status() != http::StatusCode::OK {
                // tonic would take the error page of a proxy for a broken message, and ignore what its status means.
                *response.body_mut() = Body::empty();
            }
            Ok(response.map(|inner| Observed { inner, progress }))
        })
    }
}

impl http_body::Body for Observed<Body> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(context));
        self.progress.0.store(true, Ordering::Relaxed);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
