//! Rejections: why a command was refused.

use serde::{Deserialize, Serialize};

use crate::REJECTION_BYTES_MAX;
use crate::details::{Details, MissingObject, Reason};

/// Replaces the middle of a long message.
const CUT: &str = " … ";

crate::text_enum! {
    /// Kinds of rejections. Each maps to one gRPC code. The text is the name in responses and in logs.
    #[derive(Serialize, Deserialize)]
    pub enum RejectionKind as name {
        /// The request is invalid.
        Invalid = "invalid",
        /// Something that the request names does not exist.
        NotFound = "not_found",
        /// The request would create something that exists and differs.
        AlreadyExists = "already_exists",
        /// The current version is not the expected one.
        Conflict = "conflict",
        /// The current state does not allow it, for example because of a lock.
        Refused = "refused",
        /// A limit is reached.
        Exhausted = "exhausted",
        /// Access rules forbid it.
        Denied = "denied",
        /// The rules for the value have changed since it was checked. The node checks it again.
        Outdated = "outdated",
        /// An earlier attempt may have taken effect, but its answer is no longer stored.
        Lost = "lost",
        /// The request comes from an attempt of a job that has ended.
        Fenced = "fenced",
    }
}

/// A rejected command. Nothing was changed.
#[derive(Clone, Debug, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Rejection {
    /// Its kind.
    pub kind: RejectionKind,
    /// What happened, the limit if there is one, and a hint what to do.
    pub message: String,
    /// The stored form has no room for them, so a rejection that was decoded has none. Read them with [`Self::details`].
    #[serde(skip)]
    pub known_details: Option<Details>,
}

impl PartialEq for Rejection {
    /// Compares what is stored, so that commands and rows are equal on all nodes.
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind && self.message == other.message
    }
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
        Self {
            kind,
            message,
            known_details: Some(Details::default()),
        }
    }

    /// The same rejection with another message.
    #[must_use]
    pub fn reworded(&self, message: String) -> Self {
        Self {
            known_details: self.known_details,
            ..Self::new(self.kind, message)
        }
    }

    /// Add the reason.
    #[must_use]
    pub fn because(mut self, reason: Reason) -> Self {
        self.known_details.get_or_insert_default().reason = Some(reason);
        self
    }

    /// Name the setting whose limit is reached.
    #[must_use]
    pub fn with_limit(mut self, setting: &'static str) -> Self {
        self.known_details.get_or_insert_default().limit = Some(setting);
        self
    }

    /// Whether a value is too large. Such a message quotes nothing of the value. The text has no say in this, because a
    /// value could imitate it.
    pub fn is_value_too_large(&self) -> bool {
        let details = self.known_details.unwrap_or_default();
        (details.reason, details.limit) == (Some(Reason::TooLarge), Some("value_bytes_max"))
    }

    /// Name the place of the refused change, such as the line of a program. An empty text changes nothing.
    #[must_use]
    pub fn at_line(self, line: &str) -> Self {
        match line {
            "" => self,
            line => self.reworded(format!("{line}: {}", self.message)),
        }
    }

    /// The request is invalid.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::Invalid, message)
    }

    /// There is no such job.
    pub fn no_job(session_id: &str, name: &str) -> Self {
        let message = format!("Job not found: {name}@{session_id}");
        Self::no_object(MissingObject::Job, message)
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

    pub(crate) fn no_object(object: MissingObject, message: String) -> Self {
        let mut rejection = Self::not_found(message);
        rejection.known_details.get_or_insert_default().missing = Some(object);
        rejection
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
