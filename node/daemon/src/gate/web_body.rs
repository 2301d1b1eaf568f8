//! Receives the body of a request to the web port, within the limits of size and time.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::StreamExt as _;
use hyper::StatusCode;

use super::web::WebGate;
use crate::config::LimitSettings;

impl WebGate {
    /// The whole body, or the status and the reason of its refusal.
    pub(crate) async fn read_body(
        &self,
        body: Body,
        limits: &LimitSettings,
    ) -> Result<Bytes, (StatusCode, String)> {
        let bytes_max = limits.message_bytes_max;
        let too_large = || {
            let reason = format!(
                "the request is larger than {bytes_max} bytes (limits.message_bytes_max), or the node is receiving too \
                 much data at once; hint: send less"
            );
            (StatusCode::PAYLOAD_TOO_LARGE, reason)
        };
        if http_body::Body::size_hint(&body).lower() > bytes_max as u64 {
            return Err(too_large());
        }
        let body = read(self.count(body), bytes_max);
        let time_limit = Duration::from_millis(limits.request_timeout_ms);
        let body = tokio::time::timeout(time_limit, body).await.map_err(|_| {
            let reason = "timed out waiting for the request body; hint: retry";
            (StatusCode::REQUEST_TIMEOUT, reason.to_owned())
        })?;
        body.ok_or_else(too_large)
    }
}

/// Read a body into one piece of memory, without keeping its parts. Returns `None` if it is too large or breaks.
async fn read(body: Body, bytes_max: usize) -> Option<Bytes> {
    let expected = http_body::Body::size_hint(&body).lower() as usize;
    let (mut parts, mut whole) = (body.into_data_stream(), Vec::new());
    // The system provides this memory only when data arrives. Growing would leave copies behind.
    whole.try_reserve_exact(expected.min(bytes_max)).ok()?;
    while let Some(part) = parts.next().await {
        let part = part
            .ok()
            .filter(|part| whole.len() + part.len() <= bytes_max)?;
        whole.extend_from_slice(&part);
    }
    Some(whole.into())
}
