//! Exports as a table in Apache Parquet. It is made from an export of JSON lines, and can be turned back into one.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parquet::basic::{Compression, ZstdLevel};
use parquet::column::writer::ColumnWriter;
use parquet::errors::{ParquetError, Result as TableResult};
use parquet::file::metadata::ParquetMetaData;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::file::writer::SerializedFileWriter;
use parquet::record::{Field, Row};
use parquet::schema::parser::parse_message_type;
use serde_json::value::{RawValue, to_raw_value};
use snakepit_client::StoredEvent;
use snakepit_machine::Event;
use snakepit_proto::hex;
use snakepit_report::file::AtomicFile;
use snakepit_report::format::time;
use snakepit_report::{Error, Result, failed};
use snakepit_storage::temporary::SpaceLimit;

use super::form::Form;
use super::writer::decode_whole;
use crate::payload::Change;

/// Maximum number of rows in a row group.
pub(super) const GROUP_ROWS_MAX: usize = 16_384;
/// Size of stored events after which a row group ends, in bytes.
pub(super) const GROUP_BYTES: usize = 16 << 20;

const SCHEMA: &str = "message event {
    required int64 position (integer(64, false));
    optional int64 time (timestamp(millis, true));
    required int64 time_ms (integer(64, false));
    required binary session (string);
    required int64 revision (integer(64, false));
    required binary event (string);
    required binary change (string);
    required binary principal (string);
    required boolean principal_verified;
    optional binary cause_request (string);
    optional binary cause_call (string);
    optional binary cause_tool (string);
    optional binary cause_worker (string);
    optional int64 cause_node (integer(64, false));
    required int64 raft_index (integer(64, false));
    required int64 raft_term (integer(64, false));
    required binary hash;
    required binary bytes;
    optional binary cause_code (string);
    optional binary cause_tool_version (string);
}";
/// How much of a table's temporary copy is written between two checks of the free space.
const UNCHECKED_BYTES_MAX: usize = 1 << 20;
/// Tables of the second format have only this many of the columns.
const SECOND_FORMAT_COLUMNS: usize = 18;

/// The columns of an event, in the order of the schema.
fn fields(event: &Event, stored: &StoredEvent, with_values: bool) -> [Field; 20] {
    let change = serde_json::to_string(&Change::exported(&event.payload, with_values));
    let text = |text: &str| Field::Str(text.into());
    let text_or_null = |value: &str| match value {
        "" => Field::Null,
        value => text(value),
    };
    let (principal, cause) = (&event.principal, &event.cause);
    [
        Field::ULong(event.position),
        match time(event.time_ms).as_str() {
            "" => Field::Null,
            _ => Field::TimestampMillis(event.time_ms.cast_signed()),
        },
        Field::ULong(event.time_ms),
        text(&event.session_id),
        Field::ULong(event.revision),
        text(event.payload.name()),
        text(&change.unwrap_or_default()),
        text(&principal.name),
        Field::Bool(principal.verified),
        text_or_null(&cause.request_id),
        text_or_null(&cause.call_id),
        text_or_null(&cause.tool),
        text_or_null(&cause.worker),
        match cause.node {
            0 => Field::Null,
            node => Field::ULong(node),
        },
        Field::ULong(event.raft_index),
        Field::ULong(event.raft_term),
        Field::Bytes(stored.hash.to_vec().into()),
        Field::Bytes(stored.event.to_vec().into()),
        text_or_null(&cause.code),
        text_or_null(&cause.tool_version),
    ]
}

/// Convert an export of JSON lines into a table.
pub(crate) fn pack(lines: &Path, table: &Path, with_values: bool) -> Result {
    let mut input = BufReader::new(File::open(lines).map_err(Error::file("read", lines))?);
    let cannot_write = |error| Error::file("write", table)(io::Error::other(error));
    let out = AtomicFile::create(table).map_err(Error::file("write", table))?;
    let mut writer = writer(out, SCHEMA).map_err(cannot_write)?;
    let (mut rows, mut bytes) = (Vec::new(), 0);
    loop {
        let mut line = Vec::new();
        let read = input.read_until(b'\n', &mut line);
        let is_end = read.map_err(Error::file("read", lines))? == 0;
        if !rows.is_empty() && (is_end || rows.len() == GROUP_ROWS_MAX || bytes >= GROUP_BYTES) {
            write_group(&mut writer, &rows).map_err(cannot_write)?;
            (rows, bytes) = (Vec::new(), 0);
        }
        if is_end {
            break;
        }
        let stored = Form::Jsonl.parse(&line);
        let stored = stored.ok_or_else(|| failed!("{} is damaged", lines.display()))?;
        bytes += stored.event.len();
        rows.push(fields(&decode_whole(&stored)?, &stored, with_values));
    }
    let out = writer.into_inner().map_err(cannot_write)?;
    out.finish().map_err(Error::file("write", table))
}

pub(super) fn writer(
    out: AtomicFile,
    schema: &str,
) -> TableResult<SerializedFileWriter<AtomicFile>> {
    // See `has_only_rows` for the reason why there are only rows.
    let properties = WriterProperties::builder()
        .set_created_by("snakepit".into())
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        .set_statistics_enabled(EnabledStatistics::None)
        .set_offset_index_disabled(true);
    let schema = parse_message_type(schema)?;
    SerializedFileWriter::new(out, Arc::new(schema), Arc::new(properties.build()))
}

