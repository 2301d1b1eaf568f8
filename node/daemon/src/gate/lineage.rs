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
pub(crate) struct LineageCheckLayer(pub(crate) Arc<StateStore>);

impl LineageCheckLayer {
    /// Fails if the client has used a cluster that replaced this one. If this cluster was restored, returns the header
    /// value for the response.
    pub(crate) fn check(&self, request_headers: &HeaderMap) -> Result<Option<HeaderValue>, Status> {
        if let Some(seen) = request_headers
            .get(headers::HISTORY)
            .and_then(|value| value.to_str().ok())
            && let Some(local) = self.0.history_rank()
            && HistoryRank::list(seen).any(|seen| seen.replaces(&local))
        {
            let reason = "this node belongs to a cluster that was replaced by a restored one, which this client has used; \
                 hint: stop the old nodes; if the restore was a mistake, restart the client";
            return Err(unavailable(reason));
        }
        let history = self.0.history().ok().flatten();
        let restored = history.filter(|history| history.rank > 0);
        Ok(restored.and_then(|local| HeaderValue::try_from(local.ranked().to_string()).ok()))
    }
}

impl<S> Layer<S> for LineageCheckLayer {
    type Service = LineageCheck<S>;

    fn layer(&self, inner: S) -> LineageCheck<S> {
        let layer = self.clone();
        LineageCheck { layer, inner }
    }
}

/// A service behind a [`LineageCheckLayer`].
#[derive(Clone)]
pub(crate) struct LineageCheck<S> {
    layer: LineageCheckLayer,
    inner: S,
}

type ServiceResult<S> = Result<Response<Body>, <S as Service<Request<Body>>>::Error>;

impl<S> Service<Request<Body>> for LineageCheck<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future =
        Either<S::Future, Either<Ready<ServiceResult<S>>, BoxFuture<'static, ServiceResult<S>>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let value = match self.layer.check(request.headers()) {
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
