//! Reads lists whose items have rows of their own.

use snakepit_machine::{ListKey, Reason, Rejection, Rows, VariableRow};
use snakepit_proto::bridge;

use super::convert;
use super::readable::{Readable, ViewContext};
use crate::failure::Failure;

/// A variable with its whole value. A list above `bytes_max` is left out, and has `unsent_items` instead.
pub(crate) fn variable(
    readable: Readable<'_>,
    rows: &(impl Rows + ?Sized),
    row: &VariableRow,
    bytes_max: u64,
) -> Result<bridge::Variable, Failure> {
    let bytes_max = bytes_max.min(readable.view().value_bytes_max);
    let span = row.value.list_span();
    if let Some(span) = span.filter(|span| !span.is_larger_than(bytes_max)) {
        let key = ListKey {
            session_id: readable.session_id(),
            name: &row.name,
        };
        let items = key.items(rows, span, 0, u64::MAX, bytes_max.saturating_add(1))?;
        if items.bytes() <= bytes_max {
            return convert::variable(readable, row, &readable.list(items)?);
        }
    }
    convert::variable(readable, row, &row.value)
}

/// Refuses a list that was left out, for a reader that cannot ask for its parts.
pub(crate) fn check_sent(variable: &bridge::Variable, view: &ViewContext) -> Result<(), Failure> {
    let hint = "read it in parts with ReadList";
    match variable.unsent_items {
        0 => Ok(()),
        length => Err(too_long(&variable.name, length, view.value_bytes_max, hint)),
    }
}

/// The refusal to treat a long list as one value.
pub(crate) fn too_long(name: &str, length: u64, value_bytes_max: u64, hint: &str) -> Failure {
    Failure::Rejected(Rejection::exhausted(format!(
        "list {name} has {length} items, which are more than one value may have, the limit value_bytes_max is {value_bytes_max}; hint: {hint}"
    ))
    .because(Reason::TooLarge)
    .with_limit("value_bytes_max"))
}
