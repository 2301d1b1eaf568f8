//! Reports rejected and suspicious requests in the node's log and metrics, with rate limits. They aren't events,
//! because anyone could then fill the event log, which is never truncated.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use hyper::HeaderMap;
use snakepit_proto::headers;
use snakepit_report::terminal::is_control;
use tonic::{Code, Status};

use crate::locks::Locked as _;

/// The minimum time between log lines about rejected requests.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Counts a server's rejected requests, and logs them at a limited rate.
#[derive(Debug, Default)]
pub(super) struct RejectionLog(Mutex<RejectionCount>);

#[derive(Debug, Default)]
struct RejectionCount {
    refused: u64,
    logged_at: Option<Instant>,
}

impl RejectionLog {
    /// Reports an authentication or authorization failure, and ignores other errors. `path` must be trusted text.
    pub(super) fn report(&self, path: &str, status: &Status) {
        let code = match status.code() {
            Code::Unauthenticated => "unauthenticated",
            Code::PermissionDenied => "permission_denied",
            _ => return,
        };
        metrics::counter!("snakepit_refused_requests_total", "code" => code).increment(1);
        let mut count = self.0.locked();
        count.refused += 1;
        let logged_at = count.logged_at;
        if logged_at.is_none_or(|logged_at| logged_at.elapsed() >= LOG_INTERVAL) {
            count.logged_at = Some(Instant::now());
            let (refused, reason) = (count.refused, status.message());
            tracing::warn!(path, reason, refused, "rejected a request");
        }
    }
}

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
