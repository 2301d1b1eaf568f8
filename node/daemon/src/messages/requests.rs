//! Validates client requests, and converts their values and changes to the state machine's types.

use std::fmt::Display;

use prost_types::Any;
use snakepit_json::array;
use snakepit_json::text::Text;
use snakepit_machine::types::Bounds;
use snakepit_machine::{
    ChangeAction, Commit, ListChange, ListItems, Rejection, SeenVariable, SessionState, Value,
    VariableChange,
};
use snakepit_proto::session::{self, Change, CommitRequest, Seen, change::Change as Requested};
use snakepit_proto::values;

use crate::failure::Failure;

/// JSON arrays above this size are converted in batches, without building a tree.
const TREE_BYTES_MAX: usize = 256 << 10;
/// The byte limit for the source location that errors quote. Longer ones keep their end, which has the line number.
const WRITTEN_AT_BYTES_MAX: usize = 512;

/// Decodes a value from a request.
pub(crate) fn decode_value(any: Option<&Any>, payload: &[u8]) -> Result<Value, Rejection> {
    let missing = || Rejection::invalid("the value is missing; hint: send it as an Any with JSON");
    let any = any.ok_or_else(missing)?;
    match large_array_json(any).filter(|_| payload.is_empty()) {
        // 32 MiB is the highest possible `value_bytes_max`.
        Some(text) => array::parse(text, None, &mut (32 << 20)).map(Value::Array),
        None => values::decode(any, payload).map_err(|error| Rejection::invalid(error.0)),
    }
}

/// Returns the JSON of a tensor or an embedding, if it is too large to parse into a tree.
fn large_array_json(any: &Any) -> Option<Text<'_>> {
    let opening = match any.type_url.rsplit(['/', '.']).next()? {
        "tensor" => b'{',
        "embedding" => b'[',
        _ => return None,
    };
    let is_large = any.value.len() > TREE_BYTES_MAX && any.value[0] == opening;
    is_large.then(|| Text::parse(&any.value).ok())?
}

/// Converts a request's number to `u64`, rejecting negative values.
pub(crate) fn require_non_negative(
    field: &str,
    number: impl Into<i64>,
    hint: impl Display,
) -> Result<u64, Failure> {
    let number = number.into();
    let negative = |_| Failure::Invalid(format!("{field} is {number}; hint: {hint}"));
    u64::try_from(number).map_err(negative)
}

/// Like [`require_non_negative`], for a number where 0 selects a default.
pub(crate) fn positive_or_default(
    field: &str,
    number: impl Into<i64>,
    default: u64,
) -> Result<u64, Failure> {
    let hint = format_args!("use a positive number, or 0 for {default}");
    require_non_negative(field, number, hint)
        .map(|number| if number == 0 { default } else { number })
}

/// Validates a request's expected version. 0 matches any version.
pub(crate) fn expected_version(version: i32) -> Result<u64, Failure> {
    let hint = "versions begin at 1; 0 accepts any version";
    require_non_negative("expected_version", version, hint)
}

/// Converts a client's or a tool's commit request to a command.
pub(crate) fn commit(request: CommitRequest) -> Result<Commit, Failure> {
    if !request.submits.is_empty() {
        return Err(Failure::Invalid(
            "Commit does not accept jobs; hint: send the request to Jobs.CommitJobs".into(),
        ));
    }
    let seen = request.seen.into_iter().map(seen);
    let changes = request.changes.into_iter().map(change);
    Ok(Commit {
        session_id: request.session_id,
        seen: seen.collect::<Result<_, _>>()?,
        state: request.state.map(|state| SessionState {
            created_ms: state.created_ms,
            variables: state.variables,
            updates: state.updates,
        }),
        whole: request.whole,
        changes: changes.collect::<Result<_, _>>()?,
        attempt: 0,
        call: None,
    })
}

/// Like [`commit`], for a pipelined call, which may have read values from earlier calls in its pipeline. Each such
/// value becomes a precondition. Clients can't send such preconditions, because they could use them to test guesses
/// about a value.
pub(crate) fn pipelined_commit(mut request: CommitRequest) -> Result<Commit, Failure> {
    let pipelined_reads = request
        .seen
        .extract_if(.., |seen| seen.chained_value.is_some());
    let conditions = pipelined_reads.map(|seen| {
        Ok(VariableChange {
            action: ChangeAction::Expect {
                version: expected_version(seen.version)?,
                value: decode_value(seen.chained_value.as_ref(), &[])?,
            },
            name: seen.name,
            rules_position: 0,
            written_at: String::new(),
        })
    });
    let conditions: Vec<_> = conditions.collect::<Result<_, Failure>>()?;
    let mut body = commit(request)?;
    body.changes.splice(..0, conditions);
    Ok(body)
}

/// Converts one of a commit's preconditions: the version of a variable that the client has read.
fn seen(seen: Seen) -> Result<SeenVariable, Failure> {
    Ok(SeenVariable {
        version: expected_version(seen.version)?,
        name: seen.name,
        id: seen.variable_id,
    })
}

fn change(change: Change) -> Result<VariableChange, Rejection> {
    let (name, mut line) = (change.name, change.written_at);
    line.drain(..line.ceil_char_boundary(line.len().saturating_sub(WRITTEN_AT_BYTES_MAX)));
    line.shrink_to_fit();
    let action = match change.change {
        Some(Requested::Set(any)) => decode_value(Some(&any), &change.binary).map(set_action),
        Some(Requested::Add(any)) => decode_value(Some(&any), &[]).and_then(add_action),
        Some(Requested::List(list)) => list_change(list).map(ChangeAction::List),
        Some(Requested::TrimmedList(trimmed)) => {
            let keep_last = trimmed.keep_last;
            let list = list_change(trimmed.list.unwrap_or_default());
            list.map(|list| ChangeAction::TrimmedList { list, keep_last })
        }
        Some(Requested::Delete(true)) => Ok(ChangeAction::Delete),
        _ => Err(Rejection::invalid(format!(
            "no change is given for variable {name}; hint: set it, add to it, or delete it"
        ))),
    };
    Ok(VariableChange {
        action: action.map_err(|rejection| rejection.at_line(&line))?,
        name,
        rules_position: 0,
        written_at: line,
    })
}

fn set_action(value: Value) -> ChangeAction {
    ChangeAction::Set {
        value: Ok(value),
        type_name: String::new(),
    }
}

fn add_action(amount: Value) -> Result<ChangeAction, Rejection> {
    match amount {
        Value::Integer(_) | Value::Float(_) => Ok(ChangeAction::Add {
            amount: Ok(amount),
            bounds: Bounds::default(),
        }),
        other => Err(Rejection::invalid(format!(
            "a value of type {} cannot be added; hint: add a number",
            other.type_name()
        ))),
    }
}

fn list_change(change: session::ListChange) -> Result<ListChange, Rejection> {
    let items = change.items.into_iter().map(|any| {
        let value = decode_value(Some(&any), &[])?;
        let text = values::to_item_text(&value).map_err(|error| Rejection::invalid(error.0))?;
        // Copy to drop the spare capacity, which can double each item's size.
        Ok(String::from(text.as_str()))
    });
    Ok(ListChange {
        remove_last: change.remove_last,
        items: Ok(ListItems {
            json: items.collect::<Result<_, Rejection>>()?,
            sealed: Vec::new(),
        }),
        expected_length: change.expected_length,
        return_removed: change.return_removed,
        opened: None,
    })
}
