//! Reads the body of a request to the web port, enforcing a maximum size and a minimum rate.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::StreamExt as _;
use hyper::StatusCode;
use snakepit_config::LimitSettings;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::web::WebGate;
use crate::failure::Failure;
use crate::gate::receive_limit::with_receive_quota;

/// Each byte extends the deadline by this much, so the minimum rate is 1 kB/s.
const TIME_PER_BYTE: Duration = Duration::from_millis(1);

/// An HTTP status code, and a gRPC status with the reason.
type BodyError = (StatusCode, Status);

impl WebGate {
    /// Reads the whole body, counting it against the user's quota.
    pub(crate) async fn read_body(
        &self,
        body: Body,
        user: &str,
        limits: &LimitSettings,
    ) -> Result<Bytes, BodyError> {
        let bytes_max = limits.message_bytes_max;
        if http_body::Body::size_hint(&body).lower() > bytes_max as u64 {
            return Err(too_large(bytes_max));
        }
        let idle_timeout = Duration::from_millis(limits.request_timeout_ms);
        let body = with_receive_quota(tonic::body::Body::new(body), &self.receive_limit, user);
        read(Body::new(body), bytes_max, idle_timeout).await
    }
}

/// Reads a body into one contiguous buffer, dropping each chunk once it is copied.
async fn read(body: Body, bytes_max: usize, idle_timeout: Duration) -> Result<Bytes, BodyError> {
    let expected = http_body::Body::size_hint(&body).lower() as usize;
    let (mut chunks, mut buffer) = (body.into_data_stream(), Vec::new());
    // Reserve up front: the OS only commits pages as data arrives, whereas growing would leave copies behind.
    if buffer.try_reserve_exact(expected.min(bytes_max)).is_err() {
        let reason = "the node has no memory for this request now; hint: back off and retry";
        let status = Failure::Exhausted(reason.into(), None).into_status();
        return Err((StatusCode::TOO_MANY_REQUESTS, status));
    }
    let mut deadline = Instant::now() + idle_timeout;
    loop {
        let chunk = tokio::time::timeout_at(deadline, chunks.next()).await;
        let Some(chunk) = chunk.map_err(|_| too_slow())? else {
            return Ok(buffer.into());
        };
        let chunk = chunk.map_err(classify_body_error)?;
        if buffer.len() + chunk.len() > bytes_max {
            return Err(too_large(bytes_max));
        }
        buffer.extend_from_slice(&chunk);
        let extension = TIME_PER_BYTE * u32::try_from(chunk.len()).unwrap_or(u32::MAX);
        deadline = (deadline + extension).min(Instant::now() + idle_timeout);
    }
}

fn invalid(code: StatusCode, reason: impl Into<String>) -> BodyError {
    (code, Failure::Invalid(reason.into()).into_status())
}

fn too_large(bytes_max: usize) -> BodyError {
    let reason = format!(
        "the request is larger than {bytes_max} bytes (limits.message_bytes_max); hint: send less"
    );
    invalid(StatusCode::PAYLOAD_TOO_LARGE, reason)
}

fn too_slow() -> BodyError {
    let reason = "the request body paused for longer than limits.request_timeout_ms, or arrived at less than 1 kB/s; \
        hint: check the connection and Content-Length, then retry";
    invalid(StatusCode::REQUEST_TIMEOUT, reason)
}

/// Converts a body error: either the receive quota is exhausted, or the client didn't finish its body.
fn classify_body_error(error: axum::Error) -> BodyError {
    match Status::from_error(error.into_inner()) {
        status if status.code() == Code::ResourceExhausted => {
            (StatusCode::TOO_MANY_REQUESTS, status)
        }
        _ => invalid(
            StatusCode::BAD_REQUEST,
            "the request body is incomplete or badly framed; hint: check Content-Length, then retry",
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::stream;

    use super::*;
    use snakepit_config::Settings;

    /// Returns the status for a body of `chunks` chunks of `bytes` each, which arrive 10 ms apart.
    async fn status_of(settings: &Settings, chunks: usize, bytes: usize) -> StatusCode {
        let start = Instant::now();
        let body = stream::iter(0..chunks).then(move |number| async move {
            tokio::time::sleep_until(start + Duration::from_millis(10 * number as u64)).await;
            Ok::<_, Infallible>(vec![b' '; bytes])
        });
        let gate = WebGate::new(settings, None);
        let read = gate.read_body(Body::from_stream(body), "", &settings.limits);
        read.await.map_or_else(|(code, _)| code, |_| StatusCode::OK)
    }

    #[tokio::test]
    async fn a_body_may_take_any_time_at_the_minimum_rate() {
        let mut settings = Settings::default();
        settings.limits.request_timeout_ms = 100;
        assert_eq!(status_of(&settings, 30, 100).await, 200);
        assert_eq!(status_of(&settings, 100_000, 1).await, 408);
    }

    #[tokio::test]
    async fn only_an_overload_asks_for_a_retry() {
        let mut settings = Settings::default();
        settings.limits.received_bytes_max = 150;
        assert_eq!(status_of(&settings, 2, 100).await, 429);
        settings.limits.message_bytes_max = 50;
        assert_eq!(status_of(&settings, 2, 100).await, 413);
    }
}
