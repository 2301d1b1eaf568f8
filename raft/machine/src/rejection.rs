//! Rejections: why a command was refused.

use serde::{Deserialize, Serialize};

use crate::REJECTION_BYTES_MAX;
use crate::wording::{self, MissingObject};

/// Replaces the middle of a long message.
const CUT: &str = " … ";
const NO_SESSION: &str = "Session not found: ";
const LARGE_VALUE: (&str, &str) = ("the value of ", "split it or raise the limit");
const INVALID_VALUE: &str =
    "the value does not match the type or the constraints; hint: set it alone to see the error";

/// Kinds of rejections. Each maps to one gRPC code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionKind {
    /// The request is invalid.
    Invalid,
    /// Something that the request names does not exist.
    NotFound,
    /// The request would create something that exists and differs.
    AlreadyExists,
    /// The current version is not the expected one.
    Conflict,
    /// The current state does not allow it, for example because of a lock.
    Refused,
    /// A limit is reached.
    Exhausted,
    /// Access rules forbid it.
    Denied,
    /// The rules for the value have changed since it was checked. The node checks it again.
    Outdated,
    /// An earlier attempt may have taken effect, but its answer is no longer stored.
    Lost,
    /// The request comes from an attempt of a job that has ended.
    Fenced,
}

impl RejectionKind {
    /// Name in responses and in logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Invalid => "invalid",
            Self::NotFound => "not_found",
            Self::AlreadyExists => "already_exists",
            Self::Conflict => "conflict",
            Self::Outdated => "outdated",
            Self::Refused => "refused",
            Self::Exhausted => "exhausted",
            Self::Denied => "denied",
            Self::Lost => "lost",
            Self::Fenced => "fenced",
        }
    }

    /// The kind with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        [
            Self::Invalid,
            Self::NotFound,
            Self::AlreadyExists,
            Self::Conflict,
            Self::Outdated,
            Self::Refused,
            Self::Exhausted,
            Self::Denied,
            Self::Lost,
            Self::Fenced,
        ]
        .into_iter()
        .find(|kind| kind.name() == name)
    }
}

/// A rejected command. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Rejection {
    /// Its kind.
    pub kind: RejectionKind,
    /// What happened, the limit if there is one, and a hint what to do.
    pub message: String,
}

impl Rejection {
    /// Create a rejection. A message longer than [`REJECTION_BYTES_MAX`] loses its middle, as the hint is at the end.
    pub fn new(kind: RejectionKind, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > REJECTION_BYTES_MAX {
            let half = (REJECTION_BYTES_MAX - CUT.len()) / 2;
            let (head, tail) = (
                message.floor_char_boundary(half),
                message.ceil_char_boundary(message.len() - half),
            );
            message.replace_range(head..tail, CUT);
        }
        Self { kind, message }
    }

    /// Name the place of the refused change, such as the line of a program. An empty text changes nothing.
    #[must_use]
    pub fn at_line(self, line: &str) -> Self {
        match line {
            "" => self,
            line => Self::new(self.kind, format!("{line}: {}", self.message)),
        }
    }

    /// The request is invalid.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::Invalid, message)
    }

    /// There is no such session. Same wording as in Snakepit.
    pub fn no_session(session_id: &str) -> Self {
        Self::not_found(format!("{NO_SESSION}{session_id}"))
    }

    /// There is no such variable. Same wording as in Snakepit.
    pub fn no_variable(identifier: &str) -> Self {
        Self::not_found(format!("Variable not found: {identifier}"))
    }

    /// There is no such program.
    pub fn no_program(program_id: &str) -> Self {
        Self::not_found(format!("Program not found: {program_id}"))
    }

    /// There is no such job.
    pub fn no_job(session_id: &str, name: &str) -> Self {
        Self::not_found(format!("Job not found: {name}@{session_id}"))
    }

    /// The attempt with this id has ended.
    pub fn fenced(call_id: &str) -> Self {
        Self::new(
            RejectionKind::Fenced,
            format!(
                "attempt {call_id} of a job has ended, so it can change nothing any more; hint: let the tool stop, and see `snakepit job show` for the reason"
            ),
        )
    }

    /// What does not exist.
    pub fn missing(&self) -> Option<MissingObject> {
        MissingObject::in_text(&self.message).filter(|_| self.kind == RejectionKind::NotFound)
    }

    /// The id of the session, if this is [`Self::no_session`].
    pub fn missing_session(&self) -> Option<&str> {
        self.missing().and(self.message.strip_prefix(NO_SESSION))
    }

    /// The name of the setting whose limit is reached.
    pub fn limit(&self) -> Option<&'static str> {
        let has_limit = matches!(self.kind, RejectionKind::Invalid | RejectionKind::Exhausted);
        wording::limit(&self.message).filter(|_| has_limit)
    }

    /// A value is larger than `value_bytes_max`.
    pub(crate) fn value_too_large(name: &str, bytes: u64, bytes_max: u64) -> Self {
        let (start, hint) = LARGE_VALUE;
        Self::invalid(format!(
            "{start}{name} has {bytes} bytes, the limit value_bytes_max is {bytes_max}; hint: {hint}"
        ))
    }

    /// Whether a value is too large. Such a message quotes nothing of the value.
    pub fn is_value_too_large(&self) -> bool {
        self.message.starts_with(LARGE_VALUE.0) && self.message.ends_with(LARGE_VALUE.1)
    }

    /// Replaces the rejection of an invalid value in a sealed session, because that is logged and may quote the value.
    pub fn unquoted_invalid_value() -> Self {
        Self::invalid(INVALID_VALUE)
    }

    /// Whether this is [`Self::unquoted_invalid_value`], perhaps with the line of a program.
    pub fn is_unquoted_invalid_value(&self) -> bool {
        self.kind == RejectionKind::Invalid && self.message.contains(INVALID_VALUE)
    }

    /// An earlier attempt may have changed a session that has ended since.
    pub fn lost(session_id: &str) -> Self {
        Self::new(
            RejectionKind::Lost,
            format!(
                "session {session_id} has ended since the request was first sent, so it is not known whether it took effect; hint: check the events with `snakepit log replay`"
            ),
        )
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::NotFound, message)
    }

    pub(crate) fn already_exists(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::AlreadyExists, message)
    }

    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::Conflict, message)
    }

    /// The current state does not allow it.
    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::Refused, message)
    }

    /// A limit is reached.
    pub fn exhausted(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::Exhausted, message)
    }
}
