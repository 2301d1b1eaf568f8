//! Limits the size of rows. The limits of their parts can allow more together than a row may have, and a node that
//! cannot store a row stops.

use std::collections::BTreeMap;

use super::Context;
use crate::{Reason, Rejection, SessionRow, VariableRow};

/// Maximum size of the large parts of a row, in bytes. The storage codec allows 64 MiB for the whole row.
const ROW_BYTES_MAX: u64 = (64 << 20) - (64 << 10);

/// Check the size that the row of `name` will have.
pub(super) fn check(
    context: Context<'_>,
    name: &str,
    bytes: impl FnOnce() -> u64,
) -> Result<(), Rejection> {
    if !context.version.limits_row_sizes() {
        return Ok(());
    }
    let bytes = bytes();
    if bytes <= ROW_BYTES_MAX {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "{name} would have {bytes} bytes with its metadata, constraints, access rules, dependencies and locks, the limit is {ROW_BYTES_MAX}; hint: shorten them"
    ))
    .because(Reason::TooLarge))
}

/// Size of the large parts of a session's row.
pub(super) fn of_session(row: &SessionRow) -> u64 {
    row.texts().map(|text| of_text(text)).sum()
}

/// Size of the large parts of a variable's row.
pub(super) fn of_variable(row: &VariableRow) -> u64 {
    row.value.size_bytes() + row.texts().map(|text| of_text(text)).sum::<u64>()
}

/// Size of what stays in a variable's row if the variable is registered again.
pub(super) fn of_links(row: &VariableRow) -> u64 {
    row.kept_texts().map(|text| of_text(text)).sum()
}

/// Size of the large parts of a variable's row after its value was replaced and metadata was added.
pub(super) fn after_set(
    row: &VariableRow,
    value_bytes: u64,
    added: &BTreeMap<String, String>,
) -> u64 {
    let replaced = added
        .keys()
        .filter_map(|key| Some(of_text(key) + of_text(row.metadata.get(key)?)));
    let replaced = row.value.size_bytes() + replaced.sum::<u64>();
    of_variable(row) - replaced + value_bytes + of_map(added)
}

pub(super) fn of_map(map: &BTreeMap<String, String>) -> u64 {
    let texts = map.iter().map(|(key, value)| of_text(key) + of_text(value));
    texts.sum()
}

/// Size of a text with its length, which has one byte for short texts, and nine at most.
pub(super) fn of_text(text: &str) -> u64 {
    let length_bytes = if text.len() <= 250 { 1 } else { 9 };
    text.len() as u64 + length_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Lock, Value};

    /// All nodes must compute the same sizes, so they never change.
    #[test]
    fn sizes_stay_the_same() {
        let map = |key: &str, bytes: usize| BTreeMap::from([(key.to_owned(), "x".repeat(bytes))]);
        let row = VariableRow {
            id: "var_v_1".into(),
            name: "v".into(),
            type_name: "string".into(),
            value: Value::String("value".into()),
            constraints_json: "c".repeat(10),
            metadata: map("key", 300),
            version: 1,
            created_ms: 1,
            updated_ms: 1,
            by_tool: false,
            chain: vec![1],
            access_json: "a".repeat(20),
            rules_position: 1,
            depends_on: map("on", 4),
            dependents: map("of", 5),
            lock: Some(Lock {
                optimization_id: "opt_v_1".into(),
                optimizer_id: "o".into(),
                principal: "ada".into(),
                config: map("config", 251),
                started_ms: 1,
                renewed_ms: 1,
                lease_ms: 1,
            }),
        };
        let value_bytes = row.value.size_bytes();
        assert_eq!(row.documents_bytes(), 10 + 20 + 303 + 6 + 7 + 257);
        assert_eq!(of_links(&row), (6 + 2) + (7 + 2) + (257 + 1 + 9));
        let metadata_bytes = 303 + 1 + 9;
        let texts_bytes = 11 + 21 + metadata_bytes + of_links(&row);
        assert_eq!(of_variable(&row), value_bytes + texts_bytes);
        let after = after_set(&row, 1_000, &map("key", 1));
        assert_eq!(after, 1_000 + texts_bytes - metadata_bytes + (4 + 2));
    }
}
