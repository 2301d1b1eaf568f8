//! When to retry a request: exponential backoff, and failing fast if no cluster runs on this machine.

use std::time::Duration;

use tokio::time::Instant;
use uuid::Uuid;

use crate::attempt::FailedAttempt;
use crate::{Client, ClientError};

/// A node opens its ports as soon as it starts. If they refuse connections for this long, no node is starting.
const ABSENT_AFTER: Duration = Duration::from_millis(1_200);

/// Tracks the failures of one request, to detect that no local cluster is running.
pub(crate) struct Absence {
    refused_since: Instant,
}

impl Absence {
    pub fn new() -> Self {
        let refused_since = Instant::now();
        Self { refused_since }
    }

    /// The error to fail with if nothing on this machine has ever accepted a connection from this client. `delay` is
    /// the time until the next attempt.
    pub fn error(
        &mut self,
        client: &Client,
        failure: &FailedAttempt,
        delay: Duration,
    ) -> Option<ClientError> {
        let is_starting = client.options.is_starting?;
        if !failure.is_refused {
            client.connections.record_contact();
        }
        let endpoints = client.endpoints();
        let is_local = endpoints.iter().all(|endpoint| endpoint.is_loopback());
        if client.connections.had_contact() || !is_local {
            return None;
        }
        if self.refused_since.elapsed() + delay < ABSENT_AFTER {
            return None;
        }
        if is_starting() {
            self.refused_since = Instant::now();
            return None;
        }
        let endpoints: Vec<_> = endpoints.iter().map(ToString::to_string).collect();
        Some(ClientError::Unavailable(format!(
            "no cluster runs here: nothing listens at {}; hint: start one with `snakepit cluster up`",
            endpoints.join(", ")
        ).into()))
    }
}

const DELAY_MIN: Duration = Duration::from_millis(40);
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The delay before the next attempt. It is zero until every node has been tried, and then doubles with each round
/// over all nodes. Half of it is jitter.
pub(crate) fn backoff(attempts: usize, nodes: usize) -> Duration {
    let round = attempts / nodes.max(1);
    if round == 0 {
        return Duration::ZERO;
    }
    let exponent = u32::try_from(round - 1).unwrap_or(u32::MAX).min(10);
    let delay_max = DELAY_MIN.saturating_mul(1 << exponent).min(DELAY_MAX);
    delay_max.mul_f64(0.5 + 0.5 * random_fraction())
}

fn random_fraction() -> f64 {
    let random = Uuid::new_v4().as_u64_pair().1 & 0xffff_ffff;
    random as f64 / 4_294_967_295.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_with_each_round_up_to_a_second() {
        assert_eq!(backoff(2, 3), Duration::ZERO);
        for (attempts, low, high) in [(3, 20, 40), (6, 40, 80), (300, 500, 1_000)] {
            let delay_ms = backoff(attempts, 3).as_millis();
            assert!(
                (low..=high).contains(&delay_ms),
                "{delay_ms} ms after {attempts} attempts"
            );
        }
    }
}
