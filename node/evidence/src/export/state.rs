//! The state of sessions as a table in Apache Parquet.

use std::io;
use std::path::Path;

use parquet::record::Field;
use serde_json::Value as Json;
use snakepit_report::file::AtomicFile;
use snakepit_report::{Error, Result};

use super::parquet::{GROUP_BYTES, GROUP_ROWS_MAX, write_group, writer};
use crate::state::Key;

const SCHEMA: &str = "message state {
    required binary session (string);
    optional binary variable (string);
    optional binary type (string);
    optional int64 version (integer(64, false));
    optional int64 item (integer(64, false));
    optional binary value (string);
}";

/// Write a row for each of these entries of a [`State`](crate::state::State), and one for each item of a list. Returns the
/// number of rows.
pub fn write_state(entries: impl Iterator<Item = Result<(Key, Json)>>, path: &Path) -> Result<u64> {
    let write = || -> io::Result<u64> {
        let mut writer = writer(AtomicFile::create(path)?, SCHEMA)?;
        let (mut group, mut bytes, mut count) = (Vec::new(), 0, 0);
        for entry in entries {
            for row in rows(&entry.map_err(|error| io::Error::other(error.message))?) {
                if let [.., Field::Str(value)] = &row {
                    bytes += value.len();
                }
                group.push(row);
                count += 1;
                if group.len() == GROUP_ROWS_MAX || bytes >= GROUP_BYTES {
                    write_group(&mut writer, &group)?;
                    (group, bytes) = (Vec::new(), 0);
                }
            }
        }
        if !group.is_empty() {
            write_group(&mut writer, &group)?;
        }
        writer.into_inner()?.finish()?;
        Ok(count)
    };
    write().map_err(Error::file("write", path))
}

/// The row of a variable, and those of its items. The row of a list has no value, so that no text is there twice. The
/// type `list` is the exception, because existing queries read its value there.
fn rows(((session, name), variable): &(Key, Json)) -> impl Iterator<Item = [Field; 6]> {
    let text = |text: Option<&str>| text.map_or(Field::Null, |text| Field::Str(text.to_owned()));
    let number = |number: Option<u64>| number.map_or(Field::Null, Field::ULong);
    let row = move |item: Option<u64>, value: Option<&Json>| {
        [
            text(Some(session)),
            text(name.as_deref()),
            text(variable["type"].as_str()),
            number(variable["version"].as_u64()),
            number(item),
            value.map_or(Field::Null, |value| Field::Str(value.to_string())),
        ]
    };
    // An embedding is an array too, but its numbers mean nothing on their own.
    let items = variable["value"]
        .as_array()
        .filter(|_| variable["type"] == "any" || variable["type"] == "list");
    let has_value = items.is_none() || variable["type"] == "list";
    let own = row(None, variable.get("value").filter(|_| has_value));
    let items = items.into_iter().flatten().zip(0..);
    std::iter::once(own).chain(items.map(move |(item, index)| row(Some(index), Some(item))))
}
