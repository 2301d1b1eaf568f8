//! Changes as text, for tables.

use snakepit_machine::{Payload, Value, stored};
use snakepit_proto::{release_id, values};
use snakepit_report::format::{counted, cut, cut_middle, human_ms, time};

/// A short description of a change. Each value in it has at most `chars_max` characters.
pub(crate) fn change(payload: &Payload, chars_max: usize) -> String {
    // The name is cut by itself, so that a long one does not hide what has happened.
    let of_job = |name: &str, text: &str| {
        format!("{}: {}", cut_middle(name, chars_max), cut(text, chars_max))
    };
    let text = match payload {
        Payload::SessionCreated(body) => {
            let mut parts = vec![format!("ttl {}", human_ms(body.ttl_ms))];
            if !body.imported_from.is_empty() {
                parts.push(format!("copy of {}", body.imported_from));
            }
            let metadata = body.metadata.iter();
            parts.extend(metadata.map(|(key, value)| format!("{key}={value}")));
            parts.join(" ")
        }
        Payload::OutageEnded(body) if body.downtime_ms > 0 => {
            format!("down for {}", human_ms(body.downtime_ms))
        }
        Payload::OutageEnded(body) if body.grace_max_ms > 0 => {
            format!("grace up to {}", human_ms(body.grace_max_ms))
        }
        Payload::SessionExtended(body) => format!("until {}", time(body.deadline_ms)),
        Payload::ProgramExtended(body) => {
            format!("{} until {}", body.program_id, time(body.deadline_ms))
        }
        Payload::EventRemoved(_)
        | Payload::SessionTouched(_)
        | Payload::SessionDeleted(_)
        | Payload::OutageEnded(_) => String::new(),
        Payload::SessionTtlSet(body) => format!("ttl {}", human_ms(body.ttl_ms)),
        Payload::SessionExpired(body) => format!("at {}", time(body.deadline_ms)),
        // The value is cut, not the version after it.
        Payload::VariableRegistered(body) => {
            let value = value_text(&body.value, chars_max);
            return format!(
                "{}: {} = {value} (v{})",
                body.name, body.r#type, body.version
            );
        }
        Payload::VariableSet(body) => {
            return format!(
                "{} = {} (v{})",
                body.name,
                value_text(&body.value, chars_max),
                body.version
            );
        }
        Payload::VariableRolledBack(body) => {
            let value = value_text(&body.value, chars_max);
            return format!(
                "{} = {value} (v{}, as v{})",
                body.name, body.version, body.target_version
            );
        }
        Payload::ProgramPut(body) => {
            let value = value_text(&body.value, chars_max);
            return format!("{} = {value} (v{})", body.program_id, body.version);
        }
        Payload::VariableDeleted(body) => format!("{} (v{})", body.name, body.version),
        Payload::ListChanged(body) => {
            let items = cut(&body.items_json.join(", "), chars_max);
            let (name, length) = (&body.name, body.length);
            return format!(
                "{name}: {} (length {length}, v{})",
                list_change_text(body, &items),
                body.version
            );
        }
        Payload::VariableAccessSet(body) => match body.access_json.as_str() {
            "" => format!("{}: open to all", body.name),
            rules => format!("{}: {rules}", body.name),
        },
        Payload::DependencyAdded(body) => format!("{} {} from {}", body.from, body.kind, body.to),
        Payload::DependencyRemoved(body) => format!("{} no more from {}", body.from, body.to),
        Payload::OptimizationStarted(body) => {
            let renewed = if body.renewed { ", renewed" } else { "" };
            let lease = human_ms(body.lease_ms);
            format!(
                "{} by {}, lease {lease}{renewed}",
                body.name, body.optimizer_id
            )
        }
        Payload::OptimizationStopped(body) => {
            let forced = if body.forced { ", forced" } else { "" };
            format!("{}{forced}", body.name)
        }
        Payload::ProgramDeleted(body) => format!("{} (v{})", body.program_id, body.version),
        Payload::ProgramExpired(body) => {
            format!("{} at {}", body.program_id, time(body.deadline_ms))
        }
        Payload::ToolsRegistered(body) => {
            let names: Vec<_> = body.tools.keys().map(String::as_str).collect();
            format!("{}: {}", body.worker_id, names.join(", "))
        }
        Payload::PoolPut(body) => {
            let definition = cut(&body.definition_json, chars_max);
            return format!("{} = {definition} (v{})", body.name, body.version);
        }
        Payload::PoolRemoved(body) => format!("{} (v{})", body.name, body.version),
        Payload::ReleaseStaged(body) => format!("{} {}", body.pool, release_id(&body.digest)),
        Payload::ReleasePartPut(body) => {
            format!("{} {} bytes at {}", body.pool, body.data.len(), body.offset)
        }
        Payload::RolloutEnded(body) => format!("{} {} {}", body.pool, body.outcome, body.reason)
            .trim_end()
            .to_owned(),
        Payload::EventsArchived(body) => format!("{} to {}", body.first, body.last),
        Payload::SubjectPut(body) => format!("{} has key {}", body.name, body.key_id),
        Payload::SubjectErased(body) => body.name.clone(),
        Payload::NodePut(body) => {
            let vote = if body.voter { "" } else { ", without a vote" };
            format!("{} at {}{vote}", body.node, body.client)
        }
        Payload::NodeRemoved(body) => body.node.to_string(),
        Payload::BackupMade(body) => format!("1 to {}", body.position),
        Payload::WorkersControlled(body) => format!("{} {}", body.action, body.workers.join(", ")),
        Payload::ProgramRenewed(body) => body.program_id.clone(),
        Payload::UserPut(body) => return user_text(body),
        Payload::UserRemoved(body) => body.name.clone(),
        Payload::ClusterRestored(body) => {
            let position = body.position;
            let text = match body.left_out {
                0 => format!("{} up to {position}", body.source),
                left_out => format!("{} up to {position}, without {left_out} later", body.source),
            };
            match crate::removal::remark(&body.removals) {
                None => text,
                Some(remark) => return format!("{}; {remark}", cut(&text, chars_max)),
            }
        }
        Payload::WorkerBound(body) => {
            format!("{} to {} of node {}", body.pool, body.worker, body.node)
        }
        Payload::WorkerUnbound(body) => format!("{} from {}", body.pool, body.worker),
        Payload::CallStarted(body) => format!("{} as {}", body.tool, body.call_id),
        Payload::CallEnded(body) => {
            let error = match body.error_type.as_str() {
                "" => String::new(),
                name => format!(" ({name})"),
            };
            // A call that timed out or was lost has no duration, however long it ran.
            let duration = match body.duration_us {
                0 => String::new(),
                us => format!(" in {}", human_ms(us.div_ceil(1_000))),
            };
            format!("{} {}{error}{duration}", body.tool, body.outcome)
        }
        Payload::CallChunksPut(body) => {
            let chunks = counted(body.chunks.len() as u64, "chunk");
            format!("{chunks} from {} of {}", body.first, body.call_id)
        }
        Payload::CallKeyHeld(body) => {
            let change = if body.released { "released" } else { "held" };
            format!("{change} by {}", body.call_id)
        }
        Payload::CallsRecorded(body) => {
            let mut tools: Vec<_> = body.calls.iter().map(|call| call.tool.as_str()).collect();
            tools.dedup();
            let calls = counted(body.calls.len() as u64, "call");
            match &body.calls[..] {
                [call] if call.outcome != "ok" => {
                    format!("{calls}: {} {}", call.tool, call.outcome)
                }
                _ => format!("{calls}: {}", tools.join(", ")),
            }
        }
        Payload::JobSubmitted(body) => return of_job(&body.name, &submit_text(body)),
        Payload::JobDue(body) => body.name.clone(),
        Payload::JobStopRequested(body) => body.name.clone(),
        // This row has the name of the job's submitter, so it must not read like a decision.
        Payload::JobEntryRecorded(body)
            if body.event > 0 && body.outcome == "ok" && body.kind != "jobs" =>
        {
            let text = format!("{} received event {}", body.operation, body.event);
            return of_job(&body.name, &text);
        }
        Payload::JobEntryRecorded(body) if body.phase == "cut" => {
            let text = match body.start {
                0 => "cut the backoff short".to_owned(),
                start => format!("cut from entry {start}"),
            };
            return of_job(&body.name, &text);
        }
        Payload::JobEntryRecorded(body) => {
            let words = [&*body.phase, &body.kind, &body.operation, &body.outcome];
            let mut words: Vec<_> = words.into_iter().filter(|word| !word.is_empty()).collect();
            words.dedup();
            return of_job(&body.name, &words.join(" "));
        }
        Payload::JobAnswered(body) => {
            return of_job(&body.name, &format!("question {}", body.question));
        }
        Payload::JobStarted(body) => {
            let (tool, attempt, node) = (&body.tool, body.attempt, body.node);
            let text = format!("{tool}, attempt {attempt} on node {node}");
            return of_job(&body.name, &text);
        }
        Payload::JobPostponed(body) => {
            let text = match body.why.as_str() {
                _ if !body.variable.is_empty() => {
                    format!("waits for {} until {}", body.variable, time(body.due_ms))
                }
                "retry" | "cron" | "later" => {
                    format!("{}, again at {}", body.call_outcome, time(body.due_ms))
                }
                why => why.to_owned(),
            };
            return of_job(&body.name, &format!("{} {text}", body.tool));
        }
        Payload::JobEnded(body) => {
            let text = format!("{} {}", body.tool, body.outcome);
            return of_job(&body.name, &with_reason(text, &body.reason));
        }
        Payload::JobStepStored(body) => return of_job(&body.name, &format!("step {}", body.step)),
        Payload::JobsPaused(body) => {
            let change = if body.paused { "paused" } else { "resumed" };
            let text = match body.node {
                0 => format!("{change} on all nodes"),
                node => format!("{change} on node {node}"),
            };
            with_reason(text, &body.reason)
        }
    };
    cut(&text, chars_max)
}

