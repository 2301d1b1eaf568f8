//! The error type of the CLI and its libraries: a message, a hint, and a kind.

use std::path::Path;
use std::{fmt, io};

use snakepit_client::ClientError;
use snakepit_machine::wording::{split_hint, with_options};

use crate::Notes;

/// The result of an operation.
pub type Result<T = (), E = Error> = std::result::Result<T, E>;

/// Create an [`Error`] of the kind [`Kind::Failed`]. The arguments are those of `format!`.
#[macro_export]
macro_rules! failed {
    ($($message:tt)*) => {
        $crate::Error::failed(format!($($message)*))
    };
}

/// The kind of an error, which determines the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The operation was rejected or failed.
    Failed,
    /// The arguments are invalid.
    Usage,
    /// No node could serve the request.
    Unavailable,
    /// Exit with this code, and print nothing.
    Silent(u8),
}

/// An error that ends an operation.
#[derive(Debug, PartialEq, Eq)]
pub struct Error {
    /// What went wrong.
    pub message: String,
    /// How to fix it.
    pub hint: Option<String>,
    /// Determines the exit code.
    pub kind: Kind,
}

impl Error {
    /// A general failure. A hint at the end of `message` is split off.
    pub fn failed(message: impl fmt::Display) -> Self {
        Self::new(Kind::Failed, message)
    }

    /// Invalid arguments.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(Kind::Usage, message)
    }

    /// The cluster or a node is unavailable.
    pub fn unavailable(message: impl fmt::Display) -> Self {
        Self::new(Kind::Unavailable, message)
    }

    /// An exit code without a message, for errors that were already printed.
    pub fn silent(code: u8) -> Self {
        Self::new(Kind::Silent(code), "")
    }

    fn new(kind: Kind, message: impl fmt::Display) -> Self {
        let message = message.to_string();
        let (message, hint) = split_hint(&message);
        Self {
            message: lower_first(message),
            hint: hint.map(str::to_owned),
            kind,
        }
    }

    /// A failed file operation. The message is "cannot {action} {path}" and the error.
    pub fn file(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| failed!("cannot {action} {}: {error}", path.display())
    }

    /// Set the hint, unless the error already has one.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint.get_or_insert(hint.into());
        self
    }

    /// Append to the existing hint, or set it.
    #[must_use]
    pub fn append_hint(mut self, hint: &str) -> Self {
        self.hint = self.hint.map(|first| format!("{first}; {hint}"));
        self.hint(hint)
    }

    /// Prefix the message with what this error means for the whole operation.
    #[must_use]
    pub fn context(mut self, consequence: &str) -> Self {
        self.message = format!("{consequence}: {}", self.message);
        self
    }

    /// Report the error to `notes`, with a label such as `warning`. It may contain untrusted text, so continuation
    /// lines are indented and cannot pass for this program's own output.
    pub fn tell(&self, label: &str, notes: Notes) {
        let indented = |text: &str| text.replace('\n', "\n  ");
        notes(&format!("{label}: {}", indented(&self.message)));
        if let Some(hint) = &self.hint {
            notes(&format!("hint: {}", indented(hint)));
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.message)?;
        match &self.hint {
            Some(hint) => write!(f, "\nhint: {hint}"),
            None => Ok(()),
        }
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        let failed = Self::failed(with_options(error.message()));
        match error {
            ClientError::Unavailable(_) => Self { kind: Kind::Unavailable, ..failed }.hint(
                "check the nodes with `snakepit cluster status`, or pass other nodes with --endpoints",
            ),
            ClientError::Unknown(_) => {
                failed.hint("it may have taken effect, so check before you retry")
            }
            // The message is the text of a tool's exception, which is printed unchanged.
            ClientError::Raised(message) => Self {
                message: message.text,
                ..Self::failed("")
            },
            ClientError::Conflict(_) => failed.hint("read again and retry"),
            ClientError::Exhausted(_) => failed.hint("retry after a short delay"),
            _ => failed,
        }
    }
}

/// Lowercase the first letter, unless the message starts with a name such as `TLS` or `KeyError`, a path or a traceback.
fn lower_first(text: &str) -> String {
    let mut letters = text.chars();
    let mut word = text.chars().skip(1).take_while(|it| it.is_alphanumeric());
    let is_path = text.split(' ').next().is_some_and(|it| it.contains('/'));
    let is_name = word.any(char::is_uppercase) || is_path || text.starts_with("Traceback (");
    match (letters.next(), letters.next()) {
        (Some(first), Some(_)) if first.is_uppercase() && !is_name => {
            first.to_lowercase().chain(text.chars().skip(1)).collect()
        }
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_are_separated_from_messages() {
        let error = Error::failed("Unknown type: x; hint: use one of float");
        assert_eq!(
            error.to_string(),
            "error: unknown type: x\nhint: use one of float"
        );
        assert_eq!(Error::failed("TLS is off").to_string(), "error: TLS is off");
        for text in ["KeyError: 'a'", "Traceback (most recent call last):"] {
            assert_eq!(Error::failed(text).message, text);
        }
    }

    #[test]
    fn hints_name_options_and_not_headers() {
        let message = "no leader; hint: retry, or set x-snakepit-consistency: stale";
        let error = Error::from(ClientError::Unavailable(message.into()));
        assert_eq!(error.hint.unwrap(), "retry, or use --consistency stale");
    }

    #[test]
    fn client_errors_have_kinds() {
        let kind = |error: ClientError| Error::from(error).kind;
        assert_eq!(
            kind(ClientError::Unavailable("x".into())),
            Kind::Unavailable
        );
        assert_eq!(kind(ClientError::Conflict("x".into())), Kind::Failed);
        assert_eq!(kind(ClientError::Unknown("x".into())), Kind::Failed);
    }
}
