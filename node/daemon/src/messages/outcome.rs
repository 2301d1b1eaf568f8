//! Classifies how a call or a job attempt ended.

use snakepit_pool::CallErrorKind;
use snakepit_proto::bridge::ExecuteToolResponse;
use tonic::{Code, Status};

use crate::failure::{ErrorKind, Failure, error_kind, maybe_done};

snakepit_machine::text_enum! {
    /// How a call ended. The log stores these names: see [`snakepit_machine::CALL_OUTCOMES`].
    pub(crate) enum LoggedOutcome as as_str {
        Ok = "ok",
        /// The tool raised an exception.
        Raised = "raised",
        /// The call may have run, but its result is lost.
        Lost = "lost",
        Cancelled = "cancelled",
        /// The call timed out.
        Deadline = "deadline",
        /// The call didn't run.
        Refused = "refused",
    }
}

impl LoggedOutcome {
    pub(crate) fn from_result(result: &Result<ExecuteToolResponse, Failure>) -> Self {
        match result {
            Ok(response) if response.success => Self::Ok,
            Ok(_) => Self::Raised,
            Err(failure) => Self::from_failure(failure),
        }
    }

    pub(crate) fn from_failure(failure: &Failure) -> Self {
        match failure {
            Failure::Call(error) => match error.kind() {
                CallErrorKind::Unknown => Self::Lost,
                CallErrorKind::Deadline => Self::Deadline,
                CallErrorKind::Cancelled => Self::Cancelled,
                CallErrorKind::Tool => Self::Raised,
                _ => Self::Refused,
            },
            Failure::Remote(status) => Self::from_status(status),
            _ if failure.maybe_done() => Self::Lost,
            _ => Self::Refused,
        }
    }

    /// Classifies an error from another node or from a stream.
    pub(crate) fn from_status(status: &Status) -> Self {
        match status.code() {
            _ if error_kind(status) == Some(ErrorKind::Tool) => Self::Raised,
            Code::DeadlineExceeded => Self::Deadline,
            Code::Cancelled => Self::Cancelled,
            _ if maybe_done(status) == Some(true) => Self::Lost,
            _ => Self::Refused,
        }
    }
}
