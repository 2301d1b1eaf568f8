//! The tools of jobs, and their rules.

use snakepit_machine::{DIGEST_BYTES, JobRules, SubmitJob};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tool {
    /// Writes while it runs, and is not repeatable.
    Once,
    /// Writes while it runs, and may raise an error or lose its worker.
    Flaky,
    /// Writes for longer than the timeout of a node.
    Long,
    /// Adds one to its variable, atomically. It is so quick that nodes claim its jobs ahead.
    Count,
    /// The same, but slow and serial. So it never has a conflict.
    Turn,
    /// Waits for the variable that is named after its key, without a timeout. A lost wake would keep it open forever.
    Wait,
    /// See `workflows`.
    Workflow,
}

impl Tool {
    pub(super) const ALL: [Self; 7] = [
        Self::Once,
        Self::Flaky,
        Self::Long,
        Self::Count,
        Self::Turn,
        Self::Wait,
        Self::Workflow,
    ];
    pub(super) const SHORT: [Self; 6] = [
        Self::Once,
        Self::Flaky,
        Self::Count,
        Self::Turn,
        Self::Wait,
        Self::Workflow,
    ];
    pub(super) const ATOMIC: [Self; 2] = [Self::Count, Self::Turn];

    /// Also the name of the variable that it writes.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Once => "once",
            Self::Flaky => "flaky",
            Self::Long => "long",
            Self::Count => "count",
            Self::Turn => "turn",
            Self::Wait => "wait",
            Self::Workflow => "workflow",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|tool| tool.name() == name)
    }

    /// Without the timeout of the node, which the runner adds.
    pub(super) fn rules(self) -> JobRules {
        JobRules {
            repeatable: self != Self::Once,
            retries: if self == Self::Flaky { 2 } else { 0 },
            running_max: if self == Self::Once { 2 } else { 0 },
            ..JobRules::default()
        }
    }

    /// A job whose key is this name, also if it gets another name.
    pub(super) fn job(self, name: String) -> SubmitJob {
        SubmitJob {
            key: name.clone(),
            name,
            tool: self.name().into(),
            digest: vec![0; DIGEST_BYTES],
            serial: self == Self::Turn,
            ..SubmitJob::default()
        }
    }
}
