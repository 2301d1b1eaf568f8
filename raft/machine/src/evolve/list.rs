use std::sync::Arc;

use super::Fold;
use super::variable::{find_or_create, set_version};
use crate::{ListEnd, ListItems, ListKey, ListSpan, RowsError, Value, stored};

/// Remove items from the end of a list, add others, and drop the oldest ones.
pub(super) fn changed(fold: &mut Fold<'_>, body: &stored::ListChanged) -> Result<(), RowsError> {
    fold.session()?.updates += 1;
    let mut variable = find_or_create(fold, &body.id, &body.name, &body.r#type)?;
    let row = Arc::make_mut(&mut variable);
    row.value = match fold.rows.keeps_items() {
        true => change_items(fold, &row.value, body)?.into(),
        false => Value::Items(ListEnd {
            length: body.length,
            ..ListEnd::default()
        }),
    };
    set_version(fold, row, body.version)?;
    fold.put_variable(variable);
    fold.record_use()
}

fn change_items(
    fold: &mut Fold<'_>,
    current: &Value,
    body: &stored::ListChanged,
) -> Result<ListSpan, RowsError> {
    let added = ListItems {
        json: body.items_json.clone(),
        sealed: body.items_sealed.clone(),
    };
    let longest = body.length.saturating_add(body.dropped);
    let kept = longest.checked_sub(added.len() as u64);
    let kept = kept.ok_or_else(|| fold.invalid_event("it adds more items than the list has"))?;
    let key = ListKey {
        session_id: &fold.event.session_id,
        name: &body.name,
    };
    let mut span = current.list_span().unwrap_or_default();
    match current {
        Value::Items(_) | Value::TrimmedItems(_) if kept <= span.length() => {
            key.truncate(fold.rows, &mut span, kept)?;
        }
        // The list was set as a whole. From now on, its items have rows.
        Value::List(text) if kept > 0 => {
            let mut items = ListItems::of_text(text);
            let _ = items.split_off(usize::try_from(kept).unwrap_or(usize::MAX));
            key.append(fold.rows, &mut span.end, items);
        }
        _ => {}
    }
    if span.length() != kept {
        return Err(fold.invalid_event("its list is shorter"));
    }
    key.append(fold.rows, &mut span.end, added);
    key.drop_first(fold.rows, &mut span, body.dropped)?;
    Ok(span)
}
