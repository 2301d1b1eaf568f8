//! Reports refused requests in a metric and in the node's output. They are not events, because a stranger could fill
//! the event log, and events are never deleted.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use tonic::{Code, Status};

use crate::locks::Locked as _;

/// Minimum time between two records in the output.
const RECORD_INTERVAL: Duration = Duration::from_secs(10);

/// The refused requests of a server.
#[derive(Debug, Default)]
pub(super) struct Refusals(Mutex<Counted>);

#[derive(Debug, Default)]
struct Counted {
    refused: u64,
    recorded: Option<Instant>,
}

impl Refusals {
    /// Report a refusal, if it concerns the rights of the caller. `path` is a known method.
    pub(super) fn report(&self, path: &str, status: &Status) {
        let code = match status.code() {
            Code::Unauthenticated => "unauthenticated",
            Code::PermissionDenied => "permission_denied",
            _ => return,
        };
        metrics::counter!("snakepit_refused_requests_total", "code" => code).increment(1);
        let mut counted = self.0.locked();
        counted.refused += 1;
        let recorded = counted.recorded;
        if recorded.is_none_or(|recorded| recorded.elapsed() >= RECORD_INTERVAL) {
            counted.recorded = Some(Instant::now());
            let (refused, reason) = (counted.refused, status.message());
            tracing::warn!(path, reason, refused, "rejected a request");
        }
    }
}
