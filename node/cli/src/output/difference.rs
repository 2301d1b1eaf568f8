//! What is different between two versions of a value. Long lists and texts mostly have the same beginning, so their
//! beginnings do not show it.

use std::collections::BTreeSet;

use serde_json::Value as Json;
use snakepit_report::format::{first_chars, fits, last_chars};

use super::{Cell, Tone};

/// Number of equal characters to show before and after a change in a text.
const CONTEXT_CHARS: usize = 8;
/// Shorter values are shown completely.
const SHORT_CHARS: usize = 40;

/// The parts of both values that differ. A part is empty if the other value only has something more.
pub(crate) fn parts(before: &Json, after: &Json) -> [String; 2] {
    match (before, after) {
        (Json::Array(before), Json::Array(after)) => items(before, after),
        (Json::Object(before), Json::Object(after)) => {
            let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
            let mut changes = [Vec::new(), Vec::new()];
            for key in keys {
                let both = [before.get(key), after.get(key)];
                if both[0] == both[1] {
                    continue;
                }
                let parts = match both {
                    [Some(before), Some(after)] => parts(before, after),
                    both => both.map(|value| value.map_or(String::new(), Json::to_string)),
                };
                for (changes, part) in changes.iter_mut().zip(parts) {
                    if !part.is_empty() {
                        changes.push(format!("{key}: {part}"));
                    }
                }
            }
            changes.map(|changes| changes.join(", "))
        }
        (Json::String(before), Json::String(after)) => {
            [excerpt(before, after), excerpt(after, before)]
        }
        _ => [before.to_string(), after.to_string()],
    }
}

/// What is new in a long value, or what was removed if nothing is new. `None` if the values are short or equal, so that the
/// whole value says more.
pub(crate) fn summary(before: &Json, after: &Json) -> Option<String> {
    if before == after || (is_short(before) && is_short(after)) {
        return None;
    }
    // The excerpt of a text is never empty, so that of the old text is not needed.
    if let (Json::String(before), Json::String(after)) = (before, after) {
        return Some(excerpt(after, before));
    }
    let [removed, added] = parts(before, after);
    Some(if added.is_empty() { removed } else { added })
}

/// A cell for tables that show several versions of a value.
pub(crate) fn cell(before: &Json, after: &Json) -> Cell {
    match summary(before, after) {
        Some(text) => Cell::toned(text, Tone::Value).with_json(after.clone()),
        None => Cell::value(after),
    }
}

pub(crate) fn is_short(value: &Json) -> bool {
    // The first check saves the conversion of a long text to JSON.
    value.as_str().is_none_or(|text| fits(text, SHORT_CHARS))
        && fits(&value.to_string(), SHORT_CHARS)
}

/// The items between the equal ones at the beginning and at the end.
fn items(before: &[Json], after: &[Json]) -> [String; 2] {
    let (head, tail) = equal_ends(before, after);
    let changed = [
        &before[head..before.len() - tail],
        &after[head..after.len() - tail],
    ];
    if let [[before], [after]] = changed {
        return parts(before, after).map(|part| match part.as_str() {
            "" => part,
            _ => format!("[{head}] {part}"),
        });
    }
    let list = |sign: char, items: &[Json]| {
        let items: Vec<_> = items.iter().map(|item| format!("{sign} {item}")).collect();
        items.join(", ")
    };
    [list('-', changed[0]), list('+', changed[1])]
}

/// The part of `text` that differs from `other`, with a little context.
fn excerpt(text: &str, other: &str) -> String {
    let head = equal_bytes(text.chars(), other.chars());
    let tail = equal_bytes(text[head..].chars().rev(), other[head..].chars().rev());
    let (start, end) = (head, text.len() - tail);
    let start = start - last_chars(&text[..start], CONTEXT_CHARS).len();
    let end = end + first_chars(&text[end..], CONTEXT_CHARS).len();
    let [before, after] = [start > 0, end < text.len()].map(|is_cut| if is_cut { "…" } else { "" });
    let quoted = serde_json::to_string(&text[start..end]).unwrap_or_default();
    [before, &quoted, after].concat()
}

/// The size of the equal characters with which two texts begin.
fn equal_bytes(one: impl Iterator<Item = char>, other: impl Iterator<Item = char>) -> usize {
    let equal = one.zip(other).take_while(|(one, other)| one == other);
    equal.map(|(char, _)| char.len_utf8()).sum()
}

/// The numbers of equal items at the beginning and at the end. They do not overlap.
fn equal_ends(before: &[Json], after: &[Json]) -> (usize, usize) {
    let pairs = before.iter().zip(after);
    let head = pairs.take_while(|(before, after)| before == after).count();
    let rest = before[head..].iter().rev().zip(after[head..].iter().rev());
    let tail = rest.take_while(|(before, after)| before == after).count();
    (head, tail)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parts_show_only_what_differs() {
        let message = |text: &str| json!({"role": "user", "text": text});
        let chat = json!([message("m0"), message("m1")]);
        let longer = json!([message("m0"), message("m1"), message("m2")]);
        let added = r#"+ {"role":"user","text":"m2"}"#;
        assert_eq!(parts(&chat, &longer), ["", added]);
        assert_eq!(parts(&longer, &chat)[1], "");
        let edited = json!([message("m0"), message("x")]);
        let expected = [r#"[1] text: "m1""#, r#"[1] text: "x""#];
        assert_eq!(parts(&chat, &edited), expected);
        assert_eq!(
            parts(&json!({"a": 1}), &json!({"a": 1, "b": [2]})),
            ["", "b: [2]"]
        );
        let text = |word: &str| json!(format!("{}{word}{}", "a".repeat(50), "b".repeat(50)));
        assert_eq!(
            parts(&text("old"), &text("new")),
            [r#"…"aaaaaaaaoldbbbbbbbb"…"#, r#"…"aaaaaaaanewbbbbbbbb"…"#]
        );
        assert_eq!(parts(&json!(1), &json!([1])), ["1", "[1]"]);
        assert_eq!(parts(&json!([1, 1]), &json!([1, 1, 1])), ["", "+ 1"]);
    }

    #[test]
    fn texts_are_compared_by_characters() {
        // The encodings of both letters begin with the same byte.
        let text = |word: &str| json!(format!("{}{word}{}", "€".repeat(9), "🐍".repeat(8)));
        let shown = |word: &str| format!("…\"{}{word}{}\"", "€".repeat(8), "🐍".repeat(8));
        assert_eq!(parts(&text("é"), &text("è")), [shown("é"), shown("è")]);
        assert_eq!(parts(&json!("éé"), &json!("ééé")), ["\"éé\"", "\"ééé\""]);
        assert_eq!(parts(&json!(""), &json!("\n")), ["\"\"", "\"\\n\""]);
    }

    #[test]
    fn cells_show_short_values_completely() {
        let text = |before: Json, after: Json| cell(&before, &after).text;
        assert_eq!(text(json!([1]), json!([1, 2])), "[1,2]");
        let long: Vec<_> = (0..100).collect();
        let longer: Vec<_> = (0..101).collect();
        assert_eq!(text(json!(long), json!(longer)), "+ 100");
        assert_eq!(text(json!(longer), json!(long)), "- 100");
    }
}
