//! Decides changes of the ends of a list.

use serde::{Deserialize, Serialize};

use super::VariableChange;
use super::changes::Changes;
use crate::commands::checks::{
    Work, check_lock, check_rules, check_value_size, live_session, rules_changed,
};
use crate::commands::register_variable::{check_new, new_id};
use crate::commands::{Context, DecideError};
use crate::list::DROP_BYTES_MAX;
use crate::types::ANY;
use crate::{
    ChangedList, ListItems, ListKey, ListSpan, Payload, Reason, Rejection, Rows, RowsExt, Value,
    VariableRow, stored,
};

/// A change of the end of a list. A missing list counts as empty.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ListChange {
    /// Number of items to remove first. If there are fewer, all are removed.
    pub remove_last: u64,
    /// Items to add then, or the reason for refusing the change.
    pub items: Result<ListItems, Rejection>,
    /// Refuse the change if the list has a different length.
    pub expected_length: Option<u64>,
    /// Whether the answer contains the removed items.
    pub return_removed: bool,
    /// In a sealed session: the items of a list that is stored as one encrypted value, which the state machine cannot
    /// divide.
    pub opened: Option<OpenedList>,
}

/// The items of an encrypted list, each encrypted separately.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenedList {
    /// Position of the event that set the list.
    pub position: u64,
    /// The items.
    pub items: ListItems,
}

/// A list before its change.
enum Current {
    /// The variable does not exist.
    Missing,
    /// Its items have rows.
    Rows(ListSpan),
    /// It was set as a whole.
    Whole(ListItems),
    /// It was set as a whole, and the event must contain the items that stay, because they were encrypted again.
    Opened(ListItems),
}

impl Current {
    fn length(&self) -> u64 {
        match self {
            Self::Missing => 0,
            Self::Rows(span) => span.length(),
            Self::Whole(items) | Self::Opened(items) => items.len() as u64,
        }
    }
}

impl Changes<'_> {
    /// Change the end of a list, and then keep at most `keep_last` items. `None` if nothing changes, because there is
    /// nothing to remove and nothing to add.
    pub(super) fn change_list(
        &mut self,
        rows: &dyn Rows,
        context: Context<'_>,
        change: &VariableChange,
        list: &ListChange,
        keep_last: u64,
    ) -> Result<Option<Payload>, DecideError> {
        let variable = rows.variable_named(self.session_id, &change.name)?;
        match &variable {
            Some(variable) => check_rules(variable, change.rules_position)?,
            None if change.rules_position != 0 => return Err(rules_changed(&change.name).into()),
            None => {}
        }
        let added = list.items.as_ref().map_err(Clone::clone)?;
        if let Some(variable) = &variable {
            check_lock(context, variable)?;
        }
        self.seal.check_items(added)?;
        for bytes in added.sizes() {
            check_value_size(
                &format!("an item of {}", change.name),
                bytes,
                context.limits,
            )?;
        }
        let current = current(variable.as_deref(), list)?;
        let length = current.length();
        if list
            .expected_length
            .is_some_and(|expected| expected != length)
        {
            return Err(conflict(&change.name, length, list.expected_length).into());
        }
        let documents_bytes = variable.as_ref().map_or(0, |row| row.documents_bytes());
        self.work.change(added.bytes() + documents_bytes)?;
        let kept = length - length.min(list.remove_last);
        let removed = self.removed(rows, &change.name, &current, kept, list.return_removed)?;
        let longest = kept + added.len() as u64;
        let dropped = longest.saturating_sub(keep_last);
        let new_length = longest - dropped;
        if let Current::Rows(span) = &current
            && dropped > 0
        {
            let estimate = (span.end.bytes / length.max(1)).saturating_mul(dropped);
            let most = DROP_BYTES_MAX.min(context.limits.change_bytes_max);
            self.work.replace(estimate.min(most))?;
        }
        check_length(&change.name, new_length, context)?;
        let answer = ChangedList {
            length: new_length,
            removed: match list.return_removed {
                true => removed,
                false => ListItems::default(),
            },
        };
        check_value_size(
            &format!("the removed items of {}", change.name),
            answer.removed.bytes(),
            context.limits,
        )?;
        self.lists.insert(change.name.clone(), answer);
        if kept == length && added.is_empty() && dropped == 0 {
            return Ok(None);
        }
        let (mut removed, mut added) = (length - kept, added.clone());
        if let Current::Opened(mut items) = current {
            removed = length;
            let _ = items.split_off(usize::try_from(kept).unwrap_or(usize::MAX));
            items.extend(added);
            added = items;
        }
        let mut event = match &variable {
            Some(variable) => next_version(variable),
            None => self.first_version(rows, context, &change.name)?,
        };
        event.removed = removed;
        event.dropped = dropped;
        event.length = new_length;
        event.items_json = added.json;
        event.items_sealed = added.sealed;
        Ok(Some(Payload::ListChanged(event)))
    }

    /// Count the work of removing all items from index `kept` on, and return them if they are needed or were read.
    fn removed(
        &mut self,
        rows: &dyn Rows,
        name: &str,
        current: &Current,
        kept: u64,
        is_needed: bool,
    ) -> Result<ListItems, DecideError> {
        match current {
            Current::Missing => Ok(ListItems::default()),
            Current::Whole(items) | Current::Opened(items) => {
                // The items that stay get rows.
                self.work.change(items.bytes())?;
                let mut items = items.clone();
                Ok(items.split_off(usize::try_from(kept).unwrap_or(usize::MAX)))
            }
            // All rows are deleted at once.
            Current::Rows(_) if kept == 0 && !is_needed => Ok(ListItems::default()),
            Current::Rows(span) => {
                let key = ListKey {
                    session_id: self.session_id,
                    name,
                };
                read_end(rows, key, *span, kept, self.work)
            }
        }
    }

    fn first_version(
        &self,
        rows: &dyn Rows,
        context: Context<'_>,
        name: &str,
    ) -> Result<stored::ListChanged, DecideError> {
        let session = live_session(rows, context, self.session_id)?;
        check_new(name, &session, context.limits)?;
        Ok(stored::ListChanged {
            id: new_id(name, context),
            name: name.to_owned(),
            version: 1,
            r#type: ANY.to_owned(),
            ..Default::default()
        })
    }
}

