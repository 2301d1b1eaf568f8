//! Reads lists whose items have rows of their own, and encrypts and decrypts single items.

use snakepit_machine::{ListItems, ListKey, Rejection, Rows, Sealed, VariableRow};
use snakepit_proto::bridge;

use super::convert;
use super::readable::Readable;
use crate::failure::{Failure, invalid_data};
use crate::subject_keys::{Decryptor, Key, item_aad};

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

/// The hint for readers.
pub(crate) const READ_IN_PARTS: &str = "read it in parts with ReadList";

/// The refusal to treat a long list as one value.
pub(crate) fn too_long(name: &str, length: u64, value_bytes_max: u64, hint: &str) -> Failure {
    Failure::Rejected(Rejection::exhausted(format!(
        "list {name} has {length} items, which are more than one value may have, the limit value_bytes_max is {value_bytes_max}; hint: {hint}"
    )))
}

/// The JSON text of a list with these items.
pub(crate) fn join(items: &[String]) -> String {
    format!("[{}]", items.join(","))
}

/// The JSON texts of items, decrypted if necessary.
pub(crate) fn open(
    decryptor: &Decryptor,
    session_id: &str,
    name: &str,
    items: ListItems,
) -> Result<Vec<String>, Failure> {
    let aad = item_aad(session_id, name);
    let mut texts = items.json;
    for item in items.sealed {
        let plain = decryptor.open_sealed(&aad, &item)?;
        texts.push(String::from_utf8(plain).map_err(invalid_data)?);
    }
    Ok(texts)
}

/// Encrypt items.
pub(crate) fn seal(key: &Key, session_id: &str, name: &str, items: ListItems) -> ListItems {
    let aad = item_aad(session_id, name);
    let sealed = items.json.iter().map(|text| Sealed {
        key_id: key.id().to_string(),
        data: key.seal(&aad, text.as_bytes()),
    });
    ListItems {
        sealed: sealed.collect(),
        json: Vec::new(),
    }
}
