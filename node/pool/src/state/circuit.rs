//! Circuit breakers for the tools of a pool. A tool that fails repeatedly is refused for a while, so that
//! callers get an error at once and workers are not blocked.
//!
//! A closed circuit lets all calls through, an open one none, and a half-open one a few test calls. A dead worker and the
//! pool's own timeout are failures of a tool's shared circuit. A timeout that a caller has chosen counts only for that
//! caller's circuit, which rejects only their calls with no longer a timeout. An exception is a result, not a failure.
//! Neither is a timeout to which the queue has contributed. Jobs bypass all circuits, because they have their own backoff and limits.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::error::CallError;
use crate::settings::PoolSettings;
use crate::state::{State, Ticket};

/// Maximum number of callers of one tool whose timeouts are tracked.
const CALLERS_MAX: usize = 256;
/// Maximum number of tools whose failures are tracked.
const CIRCUITS_MAX: usize = 1_024;
/// A timeout says nothing about a tool if its call was queued for more than its time divided by this.
const QUEUED_DIVISOR: u32 = 10;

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

/// The circuits of one tool.
#[derive(Default)]
pub(super) struct Circuits {
    shared: Circuit,
    /// By principal, each with the longest timeout that has failed.
    callers: HashMap<String, (Circuit, Duration)>,
}

impl Circuits {
    /// The circuit of a call's caller, if it applies to the call.
    fn of_caller(&mut self, ticket: &Ticket) -> Option<&mut Circuit> {
        let (circuit, failed) = self.callers.get_mut(&ticket.call.principal.name)?;
        // Equal timeouts differ a little by the time they arrive here.
        (ticket.own_timeout()? <= *failed + *failed / 16).then_some(circuit)
    }
}

/// One circuit.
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
    /// Let a call through if the circuits of its tool allow it.
    pub(super) fn pass_circuit(&mut self, ticket: &Ticket, now: Instant) -> Result<(), CallError> {
        let tool = ticket.call.tool();
        let Some(circuits) = self.circuits.get_mut(tool) else {
            return Ok(());
        };
        let mut admit = |circuit: &mut Circuit, is_own: bool| {
            let admitted = circuit.admit(&self.settings, now);
            admitted.map_err(|retry_after| CallError::CircuitOpen {
                pool: self.settings.name.clone(),
                tool: tool.to_owned(),
                failures: circuit.failures,
                retry_after,
                is_own,
            })?;
            if circuit.is_tripped() {
                self.effects
                    .circuit_changes
                    .push((tool.to_owned(), *circuit));
            }
            Ok(())
        };
        if let Some(circuit) = circuits.of_caller(ticket) {
            admit(circuit, true)?;
        }
        admit(&mut circuits.shared, false)
    }

    fn tracks_failures(&self, tool: &str) -> bool {
        let has_room = self.circuits.len() < CIRCUITS_MAX || self.circuits.contains_key(tool);
        self.settings.breaker_failures > 0 && has_room
    }

    /// Count a failure for the shared circuit of a tool.
    pub(super) fn record_failure(&mut self, tool: &str, now: Instant) {
        if !self.tracks_failures(tool) {
            return;
        }
        let circuit = &mut self.circuits.entry(tool.to_owned()).or_default().shared;
        if circuit.record_failure(&self.settings, now) {
            self.effects
                .circuit_changes
                .push((tool.to_owned(), *circuit));
        }
    }

    /// A call has reached its deadline at a worker, after it was queued for `queued`.
    pub(super) fn record_timeout(&mut self, ticket: &Ticket, queued: Duration, now: Instant) {
        let tool = ticket.call.tool();
        if ticket.is_job() || !self.tracks_failures(tool) {
            return;
        }
        self.release_trial(ticket);
        if queued > ticket.deadline.saturating_duration_since(ticket.admitted) / QUEUED_DIVISOR {
            return;
        }
        let Some(timeout) = ticket.own_timeout() else {
            return self.record_failure(tool, now);
        };
        let callers = &mut self.circuits.entry(tool.to_owned()).or_default().callers;
        let caller = &ticket.call.principal.name;
        if callers.len() >= CALLERS_MAX && !callers.contains_key(caller) {
            callers.retain(|_, (circuit, _)| circuit.phase_at(&self.settings, now) == Phase::Open);
            if callers.len() >= CALLERS_MAX {
                return;
            }
        }
        let (circuit, failed) = callers.entry(caller.clone()).or_default();
        // The failures of short timeouts say nothing about a longer one.
        if timeout > *failed + *failed / 16 {
            *circuit = Circuit::default();
        }
        *failed = timeout.max(*failed);
        if circuit.record_failure(&self.settings, now) {
            self.effects
                .circuit_changes
                .push((tool.to_owned(), *circuit));
        }
    }

    /// A tool has returned. This ends every run of failures, and closes the circuits that the call has passed.
    pub(super) fn record_success(&mut self, ticket: &Ticket) {
        let tool = ticket.call.tool();
        let Some(circuits) = self.circuits.get_mut(tool) else {
            return;
        };
        let mut has_closed = false;
        if !ticket.is_job() || !circuits.shared.is_tripped() {
            has_closed = std::mem::take(&mut circuits.shared).is_tripped();
        }
        if let Some(circuit) = circuits.of_caller(ticket) {
            has_closed |= std::mem::take(circuit).is_tripped();
        }
        circuits
            .callers
            .retain(|_, (circuit, _)| circuit.is_tripped());
        if circuits.callers.is_empty() && !circuits.shared.is_tripped() {
            self.circuits.remove(tool);
        }
        if has_closed {
            let change = (tool.to_owned(), Circuit::default());
            self.effects.circuit_changes.push(change);
        }
    }

    /// A call ended without a result that says whether the tool works.
    pub(super) fn release_trial(&mut self, ticket: &Ticket) {
        let circuits = self.circuits.get_mut(ticket.call.tool());
        if let Some(circuits) = circuits.filter(|_| !ticket.is_job()) {
            circuits.shared.trials = circuits.shared.trials.saturating_sub(1);
            if let Some(circuit) = circuits.of_caller(ticket) {
                circuit.trials = circuit.trials.saturating_sub(1);
            }
        }
    }

    /// Whether a tool's circuit is open for all callers.
    pub(crate) fn is_circuit_open(&self, tool: &str, now: Instant) -> bool {
        let circuits = self.circuits.get(tool);
        circuits.is_some_and(|it| it.shared.phase_at(&self.settings, now) == Phase::Open)
    }

    /// For each tool, its shared circuit if that is open or half open, or else an open one of a caller.
    pub(crate) fn circuits(&self, now: Instant) -> impl Iterator<Item = (&String, &Circuit)> {
        self.circuits.iter().filter_map(move |(tool, circuits)| {
            let mut own = circuits.callers.values().map(|(circuit, _)| circuit);
            let circuit = match circuits.shared.is_tripped() {
                true => &circuits.shared,
                false => own.find(|it| it.phase_at(&self.settings, now) == Phase::Open)?,
            };
            Some((tool, circuit))
        })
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
