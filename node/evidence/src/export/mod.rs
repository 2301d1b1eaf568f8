//! Exports of events, and their manifests. proto/evidence-format.md describes the format.

mod form;
mod format;
mod parquet;
mod state;
mod writer;

use std::path::{Path, PathBuf};

use futures_util::StreamExt as _;
use serde_json::{Value as Json, json};
use snakepit_client::{EventFilter, EventQuery, GetCheckpointResponse};
use snakepit_proto::hex;
use snakepit_report::{Error, Kind, Result, failed, file};
use snakepit_storage::file_digest;
use tempfile::TempDir;

pub use self::form::{Form, Line};
pub(crate) use self::format::unknown_field;
pub use self::state::write_state;
use self::writer::ExportWriter;
pub use self::writer::decode_whole;
use crate::source::LogSource;

/// Write events to a file, and a manifest that describes the file. `progress` gets the number of events that the file
/// has, and that it will have. Returns the path and the content of the manifest.
pub async fn write_file(
    source: &LogSource,
    query: EventQuery,
    form: Form,
    with_values: bool,
    path: &Path,
    mut progress: impl FnMut(u64, u64),
) -> Result<(PathBuf, Json)> {
    let newest = source.tree_head(0).await?;
    let (first, end) = range(source, &query, newest.size).await?;
    let before = match first {
        1 => GetCheckpointResponse {
            chain_hash: vec![0; 32].into(),
            ..Default::default()
        },
        _ => source.tree_head(first - 1).await?,
    };
    // A table is written as a whole, when all events are there.
    let lines = match form {
        Form::Parquet => {
            let spool = path.with_added_extension("spool");
            let is_export = spool.exists() || path.with_added_extension("manifest.json").exists();
            if path.exists() && !is_export {
                let error = Error::usage(format!("{} is not an export", path.display()));
                return Err(error.hint("use a different file, or remove this one"));
            }
            spool
        }
        Form::Jsonl | Form::Cloudevents => path.to_owned(),
    };
    let mut writer = ExportWriter::open(&lines, form, with_values, &newest.origin, first, &before)?;
    let last = writer.last;
    if last >= first {
        let checked = source.check_has_event(last, &writer.chain_hash).await;
        checked.map_err(|error| match error.kind {
            Kind::Failed => error
                .context(&format!("cannot continue {}", lines.display()))
                .append_hint("export to a different file"),
            _ => error,
        })?;
    }
    if last > end {
        return Err(Error::usage(format!(
            "{} has events up to {last}, but the range ends at {end}; hint: use a different file",
            lines.display()
        )));
    }
    writer.truncate()?;
    let count = end + 1 - first;
    if last < end {
        let mut rest = EventQuery::range(last + 1, end);
        rest.previous_hash.clone_from(&writer.chain_hash);
        let mut events = source.events(rest)?;
        while let Some(stored) = events.next().await {
            writer.append(&stored?)?;
            progress(writer.last + 1 - first, count);
        }
    }
    let head = source.tree_head(end).await?;
    let (mut bytes, mut sha256) = writer.finish(&head)?;
    if form == Form::Parquet {
        parquet::pack(&lines, path, with_values)?;
        (bytes, sha256) = file_digest(path).map_err(Error::file("read", path))?;
        std::fs::remove_file(&lines).map_err(Error::file("delete", &lines))?;
    }

    let mut manifest = json!({
        "format": format::NAME,
        "form": form.name(),
        "origin": head.origin,
        "first": first,
        "last": end,
        "count": count,
        "previous_hash": hex(&before.chain_hash),
        "last_hash": hex(&head.chain_hash),
        "frontier": before.peaks.iter().map(|peak| hex(peak)).collect::<Vec<_>>(),
        "root": hex(&head.root),
        "bytes": bytes,
        "sha256": hex(&sha256),
    });
    if with_values {
        manifest["values"] = json!(true);
    }
    if !head.removals.is_empty() {
        manifest["removals"] = json!(head.removals);
    }
    if !head.note.is_empty() {
        manifest["checkpoint"] = json!(head.note);
    }
    let manifest_path = path.with_added_extension("manifest.json");
    file::write(&manifest_path, format!("{manifest:#}\n").as_bytes())?;
    Ok((manifest_path, manifest))
}

/// The first and the last position that a query selects in a log of `size` events.
async fn range(source: &LogSource, query: &EventQuery, size: u64) -> Result<(u64, u64)> {
    let EventFilter {
        since_ms, until_ms, ..
    } = query.filter;
    let times = EventFilter {
        since_ms,
        until_ms,
        ..EventFilter::default()
    };
    if !query.session.is_empty() || query.filter != times {
        return Err(Error::usage(
            "an export to a file must contain all events of a range or of a session; hint: omit the filters, or omit --out",
        ));
    }
    let first_at = async |time_ms| -> Result<u64> {
        let mut query = EventQuery::range(0, size).with_limit(1);
        query.filter.since_ms = time_ms;
        let event = source.events(query)?.next().await.transpose()?;
        Ok(event.map_or(size + 1, |event| event.position))
    };
    let (mut first, mut end) = (query.from, size);
    if since_ms > 0 {
        first = first.max(first_at(since_ms).await?);
    }
    if until_ms > 0 {
        end = first_at(until_ms).await? - 1;
    }
    if query.to > 0 {
        end = end.min(query.to);
    }
    if query.limit > 0 {
        end = end.min(first.saturating_add(query.limit - 1));
    }
    if first > end {
        return Err(Error::usage(format!(
            "the range begins at {first} and ends at {end}; hint: use positions or times at which the log has events"
        )));
    }
    Ok((first, end))
}

/// If an export is a table, convert it to lines with a manifest, in a temporary folder. Returns the folder and
/// the file with the lines; `None` if it is not a table.
///
/// # Errors
///
/// If the table does not match its manifest, or cannot be converted.
pub fn unpacked(export: &Path) -> Result<Option<(TempDir, PathBuf)>> {
    let path = export.with_added_extension("manifest.json");
    let manifest = std::fs::read(&path).unwrap_or_default();
    let fields: Json = serde_json::from_slice(&manifest).unwrap_or_default();
    if fields["form"] != Form::Parquet.name() {
        return Ok(None);
    }
    let (bytes, sha256) = file_digest(export).map_err(Error::file("read", export))?;
    if fields["bytes"] != bytes || fields["sha256"] != hex(&sha256) {
        return Err(failed!("{} was changed or is damaged", export.display()));
    }
    let folder = tempfile::tempdir().map_err(Error::failed)?;
    let lines = folder.path().join("events.jsonl");
    parquet::unpack(export, &lines)?;
    file::write(&lines.with_added_extension("manifest.json"), &manifest)?;
    Ok(Some((folder, lines)))
}