pub(super) fn write_group(
    writer: &mut SerializedFileWriter<AtomicFile>,
    rows: &[impl AsRef<[Field]>],
) -> TableResult<()> {
    let mut group = writer.next_row_group()?;
    for index in 0.. {
        let Some(mut column) = group.next_column()? else {
            break;
        };
        let fields = rows.iter().map(|row| &row.as_ref()[index]);
        let is_there = fields.clone().map(|field| i16::from(*field != Field::Null));
        let is_there: Vec<_> = is_there.collect();
        match column.untyped() {
            ColumnWriter::BoolColumnWriter(column) => {
                let flags = fields.filter_map(|field| match field {
                    Field::Bool(flag) => Some(*flag),
                    _ => None,
                });
                column.write_batch(&flags.collect::<Vec<_>>(), Some(&is_there), None)?;
            }
            ColumnWriter::Int64ColumnWriter(column) => {
                let numbers = fields.filter_map(|field| match field {
                    Field::ULong(number) => Some(number.cast_signed()),
                    Field::TimestampMillis(ms) => Some(*ms),
                    _ => None,
                });
                column.write_batch(&numbers.collect::<Vec<_>>(), Some(&is_there), None)?;
            }
            ColumnWriter::ByteArrayColumnWriter(column) => {
                let arrays = fields.filter_map(|field| match field {
                    Field::Str(text) => Some(text.as_str().into()),
                    Field::Bytes(bytes) => Some(bytes.clone()),
                    _ => None,
                });
                column.write_batch(&arrays.collect::<Vec<_>>(), Some(&is_there), None)?;
            }
            _ => return Err(ParquetError::NYI("a type of the schema".into())),
        }
        column.close()?;
    }
    group.close()?;
    Ok(())
}

/// Convert the table of an export, in any format, into JSON lines. They show what the table shows, even if
/// that does not match the stored events: the verifier of the lines must find this.
pub(crate) fn unpack(table: &Path, lines: &Path) -> Result {
    let foreign = |error: &dyn Display| {
        failed!("{} cannot be verified: {error}", table.display()).hint(
            "run `python -m snakepit.verify` on it, which prints a DuckDB statement that converts it to JSON lines",
        )
    };
    let input = File::open(table).map_err(Error::file("read", table))?;
    let reader = SerializedFileReader::new(input).map_err(|error| foreign(&error))?;
    if !has_only_rows(reader.metadata()) {
        return Err(foreign(&"another program wrote it"));
    }
    let mut out = BufWriter::new(File::create(lines).map_err(Error::file("write", lines))?);
    let (space, mut unchecked_bytes) = (SpaceLimit::of(lines), 0);
    for row in reader.into_iter() {
        let line = row.and_then(line).map_err(|error| foreign(&error))?;
        unchecked_bytes += line.get().len();
        if unchecked_bytes > UNCHECKED_BYTES_MAX {
            space.check().map_err(Error::failed)?;
            unchecked_bytes = 0;
        }
        writeln!(out, "{line}").map_err(Error::file("write", lines))?;
    }
    out.flush().map_err(Error::file("write", lines))
}

/// Whether a table has the columns of an export, and nothing but rows. Other programs may use statistics, indexes and
/// metadata instead of the rows, and nobody verifies these.
fn has_only_rows(metadata: &ParquetMetaData) -> bool {
    let (file, groups) = (metadata.file_metadata(), metadata.row_groups());
    let has_known_columns = parse_message_type(SCHEMA).is_ok_and(|schema| {
        let (all, found) = (schema.get_fields(), file.schema().get_fields());
        found == all || found == &all[..SECOND_FORMAT_COLUMNS]
    });
    has_known_columns
        && file.key_value_metadata().is_none()
        && file.num_rows() == groups.iter().map(|group| group.num_rows()).sum::<i64>()
        && groups.iter().all(|group| {
            group.sorting_columns().is_none()
                && group.columns().iter().all(|column| {
                    column.num_values() == group.num_rows()
                        && column.file_path().is_none()
                        && column.statistics().is_none()
                        && column.column_index_offset().is_none()
                        && column.offset_index_offset().is_none()
                        && column.bloom_filter_offset().is_none()
                })
        })
}

/// A row as a JSON line.
fn line(row: Row) -> TableResult<Box<RawValue>> {
    let external = |error| ParquetError::External(Box::new(error));
    let (mut line, mut principal, mut cause) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for (name, field) in row.into_columns() {
        let value = match field {
            Field::Null if name == "time" => to_raw_value(""),
            Field::Null => continue,
            Field::Bool(flag) => to_raw_value(&flag),
            Field::ULong(number) => to_raw_value(&number),
            Field::TimestampMillis(ms) => match time(ms.cast_unsigned()).as_str() {
                "" => return Err(ParquetError::General(format!("a time is {ms}"))),
                time => to_raw_value(time),
            },
            // The JSON text stays as it is, because numbers and repeated keys would change.
            Field::Str(text) if name == "change" => RawValue::from_string(text),
            Field::Str(text) => to_raw_value(&text),
            Field::Bytes(hash) if name == "hash" => to_raw_value(&hex(hash.data())),
            Field::Bytes(bytes) => to_raw_value(&STANDARD.encode(bytes.data())),
            field => return Err(ParquetError::General(format!("{name} is {field}"))),
        };
        let value = value.map_err(external)?;
        match name.split_once('_') {
            Some(("cause", name)) => cause.insert(name.to_owned(), value),
            Some(("principal", name)) => principal.insert(name.to_owned(), value),
            None if name == "principal" => principal.insert("name".into(), value),
            _ => line.insert(name, value),
        };
    }
    for (name, object) in [("principal", principal), ("cause", cause)] {
        line.insert(name.into(), to_raw_value(&object).map_err(external)?);
    }
    to_raw_value(&line).map_err(external)
}
