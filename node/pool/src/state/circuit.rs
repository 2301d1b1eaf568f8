//! A circuit breaker for each tool of a pool. A tool that fails repeatedly is refused for a while, so that
//! callers get an error at once and workers are not blocked.
//!
//! A failure is a call that lost its worker or reached its deadline there. An exception is a result, not a
//! failure. A closed circuit lets all calls through, an open one none, and a half-open one a few test calls.

use std::time::{Duration, Instant};

use crate::error::CallError;
use crate::settings::PoolSettings;
use crate::state::State;

/// Maximum number of tools whose failures are tracked.
const CIRCUITS_MAX: usize = 1_024;

snakepit_machine::text_enum! {
    /// The state of a circuit.
    #[derive(Default)]
    pub(crate) enum Phase as name {
        #[default]
        Closed = "closed",
        Open = "open",
        HalfOpen = "half_open",
    }
}

/// One tool's circuit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Circuit {
    pub(crate) phase: Phase,
    /// Number of failures in a row.
    pub(crate) failures: u32,
    opened_at: Option<Instant>,
    /// Number of test calls that have not ended.
    trials: u32,
    /// When the last test call began.
    tested_at: Option<Instant>,
}

impl State {
    /// Let a call through if its tool's circuit allows it.
    pub(super) fn pass_circuit(&mut self, tool: &str, now: Instant) -> Result<(), CallError> {
        let Some(circuit) = self.circuits.get_mut(tool) else {
            return Ok(());
        };
        if let Err(retry_after) = circuit.admit(&self.settings, now) {
            return Err(CallError::CircuitOpen {
                pool: self.settings.name.clone(),
                tool: tool.to_owned(),
                failures: circuit.failures,
                retry_after,
            });
        }
        if circuit.is_tripped() {
            let change = (tool.to_owned(), *circuit);
            self.effects.circuit_changes.push(change);
        }
        Ok(())
    }

    /// Like [`Self::pass_circuit`], but changes nothing.
    pub(super) fn would_pass_circuit(&self, tool: &str, now: Instant) -> bool {
        let circuit = self.circuits.get(tool).copied();
        circuit.is_none_or(|mut circuit| circuit.admit(&self.settings, now).is_ok())
    }

    pub(super) fn record_failure(&mut self, tool: &str, now: Instant) {
        let is_full = self.circuits.len() >= CIRCUITS_MAX && !self.circuits.contains_key(tool);
        if self.settings.breaker_failures == 0 || is_full {
            return;
        }
        let circuit = self.circuits.entry(tool.to_owned()).or_default();
        if circuit.record_failure(&self.settings, now) {
            let change = (tool.to_owned(), *circuit);
            self.effects.circuit_changes.push(change);
        }
    }

    /// Close a tool's circuit and forget its failures.
    pub(super) fn record_success(&mut self, tool: &str) {
        let circuit = self.circuits.remove(tool);
        if circuit.is_some_and(|circuit| circuit.is_tripped()) {
            let change = (tool.to_owned(), Circuit::default());
            self.effects.circuit_changes.push(change);
        }
    }

    /// A call ended without a result that says whether the tool works.
    pub(super) fn release_trial(&mut self, tool: &str) {
        if let Some(circuit) = self.circuits.get_mut(tool) {
            circuit.trials = circuit.trials.saturating_sub(1);
        }
    }
}

impl Circuit {
    /// Let a call through, or return the time to wait before a retry.
    fn admit(&mut self, settings: &PoolSettings, now: Instant) -> Result<(), Duration> {
        match self.phase_at(settings, now) {
            Phase::Closed => return Ok(()),
            Phase::Open => return Err(self.retry_after(settings, now)),
            Phase::HalfOpen => {}
        }
        if self.trials >= settings.breaker_trials {
            // A test call may take long. Then another one may begin.
            let wait = time_left(self.tested_at, settings, now);
            if !wait.is_zero() {
                return Err(wait);
            }
            self.trials = 0;
        }
        self.phase = Phase::HalfOpen;
        self.trials += 1;
        self.tested_at = Some(now);
        Ok(())
    }

    /// Record a failed call. Returns true if this opens the circuit.
    fn record_failure(&mut self, settings: &PoolSettings, now: Instant) -> bool {
        self.failures = self.failures.saturating_add(1);
        let opens = match self.phase {
            Phase::Closed => self.failures >= settings.breaker_failures,
            Phase::HalfOpen => true,
            Phase::Open => false,
        };
        if opens {
            (self.phase, self.opened_at, self.trials) = (Phase::Open, Some(now), 0);
        }
        opens
    }

    /// Whether the circuit is open or half open.
    pub(super) fn is_tripped(&self) -> bool {
        self.phase != Phase::Closed
    }

    /// The state at a given time.
    pub(crate) fn phase_at(&self, settings: &PoolSettings, now: Instant) -> Phase {
        match self.phase {
            Phase::Open if self.retry_after(settings, now).is_zero() => Phase::HalfOpen,
            phase => phase,
        }
    }

    /// How long the circuit stays open.
    pub(crate) fn retry_after(&self, settings: &PoolSettings, now: Instant) -> Duration {
        time_left(self.opened_at, settings, now)
    }
}

/// The rest of `breaker_reset_ms` after an event.
fn time_left(event: Option<Instant>, settings: &PoolSettings, now: Instant) -> Duration {
    let reset = Duration::from_millis(settings.breaker_reset_ms);
    event.map_or(Duration::ZERO, |event| {
        reset.saturating_sub(now.saturating_duration_since(event))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_circuit_opens_is_tested_and_closes() {
        let settings = PoolSettings {
            breaker_failures: 2,
            breaker_reset_ms: 100,
            ..PoolSettings::default()
        };
        let mut now = Instant::now();
        let mut state = State::new(settings.into());
        let circuit = |state: &State| state.circuits.get("t").copied().unwrap_or_default();
        state.record_failure("t", now);
        state.record_success("t");
        state.record_failure("t", now);
        assert!(!circuit(&state).is_tripped(), "failures count in a row");
        state.record_failure("t", now);
        let Err(CallError::CircuitOpen { retry_after, .. }) = state.pass_circuit("t", now) else {
            panic!("the circuit is closed");
        };
        assert_eq!(retry_after, Duration::from_millis(100));
        now += Duration::from_millis(100);
        let phase = circuit(&state).phase_at(&state.settings, now);
        assert_eq!(phase, Phase::HalfOpen);
        assert_eq!(state.pass_circuit("t", now), Ok(()));
        let second = state.pass_circuit("t", now);
        assert!(second.is_err(), "one trial at a time");
        state.record_failure("t", now);
        let again = state.pass_circuit("t", now);
        assert!(again.is_err(), "a failed trial opens again");
        now += Duration::from_millis(100);
        assert_eq!(state.pass_circuit("t", now), Ok(()));
        state.record_success("t");
        assert_eq!(state.pass_circuit("t", now), Ok(()));
        let changes = state.effects.circuit_changes.iter();
        let phases: Vec<_> = changes.map(|(_, circuit)| circuit.phase.name()).collect();
        let expected = ["open", "half_open", "open", "half_open", "closed"];
        assert_eq!(phases, expected);
    }
}
