//! Finds out that no cluster runs on this machine, long before a call reaches its timeout.

use std::time::Duration;

use tokio::time::Instant;

use crate::error::FailedAttempt;
use crate::{Client, ClientError};

/// A node opens its ports when its process starts. So if they refuse connections for this long, no node is starting.
const ABSENT_AFTER: Duration = Duration::from_millis(1_200);

/// Follows the failures of one call.
pub(crate) struct Absence {
    refused_since: Instant,
}

impl Absence {
    pub fn new() -> Self {
        let refused_since = Instant::now();
        Self { refused_since }
    }

    /// The error of a call if nothing on this machine has accepted a connection of the client. `delay` is the time until
    /// the next attempt.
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
        let is_here = endpoints.iter().all(|endpoint| endpoint.is_loopback());
        if client.connections.had_contact() || !is_here {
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
