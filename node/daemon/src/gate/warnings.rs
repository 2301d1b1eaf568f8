//! Reports suspicious requests in the node's log, at a limited rate.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use hyper::HeaderMap;
use snakepit_proto::headers;
use snakepit_report::terminal::is_control;

use crate::locks::Locked as _;

/// The minimum time between warnings about principals.
const WARNING_INTERVAL: Duration = Duration::from_secs(300);
/// The only header that can carry a principal that isn't printable ASCII.
const BINARY_PRINCIPAL: &str = "x-snakepit-principal-bin";

static WARNED: Mutex<Option<Instant>> = Mutex::new(None);

/// Warns if a request's principal has control characters. It isn't rejected, because any text is a valid name.
pub(super) fn warn_about_principal(request: &HeaderMap) {
    if request.contains_key(BINARY_PRINCIPAL)
        && let Ok(Some(principal)) = headers::text(request, headers::PRINCIPAL)
        && principal.contains(is_control)
    {
        let mut warned = WARNED.locked();
        if warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            tracing::warn!(
                principal = format!("{principal:.256}"),
                "a caller's name has control characters, which end up in the event log; hint: remove them in the \
                 client that sends the name"
            );
        }
    }
}
