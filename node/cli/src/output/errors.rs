//! Prints errors as `error: …` and `hint: …`, and gives them their exit codes.

use std::process::ExitCode;

use snakepit_client::Pauses;
use snakepit_report::Kind;

use super::print_note;
use crate::Error;

/// Exit code: the request was refused or failed.
pub(crate) const FAILED: u8 = 1;
/// Exit code: the command line is invalid.
pub(crate) const USAGE: u8 = 2;
/// Exit code: no node could serve the request.
pub(crate) const UNAVAILABLE: u8 = 3;

/// Print an error as a warning.
pub(crate) fn warn(error: &Error) {
    error.tell("warning", print_note);
}

/// Print a warning if some node starts no jobs.
pub(crate) fn warn_of_pauses(pauses: &Pauses) {
    if pauses.any() {
        warn(&Error::failed(pauses).hint("resume them with `snakepit job resume`"));
    }
}

/// Print an error and return its exit code.
pub(crate) fn report(error: &Error) -> ExitCode {
    if !error.message.is_empty() {
        error.tell("error", print_note);
    }
    ExitCode::from(match error.kind {
        Kind::Failed => FAILED,
        Kind::Usage => USAGE,
        Kind::Unavailable => UNAVAILABLE,
        Kind::Silent(code) => code,
    })
}
