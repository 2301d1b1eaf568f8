//! Keeps clients from going back to a cluster that a restore has replaced. A restored cluster sends its *history rank*,
//! which increases with each restore, in every response. Clients echo it, and nodes with a lower rank reject them.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, Either};
use hyper::header::{HeaderMap, HeaderValue};
use snakepit_proto::headers;
use snakepit_proto::lineage::HistoryRank;
use snakepit_storage::{StateStorage as _, StateStore};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tower::Layer;

use crate::failure::unavailable;

/// A layer that compares this node's history rank with the ranks that clients have seen.
#[derive(Clone)]
pub(crate) struct HistoryGate(pub(crate) Arc<StateStore>);

impl HistoryGate {
    /// Fails if the client has used a cluster that replaced this one. If this cluster was restored, returns the header
    /// value for the response.
    pub(crate) fn check(&self, sent: &HeaderMap) -> Result<Option<HeaderValue>, Status> {
        if let Some(seen) = sent
            .get(headers::HISTORY)
            .and_then(|value| value.to_str().ok())
            && let Some(own) = self.0.history_rank()
            && HistoryRank::list(seen).any(|seen| seen.replaces(&own))
        {
            let reason = "this node belongs to a cluster that was replaced by a restored one, which this client has used; \
                 hint: stop the old nodes; if the restore was a mistake, restart the client";
            return Err(unavailable(reason));
        }
        let history = self.0.history().ok().flatten();
        let restored = history.filter(|history| history.rank > 0);
        Ok(restored.and_then(|own| HeaderValue::try_from(own.ranked().to_string()).ok()))
    }
}

impl<S> Layer<S> for HistoryGate {
    type Service = HistoryGated<S>;

    fn layer(&self, inner: S) -> HistoryGated<S> {
        let gate = self.clone();
        HistoryGated { gate, inner }
    }
}

/// A service behind a [`HistoryGate`].
#[derive(Clone)]
pub(crate) struct HistoryGated<S> {
    gate: HistoryGate,
    inner: S,
}

type Served<S> = Result<Response<Body>, <S as Service<Request<Body>>>::Error>;

impl<S> Service<Request<Body>> for HistoryGated<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, Either<Ready<Served<S>>, BoxFuture<'static, Served<S>>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let value = match self.gate.check(request.headers()) {
            Ok(value) => value,
            Err(status) => return Either::Right(Either::Left(ready(Ok(status.into_http())))),
        };
        let response = self.inner.call(request);
        let Some(value) = value else {
            return Either::Left(response);
        };
        Either::Right(Either::Right(Box::pin(async move {
            let mut response = response.await?;
            response.headers_mut().insert(headers::HISTORY, value);
            Ok(response)
        })))
    }
}
