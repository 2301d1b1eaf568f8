//! Prints the items of a job as they arrive.

use std::pin::pin;

use futures_util::StreamExt as _;
use serde_json::json;
use snakepit_client::{Job, JobId, JobUpdate};
use snakepit_proto::values::any_to_json;

use super::{FAILED, answers};
use crate::input::signals::{interrupted, unread};
use crate::{Context, Error, Result, note};

/// Follow a job to its end. Fails if the job does.
pub(crate) async fn follow(context: &Context, id: &JobId, offset: &str) -> Result {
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
        let result = job.result().map_err(Error::from).and_then(answers::value);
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
