//! A state machine with rows in memory, for the tests.

use std::sync::Arc;

use snakepit_machine::prepare::{Time, prepare};
use snakepit_machine::{
    Answer, Body, Changes, Command, DecideError, Event, HeadRow, Limits, LogPoint, MemoryRows,
    Outcome, Overlay, Payload, Rejection, RejectionKind, RowKey, RowsExt, SessionRow, Stamp,
    VERSIONS, VariableRow, replay, step,
};

pub use self::commands::*;
pub use self::expected::*;
pub use self::jobs::*;

mod commands;
mod expected;
mod jobs;

/// Time to live of a test session, in milliseconds. A tenth of it is a round number.
pub const TTL_MS: u64 = 10_000;
/// Start time of the tests, in milliseconds since 1970.
pub const T0: u64 = 1_000_000;
/// Term of all log entries.
pub const TERM: u64 = 7;

/// All effects of one command.
#[derive(Clone, Debug, PartialEq)]
pub struct Effects {
    pub outcome: Outcome,
    pub events: Vec<Event>,
    pub changes: Changes,
}

impl Effects {
    /// Check that the command gave this answer and changed nothing.
    #[track_caller]
    pub fn assert_answer(&self, answer: Answer) {
        assert_eq!(
            *self,
            Self {
                outcome: Ok(answer),
                events: Vec::new(),
                changes: Changes::default()
            }
        );
    }

    /// Check that the command was rejected with this kind and message, and changed nothing.
    #[track_caller]
    pub fn assert_rejected(&self, kind: RejectionKind, message: &str) {
        assert_eq!(
            *self,
            Self {
                outcome: Err(Rejection::new(kind, message)),
                events: Vec::new(),
                changes: Changes::default(),
            }
        );
    }

    pub fn payloads(&self) -> Vec<&Payload> {
        self.events.iter().map(|event| &event.payload).collect()
    }
}

/// Check that a rejection has the details that are found in its text, as they are if an older node has made it.
fn check_details(rejection: &Rejection) {
    let stored = Rejection {
        known_details: None,
        ..rejection.clone()
    };
    let (new, old) = (rejection.details(), stored.details());
    assert_eq!(
        (new.limit, new.missing),
        (old.limit, old.missing),
        "{rejection}"
    );
    let needs_reason = rejection.kind == RejectionKind::Exhausted || old.reason.is_some();
    assert!(new.reason.is_some() || !needs_reason, "{rejection}");
}

/// Rows in memory, with all events that changed them.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub rows: MemoryRows,
    pub events: Vec<Event>,
    pub limits: Limits,
    /// Version of the state machine that decides; `None` for the latest.
    pub version: Option<u32>,
    index: u64,
}

impl Machine {
    /// An empty state machine with these limits.
    pub fn with_limits(limits: Limits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// A state machine with one session that has a ttl of [`TTL_MS`] and was created at [`T0`].
    pub fn with_session(session_id: &str) -> Self {
        let mut machine = Self::default();
        machine.run(T0, create(session_id, TTL_MS)).outcome.unwrap();
        machine
    }

    /// Prepare and decide one command, and store its changes.
    pub fn step(&mut self, time_ms: u64, command: &Command) -> Effects {
        let mut command = command.clone();
        match prepare(&self.rows, &self.limits, &mut command, Time::Any) {
            Ok(_) => {}
            Err(DecideError::Rejected(rejection)) => {
                return Effects {
                    outcome: Err(rejection),
                    events: Vec::new(),
                    changes: Changes::default(),
                };
            }
            Err(DecideError::Rows(error)) => panic!("{error}"),
        }
        self.decide(time_ms, &command)
    }

    /// Decide one command that was prepared before, and store its changes.
    pub fn decide(&mut self, time_ms: u64, command: &Command) -> Effects {
        self.index += 1;
        let mut overlay = Overlay::new(&self.rows);
        let point = LogPoint {
            index: self.index,
            term: TERM,
        };
        let stamp = Stamp {
            time_ms,
            version: self.version.unwrap_or(*VERSIONS.end()),
            limits: &self.limits,
        };
        let stepped = step(&mut overlay, point, stamp, command).unwrap();
        let changes = overlay.into_changes();
        if let Err(rejection) = &stepped.outcome {
            check_details(rejection);
        }
        self.rows.commit(changes.clone());
        self.events.extend(stepped.events.iter().cloned());
        Effects {
            outcome: stepped.outcome,
            events: stepped.events,
            changes,
        }
    }

    /// Whether a node would propose a command.
    pub fn would_propose(&self, command: &Command) -> bool {
        prepare(&self.rows, &self.limits, &mut command.clone(), Time::Any).is_ok()
    }

    /// Run a command without a request id.
    pub fn run(&mut self, time_ms: u64, body: Body) -> Effects {
        self.step(time_ms, &command("", body))
    }

    /// Run a command with a request id.
    pub fn request(&mut self, time_ms: u64, request_id: &str, body: Body) -> Effects {
        self.step(time_ms, &command(request_id, body))
    }

    /// Run a command of this principal with an optimization id, outside of a tool call.
    pub fn run_as(
        &mut self,
        principal: &str,
        optimization_id: &str,
        time_ms: u64,
        body: Body,
    ) -> Effects {
        self.step(time_ms, &command_from(principal, optimization_id, body))
    }

    /// Check that replaying all events gives the same rows.
    #[track_caller]
    pub fn check_replay(&self) {
        let mut replayed = MemoryRows::default();
        for event in &self.events {
            replay(&mut replayed, event).unwrap();
        }
        assert_eq!(replayed, self.rows);
    }

    /// Register an integer variable.
    pub fn register(&mut self, time_ms: u64, session_id: &str, name: &str, value: i64) -> Effects {
        self.run(time_ms, register(session_id, name, "integer", int(value)))
    }

    pub fn head(&self) -> HeadRow {
        self.rows.head().unwrap()
    }

    pub fn session(&self, session_id: &str) -> SessionRow {
        Arc::unwrap_or_clone(self.rows.session(session_id).unwrap().unwrap())
    }

    pub fn variable(&self, session_id: &str, identifier: &str) -> VariableRow {
        Arc::unwrap_or_clone(self.rows.variable(session_id, identifier).unwrap().unwrap())
    }

    pub fn keys(&self) -> Vec<RowKey> {
        self.rows.iter().map(|(key, _)| key.clone()).collect()
    }
}