/// Everything that a `UserPut` can change. The start of the newest token's hash shows when it was replaced.
fn user_text(user: &stored::UserPut) -> String {
    let sessions = match user.sessions.is_empty() {
        true => "all sessions".to_owned(),
        false => user.sessions.join(", "),
    };
    let mut text = format!("{} as {} in {sessions}", user.name, user.roles.join(", "));
    if let Some(token) = user.tokens.first() {
        text += &format!(", token {:.4}", snakepit_proto::hex(&token.hash));
    }
    text
}

fn submit_text(job: &stored::JobSubmitted) -> String {
    let tool = &job.tool;
    if !job.cron.is_empty() {
        format!("{tool}, cron {}", job.cron)
    } else if !job.when_ended.is_empty() {
        let awaited = counted(job.when_ended.len() as u64, "job");
        format!("{tool}, after {awaited}")
    } else {
        format!("{tool}, due at {}", time(job.due_ms))
    }
}

fn with_reason(text: String, reason: &str) -> String {
    match reason {
        "" => text,
        reason => format!("{text}: {reason}"),
    }
}

/// What an event has done to a list. `items` is the text for the added items, unless they are encrypted.
pub fn list_change_text(change: &stored::ListChanged, items: &str) -> String {
    let parts = [
        (change.removed > 0).then(|| format!("removed {}", change.removed)),
        (!change.items_json.is_empty()).then(|| format!("added {items}")),
        (!change.items_sealed.is_empty()).then(|| {
            format!(
                "added {}",
                counted(change.items_sealed.len() as u64, "encrypted item")
            )
        }),
        (change.dropped > 0).then(|| format!("dropped the oldest {}", change.dropped)),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// The beginning and the end of a value. Most long lists and texts grow at the end.
fn value_text(value: &Option<Value>, chars_max: usize) -> String {
    let value = value.as_ref().unwrap_or(&Value::Null);
    // Shorten long text before the conversion to JSON, so that only its visible part is converted.
    if let Value::String(text) = value
        && text.len() > 4 * chars_max
    {
        let visible = Value::String(cut_middle(text, chars_max - 2));
        return cut_middle(&values::to_json_text(&visible), chars_max);
    }
    cut_middle(&values::to_json_text(value), chars_max)
}
