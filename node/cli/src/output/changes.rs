//! The table of differences between two states.

use serde_json::Value as Json;
use snakepit_evidence::state::{Change, Key};

use super::difference::is_short;
use super::{Cell, Column, Tone, difference};

pub(crate) const CHANGES: &[Column<Change>] = &[
    ("session", "session", |c| Cell::text(&c.key.0)),
    ("variable", "variable", |c| variable_name(&c.key)),
    ("change", "change", |c| match (&c.before, &c.after) {
        (None, _) => Cell::toned("added", Tone::Good),
        (_, None) => Cell::toned("removed", Tone::Bad),
        _ => Cell::text("changed"),
    }),
    ("from", "from", |c| content(c, 0)),
    ("to", "to", |c| content(c, 1)),
];

pub(crate) fn variable_name(key: &Key) -> Cell {
    key.1.as_ref().map_or_else(Cell::none, Cell::text)
}

/// The item before (0) or after (1) a change. Of two long values, the texts are only the parts that differ.
fn content(change: &Change, side: usize) -> Cell {
    let items = [&change.before, &change.after];
    let Some(item) = items[side] else {
        return Cell::none();
    };
    let values = items.map(|item| item.as_ref().and_then(|item| item.get("value")));
    let text = match values {
        [Some(before), Some(after)]
            if before != after && !(is_short(before) && is_short(after)) =>
        {
            difference::parts(before, after)[side].clone()
        }
        values => values[side].map_or(String::new(), Json::to_string),
    };
    let cell = match values[side] {
        Some(_) => Cell::toned(format!("{text} (v{})", item["version"]).trim(), Tone::Value),
        None => Cell::none(),
    };
    cell.with_json(item.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    use crate::output::object;

    #[test]
    fn changes_are_additions_removals_or_new_values() {
        let (old, new) = (
            json!({ "value": 1, "version": 1 }),
            json!({ "value": 7, "version": 2 }),
        );
        for (name, kind, before, after) in [
            (Some("x"), "added", None, Some(new.clone())),
            (Some("x"), "changed", Some(old.clone()), Some(new)),
            (Some("x"), "removed", Some(old), None),
            (None, "added", None, Some(json!({}))),
            (None, "removed", Some(json!({})), None),
        ] {
            let expected = json!({ "session": "a", "variable": name, "change": kind, "from": before, "to": after });
            let key = ("a".to_owned(), name.map(str::to_owned));
            assert_eq!(object(CHANGES, &Change { key, before, after }), expected);
        }
    }
}
