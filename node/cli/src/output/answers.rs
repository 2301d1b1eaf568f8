//! Turns what a tool has returned or raised into the result of a command.

use serde_json::Value as Json;
use snakepit_client::{CallAnswer, ToolError};
use snakepit_report::Kind;

use crate::{Error, Result, note};

/// The value that a tool has returned. Its exception is the error.
pub(crate) fn value(answer: CallAnswer) -> Result<Json> {
    let value = answer.outcome.map_err(exception)?;
    if !answer.binary.is_empty() {
        let bytes = answer.binary.len();
        note!("the result has {bytes} bytes of binary data, which are not printed");
    }
    Ok(value)
}

/// The error of a command whose tool raised an exception.
fn exception(error: ToolError) -> Error {
    let traceback = match error.traceback.trim_end() {
        "" => String::new(),
        lines => format!("\n{lines}"),
    };
    Error {
        message: format!(
            "the tool raised {}: {}{traceback}",
            error.r#type, error.message
        ),
        hint: Some(error.advice().to_owned()).filter(|hint| !hint.is_empty()),
        kind: Kind::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_have_traceback_and_hint() {
        let mut error = ToolError {
            r#type: "ValueError".into(),
            message: "no".into(),
            traceback: "Traceback\n  line\n".into(),
            ..Default::default()
        };
        assert_eq!(
            exception(error.clone()).to_string(),
            "error: the tool raised ValueError: no\nTraceback\n  line"
        );
        error.traceback.clear();
        error.hint = "use smaller batches".into();
        assert_eq!(
            exception(error).to_string(),
            "error: the tool raised ValueError: no\nhint: use smaller batches"
        );
    }
}
