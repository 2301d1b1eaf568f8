//! How calls end.

use crate::text_enum::text_enum;

text_enum! {
    /// How a call ended. The log contains the text, see [`snakepit_machine::CALL_OUTCOMES`].
    pub(crate) enum LoggedOutcome {
        Ok = "ok",
        /// The tool raised an exception.
        Raised = "raised",
        /// It may have run, and its result is lost.
        Lost = "lost",
        Cancelled = "cancelled",
        /// Its deadline has passed.
        Deadline = "deadline",
        /// It did not run.
        Refused = "refused",
    }
}
