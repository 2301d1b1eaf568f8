//! Errors of commands. They are printed as `error: …` and `hint: …`, and have an exit code.

use std::fmt;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use snakepit_client::ClientError;

use crate::output::print_note;

/// Exit code: the request was refused or failed.
pub(crate) const FAILED: u8 = 1;
/// Exit code: the command line is invalid.
pub(crate) const USAGE: u8 = 2;
/// Exit code: no node could serve the request.
pub(crate) const UNAVAILABLE: u8 = 3;

/// The result of a command or a part of it.
pub(crate) type Result<T = (), E = CliError> = std::result::Result<T, E>;

/// Create a [`CliError`] with the exit code [`FAILED`]. The arguments are those of `format!`.
macro_rules! failed {
    ($($message:tt)*) => {
        $crate::error::CliError::failed(format!($($message)*))
    };
}
pub(crate) use failed;

/// An error that ends a command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CliError {
    /// What went wrong. If it is empty, nothing is printed.
    pub message: String,
    /// How to correct it.
    pub hint: Option<String>,
    /// Exit code of the process.
    pub code: u8,
}

impl CliError {
    /// A failure. Text after `; hint: ` in the message becomes the hint.
    pub fn failed(message: impl fmt::Display) -> Self {
        Self::new(FAILED, message)
    }

    /// An invalid command line.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(USAGE, message)
    }

    /// The cluster or a node is unavailable.
    pub fn unavailable(message: impl fmt::Display) -> Self {
        Self::new(UNAVAILABLE, message)
    }

    /// An exit code without a message, for errors that were already printed.
    pub fn silent(code: u8) -> Self {
        Self::new(code, "")
    }

    fn new(code: u8, message: impl fmt::Display) -> Self {
        let message = message.to_string();
        let (message, hint) = match message.rsplit_once("; hint: ") {
            Some((message, hint)) => (message, Some(hint.to_owned())),
            None => (message.as_str(), None),
        };
        Self {
            message: lower_first(message),
            hint,
            code,
        }
    }

    /// A failed file operation. The message is "cannot {action} {path}" and the error.
    pub fn file(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| failed!("cannot {action} {}: {error}", path.display())
    }

    /// Add a hint, unless the error has one.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint.get_or_insert(hint.into());
        self
    }

    /// The error as it is printed. Others can choose parts of it, so its further lines are indented. Then they cannot pass
    /// for lines of this command.
    fn printed(&self) -> String {
        let indented = |text: &String| text.replace('\n', "\n  ");
        let error = Self {
            message: indented(&self.message),
            hint: self.hint.as_ref().map(indented),
            code: self.code,
        };
        error.to_string()
    }

    /// Print the error as a warning.
    pub fn warn(&self) {
        print_note(&self.printed().replacen("error", "warning", 1));
    }

    /// Print the error and return its exit code.
    pub fn report(self) -> ExitCode {
        if !self.message.is_empty() {
            print_note(&self.printed());
        }
        ExitCode::from(self.code)
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.message)?;
        match &self.hint {
            Some(hint) => write!(f, "\nhint: {hint}"),
            None => Ok(()),
        }
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        // The messages of nodes name headers and requests. People of the command line need the options.
        let message = error.message();
        let message = message.replace(
            "set x-snakepit-consistency: stale",
            "use --consistency stale",
        );
        let failed = Self::failed(message.replace(
            "send the request to the leader",
            "name the leader's address with --endpoints",
        ));
        match error {
            ClientError::Unavailable(_) => Self { code: UNAVAILABLE, ..failed }.hint(
                "check the nodes with `snakepit cluster status`, or name other nodes with --endpoints",
            ),
            ClientError::Unknown(_) => {
                failed.hint("it may have taken effect: check before you repeat it")
            }
            // The message is the text of a tool's exception, which is printed unchanged.
            ClientError::Raised(message) => Self {
                message: message.text,
                ..Self::silent(FAILED)
            },
            ClientError::Conflict(_) => failed.hint("read again and retry"),
            ClientError::Exhausted(_) => failed.hint("wait a little and retry"),
            _ => failed,
        }
    }
}

impl From<io::Error> for CliError {
    /// An error of standard output. A closed pipe is no failure: its reader, such as `head`, needs no more output.
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::silent(0),
            _ => Self::failed(error),
        }
    }
}

/// Change the first letter to lower case, unless the message begins with an acronym such as `TLS`.
fn lower_first(text: &str) -> String {
    let mut letters = text.chars();
    match (letters.next(), letters.next()) {
        (Some(first), Some(second)) if first.is_uppercase() && !second.is_uppercase() => {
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
        let error = CliError::failed("Unknown type: x; hint: use one of float");
        assert_eq!(
            error.to_string(),
            "error: unknown type: x\nhint: use one of float"
        );
        assert_eq!(
            CliError::failed("TLS is off").to_string(),
            "error: TLS is off"
        );
    }

    #[test]
    fn hints_name_options_and_not_headers() {
        let message = "no leader; hint: retry, or set x-snakepit-consistency: stale";
        let error = CliError::from(ClientError::Unavailable(message.into()));
        assert_eq!(error.hint.unwrap(), "retry, or use --consistency stale");
    }

    #[test]
    fn client_errors_have_exit_codes() {
        let code = |error: ClientError| CliError::from(error).code;
        assert_eq!(code(ClientError::Unavailable("x".into())), UNAVAILABLE);
        assert_eq!(code(ClientError::Conflict("x".into())), FAILED);
        assert_eq!(code(ClientError::Unknown("x".into())), FAILED);
    }
}
