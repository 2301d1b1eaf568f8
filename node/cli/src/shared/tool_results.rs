//! Prints what a tool produces: the items of a job as they arrive, and a returned value or raised exception.

use std::pin::pin;

use futures_util::StreamExt as _;
use serde_json::{Value as Json, json};
use snakepit_client::{CallAnswer, Job, JobId, JobUpdate, ToolError};
use snakepit_proto::values::any_to_json;
use snakepit_report::Kind;

use crate::input::signals::{interrupted, unread};
use crate::output::FAILED;
use crate::{Context, Error, Result, note};

/// Print a job's items until it finishes. Fails if the job does.
pub(crate) async fn follow_job(context: &Context, id: &JobId, offset: &str) -> Result {
    let mut updates = context.client()?.stream_job(id, offset);
    let (mut stop, mut unread) = (pin!(interrupted()), pin!(unread()));
    let mut offset = offset.to_owned();
    let error = loop {
        let update = tokio::select! {
            () = &mut stop => break Error::silent(FAILED),
            () = &mut unread => return Ok(()),
            update = updates.next() => update,
        };
        let mut update = match update {
            Some(Ok(update)) => update,
            Some(Err(error)) => break error.into(),
            None => break Error::unavailable("the stream has ended before its job"),
        };
        offset.clone_from(&update.offset);
        let Some(job) = update.end.take().map(|job| Job(*job)) else {
            print(context, &update)?;
            continue;
        };
        let result = job.result().map_err(Error::from).and_then(value);
        if context.is_json() {
            let (state, value) = (&job.state, result.as_ref().ok());
            let end = json!({"event": "end", "offset": offset, "state": state, "result": value});
            context.json_line(&end)?;
        } else if let Ok(value) = &result {
            note!("the job returned {value}");
        }
        return result.map(drop);
    };
    if !offset.is_empty() {
        note!(
            "this does not stop the job; resume with `snakepit job stream {id} --offset {offset}`"
        );
    }
    Err(error)
}

/// With `-o json`, each event is a line. Otherwise, standard output has only the items.
fn print(context: &Context, update: &JobUpdate) -> Result {
    for item in &update.items {
        let value = any_to_json(item.value.as_ref(), &item.binary_value).map_err(Error::failed)?;
        context.json_line(&match context.is_json() {
            true => json!({"event": "item", "offset": item.offset, "value": value}),
            false => value,
        })?;
    }
    let (mut event, text) = if update.restart {
        let text = "warning: the job runs again, so discard the items above";
        (json!({"event": "restart"}), text.to_owned())
    } else if update.gap {
        let text = "warning: items are missing here, because no node has them";
        (json!({"event": "gap"}), text.to_owned())
    } else if update.items.is_empty() {
        let id = &update.job_id;
        (json!({"event": "job", "id": id}), format!("job {id}"))
    } else {
        return Ok(());
    };
    if context.is_json() {
        event["offset"] = update.offset.as_str().into();
        return context.json_line(&event);
    }
    note!("{text}");
    Ok(())
}

/// The value that a tool returned, or its exception as an error.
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