fn current(variable: Option<&VariableRow>, list: &ListChange) -> Result<Current, Rejection> {
    let Some(variable) = variable else {
        return Ok(Current::Missing);
    };
    match &variable.value {
        Value::Items(end) => Ok(Current::Rows((*end).into())),
        Value::TrimmedItems(span) => Ok(Current::Rows(*span)),
        Value::List(text) => Ok(Current::Whole(ListItems::of_text(text))),
        Value::Sealed(_) => match &list.opened {
            Some(opened) if variable.chain.first() == Some(&opened.position) => {
                Ok(Current::Opened(opened.items.clone()))
            }
            // The node has read an older value.
            _ => Err(rules_changed(&variable.name)),
        },
        other => Err(Rejection::invalid(format!(
            "variable {}: its value has type {}, which is not a list; hint: set it to a list first",
            variable.name,
            other.type_name()
        ))),
    }
}

fn next_version(variable: &VariableRow) -> stored::ListChanged {
    stored::ListChanged {
        id: variable.id.clone(),
        name: variable.name.clone(),
        version: variable.version + 1,
        past: variable.past_of_next(),
        r#type: variable.type_name.clone(),
        access_json: variable.access_json.clone(),
        ..Default::default()
    }
}

/// Read the items after the first `kept` ones, one chunk after the other.
fn read_end(
    rows: &dyn Rows,
    key: ListKey<'_>,
    span: ListSpan,
    kept: u64,
    work: &mut Work,
) -> Result<ListItems, DecideError> {
    let mut removed = ListItems::default();
    let kept = span.start.item + kept;
    let mut length = span.end.length;
    let mut first = span.end.last_chunk;
    while length > kept {
        let chunk = key.read(rows, first)?;
        let mut items = chunk.items;
        work.change(items.bytes())?;
        let index = usize::try_from(kept.saturating_sub(first)).unwrap_or(usize::MAX);
        let mut items = items.split_off(index);
        items.extend(removed);
        removed = items;
        (length, first) = (first, chunk.previous);
    }
    Ok(removed)
}

fn check_length(name: &str, length: u64, context: Context<'_>) -> Result<(), Rejection> {
    let max = context.limits.list_items_max;
    if length <= max {
        return Ok(());
    }
    Err(Rejection::exhausted(format!(
        "list {name} would have {length} items, the limit list_items_max is {max}; hint: begin a new list, or raise the limit"
    ))
    .because(Reason::Full)
    .with_limit("list_items_max"))
}

fn conflict(name: &str, length: u64, expected: Option<u64>) -> Rejection {
    let expected = expected.unwrap_or_default();
    Rejection::conflict(format!(
        "list {name} has {length} items, not {expected}; hint: read it again and retry"
    ))
}
