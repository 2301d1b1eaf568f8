//! Why connections have failed. Raft retries without reporting each error, but `/readyz` must name the reason.

use std::collections::VecDeque;
use std::error::Error;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tonic::codegen::http::Uri;

/// Maximum number of addresses whose failure is kept.
const ADDRESSES_MAX: usize = 256;

static FAILURES: Mutex<Failures> = Mutex::new(Failures(VecDeque::new()));

/// Addresses and reasons, the oldest first.
struct Failures(VecDeque<(String, String)>);

impl Failures {
    fn get(&self, address: &str) -> Option<String> {
        let failure = self.0.iter().find(|(other, _)| other == address);
        failure.map(|(_, reason)| reason.clone())
    }

    fn set(&mut self, address: &str, reason: Option<String>) {
        self.0.retain(|(other, _)| other != address);
        self.0
            .extend(reason.map(|reason| (address.to_owned(), reason)));
        if self.0.len() > ADDRESSES_MAX {
            self.0.pop_front();
        }
    }
}

fn failures() -> MutexGuard<'static, Failures> {
    FAILURES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Why the last attempt of this process to connect to `address` (host:port) has failed. `None` if it has succeeded, or if
/// there was none. The text may end with `; hint: ` and what to do.
pub fn last_failure(address: &str) -> Option<String> {
    failures().get(address)
}

/// Keep the result of an attempt to connect.
pub(super) fn record(address: &Uri, error: Option<&(dyn Error + 'static)>) {
    let reason = error.map(|error| {
        let causes = std::iter::successors(Some(error), |&cause| cause.source());
        let texts: Vec<_> = causes.map(ToString::to_string).collect();
        texts.join(": ")
    });
    if let Some(authority) = address.authority() {
        failures().set(authority.as_str(), reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_failure_is_forgotten() {
        let mut failures = Failures(VecDeque::new());
        for port in 0..=ADDRESSES_MAX {
            failures.set(&format!("a:{port}"), Some("first".into()));
        }
        failures.set("a:2", Some("second".into()));
        assert_eq!(failures.0.len(), ADDRESSES_MAX);
        assert_eq!(failures.get("a:0"), None);
        assert_eq!(failures.get("a:1").unwrap(), "first");
        assert_eq!(failures.get("a:2").unwrap(), "second");
    }
}
