//! Logs refused calls between nodes, without repeating itself.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use snakepit_proto::headers;
use tonic::Status;

use crate::runtime::{Instant, lock};

/// The kind of the error for a call to a lost member, from the node that replaces it. Nobody needs to act.
pub(super) const REPLACING: &str = "replacing";
/// Minimum time before the same refusal is logged again.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of refusals that are remembered for this.
const REFUSALS_MAX: usize = 64;

/// The logged refusals, by node and reason, and the time of logging.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<BTreeMap<(u64, String), Instant>>);

impl Refusals {
    /// Log a refusal, unless the same one was logged recently.
    pub(crate) fn log(&self, node: u64, status: &Status) {
        let reason = status.message();
        let mut logged = lock(&self.0);
        logged.retain(|_, at| at.elapsed() < REFUSAL_LOG_INTERVAL);
        let key = (node, reason.to_owned());
        if logged.len() < REFUSALS_MAX && !logged.contains_key(&key) {
            match status.metadata().get(headers::ERROR_KIND) {
                Some(kind) if kind == REPLACING => tracing::info!(node, "{reason}"),
                _ => tracing::error!(node, reason, "a request between nodes was rejected"),
            }
            logged.insert(key, Instant::now());
        }
    }
}
