//! Ends a response when its request's token expires or is revoked. This covers all streams: watches, logs and tool
//! offers.

use std::pin::Pin;
use std::task::{Context, Poll};

use http_body::{Frame, SizeHint};
use hyper::HeaderMap;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;

/// Resolves to an error once a token no longer authorizes a request.
pub(crate) type Revocation = Pin<Box<dyn Future<Output = Status> + Send>>;

/// Wraps a body so that it ends with an error status once `revoked` resolves.
pub(super) fn until_revoked(body: Body, revoked: Revocation) -> Body {
    Body::new(RevocableBody {
        body,
        revoked: Some(revoked),
    })
}

struct RevocableBody {
    body: Body,
    /// `None` after the token was revoked.
    revoked: Option<Revocation>,
}

impl http_body::Body for RevocableBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(revoked) = &mut self.revoked else {
            return Poll::Ready(None);
        };
        let Poll::Ready(status) = revoked.as_mut().poll(context) else {
            return Pin::new(&mut self.body).poll_frame(context);
        };
        self.revoked = None;
        // Dropping the body also cancels the work that produces it.
        self.body = Body::empty();
        // Send the status as trailers. An error would reset the stream without telling the client why.
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(match status.add_header(&mut trailers) {
            Ok(()) => Ok(Frame::trailers(trailers)),
            Err(status) => Err(status),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.revoked.is_none() || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        // The size is unknown, because revocation can cut the body short.
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use http_body::Body as _;

    use super::*;

    struct Endless;

    impl http_body::Body for Endless {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(Some(Ok(Frame::data("more".into()))))
        }
    }

    fn next(body: &mut Body) -> Option<Frame<Bytes>> {
        let mut context = Context::from_waker(std::task::Waker::noop());
        match Pin::new(body).poll_frame(&mut context) {
            Poll::Ready(frame) => frame.transpose().unwrap(),
            Poll::Pending => panic!("the body is ready"),
        }
    }

    #[test]
    fn a_stream_ends_when_its_token_is_revoked() {
        let mut body = until_revoked(Body::new(Endless), Box::pin(pending()));
        assert_eq!(next(&mut body).unwrap().into_data().unwrap(), "more");
        let revoked = Box::pin(ready(Status::unauthenticated("ended")));
        let mut body = until_revoked(Body::new(Endless), revoked);
        let trailers = next(&mut body).unwrap().into_trailers().unwrap();
        assert_eq!(trailers["grpc-status"], "16");
        assert_eq!(trailers["grpc-message"], "ended");
        assert!(next(&mut body).is_none());
    }
}
