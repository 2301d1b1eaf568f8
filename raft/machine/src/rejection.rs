//! Rejections: why a command was refused.

use serde::{Deserialize, Serialize};

use crate::REJECTION_BYTES_MAX;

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
