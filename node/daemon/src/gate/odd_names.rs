//! Warns about principals with control characters. Programs may use any text as a name, so they are not refused.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use hyper::HeaderMap;
use snakepit_proto::headers;
use snakepit_report::terminal::is_control;

use crate::locks::Locked as _;

/// Minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(300);
/// Text that is not printable ASCII can only come in this header.
const BINARY_PRINCIPAL: &str = "x-snakepit-principal-bin";

static WARNED: Mutex<Option<Instant>> = Mutex::new(None);

/// Write a warning if a request declares such a name, unless there was one recently.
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
