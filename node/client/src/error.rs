//! Errors that state what the caller can do.

use std::ops::Deref;
use std::time::Duration;

use snakepit_machine::wording::{MissingObject, split_hint, without_hint};

/// Why a call failed. Each kind states what the caller can do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum ClientError {
    /// The request is invalid: correct it.
    Invalid(ErrorText),
    /// A requested object does not exist.
    NotFound(ErrorText),
    /// An object with this name already exists and is different.
    AlreadyExists(ErrorText),
    /// An expected version has changed: read again and retry.
    Conflict(ErrorText),
    /// The current state does not allow the request: wait or give up.
    Refused(ErrorText),
    /// The access rules do not allow the request.
    Denied(ErrorText),
    /// A limit is reached: back off and retry.
    Exhausted(ErrorText),
    /// No node could process the request. It is definitely not done.
    Unavailable(ErrorText),
    /// The request may have taken effect, or may still take effect: repeat it with the same request id.
    Unknown(ErrorText),
    /// The call was started, but its outcome is lost. It may have taken effect: check whether it did. A retry returns
    /// the same error.
    Lost(ErrorText),
    /// A streaming tool raised an exception after the chunks that it returned. The text is `Type: message`.
    Raised(ErrorText),
    /// Stored data is damaged: stop and repair it.
    Data(ErrorText),
    /// The node does not support the call, or failed unexpectedly.
    Other(ErrorText),
}

/// What happened and perhaps a hint, with the facts that the node has reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ErrorText {
    /// The message, with the hint.
    pub text: String,
    /// What does not exist.
    pub missing: Option<MissingObject>,
    /// The name of the setting whose limit is reached.
    pub limit: Option<String>,
}

impl<T: Into<String>> From<T> for ErrorText {
    fn from(text: T) -> Self {
        Self {
            text: text.into(),
            ..Self::default()
        }
    }
}

impl Deref for ErrorText {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

/// The result of a call.
pub(crate) type Result<T, E = ClientError> = std::result::Result<T, E>;

impl ClientError {
    /// The name of the kind, as in `x-snakepit-error-kind`.
    pub fn kind(&self) -> &'static str {
        self.parts().0
    }

    /// The message, with the hint.
    pub fn message(&self) -> &str {
        self.parts().1
    }

    /// What happened, without the hint.
    pub fn reason(&self) -> &str {
        without_hint(self.message())
    }

    /// What to do about it.
    pub fn hint(&self) -> Option<&str> {
        split_hint(self.message()).1
    }

    /// What does not exist.
    pub fn missing(&self) -> Option<MissingObject> {
        self.parts().1.missing
    }

    /// The name of the setting whose limit is reached.
    pub fn limit(&self) -> Option<&str> {
        self.parts().1.limit.as_deref()
    }

    /// The error for an object that a response lacks.
    pub(crate) fn not_found(object: MissingObject, name: &str) -> Self {
        Self::NotFound(ErrorText {
            missing: Some(object),
            ..format!("{} not found: {name}", object.name()).into()
        })
    }

    fn parts(&self) -> (&'static str, &ErrorText) {
        match self {
            Self::Invalid(text) => ("invalid", text),
            Self::NotFound(text) => ("not_found", text),
            Self::AlreadyExists(text) => ("already_exists", text),
            Self::Conflict(text) => ("conflict", text),
            Self::Refused(text) => ("refused", text),
            Self::Denied(text) => ("denied", text),
            Self::Exhausted(text) => ("exhausted", text),
            Self::Unavailable(text) => ("unavailable", text),
            Self::Unknown(text) => ("unknown", text),
            Self::Lost(text) => ("lost", text),
            Self::Raised(text) => ("tool", text),
            Self::Data(text) => ("data", text),
            Self::Other(text) => ("other", text),
        }
    }

    /// Whether no node gave a definite answer, so that a retry may succeed.
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Unknown(_))
    }

    /// Whether the request may have taken effect despite the error.
    pub fn maybe_done(&self) -> bool {
        matches!(
            self,
            Self::Unknown(_) | Self::Lost(_) | Self::Raised(_) | Self::Other(_)
        )
    }
}

/// Format a duration in seconds, with two decimals.
pub(crate) fn rounded(time: Duration) -> String {
    let hundredths = (time.as_millis() + 5) / 10;
    format!("{} s", hundredths as f64 / 100.0)
}

/// Fails if a node has left items out of a list.
pub(crate) fn check_whole(left_out: u64, items: &str) -> Result<()> {
    match left_out {
        0 => Ok(()),
        _ => Err(ClientError::Exhausted(format!(
            "{left_out} {items} did not fit into the response; hint: stop the external workers that provide the most tools"
        ).into())),
    }
}

/// Check a response that states whether the request succeeded.
pub(crate) fn check_success(success: bool, error_message: &str) -> Result<()> {
    if success {
        return Ok(());
    }
    Err(ClientError::Refused(error_message.into()))
}
