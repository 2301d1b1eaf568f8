//! Finds the other nodes of a cluster, so that a client works if none of its own addresses does any more.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::Endpoint;

/// Minimum time between two requests for the addresses of the nodes.
const INTERVAL: Duration = Duration::from_secs(300);

/// The addresses that a node has named.
#[derive(Debug, Default)]
pub(crate) struct Discovery(Mutex<Named>);

#[derive(Debug, Default)]
struct Named {
    asked: Option<Instant>,
    endpoints: Vec<Endpoint>,
}

impl Discovery {
    /// Whether to ask a node now. The answer is yes at most once in five minutes.
    pub fn begin(&self, now: Instant) -> bool {
        let mut named = self.named();
        let is_due = named.asked.is_none_or(|asked| now >= asked + INTERVAL);
        if is_due {
            named.asked = Some(now);
        }
        is_due
    }

    pub fn set(&self, endpoints: Vec<Endpoint>) {
        self.named().endpoints = endpoints;
    }

    /// The named addresses, once.
    pub fn take(&self) -> Vec<Endpoint> {
        std::mem::take(&mut self.named().endpoints)
    }

    fn named(&self) -> MutexGuard<'_, Named> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_asked_at_most_every_five_minutes() {
        let (discovery, start) = (Discovery::default(), Instant::now());
        assert!(discovery.begin(start));
        assert!(!discovery.begin(start + INTERVAL / 2));
        assert!(discovery.begin(start + INTERVAL));
        assert!(!discovery.begin(start + INTERVAL));
    }
}
