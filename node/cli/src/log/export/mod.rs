//! `snakepit log export`: write events as JSON lines. docs/evidence-format.md describes the format.

mod form;
mod format;
mod parquet;
mod raw;
mod writer;

use std::path::{Path, PathBuf};

use futures_util::StreamExt as _;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value as Json, json};
use snakepit_client::{EventQuery, GetCheckpointResponse};
use snakepit_evidence::checkpoint::origin;
use snakepit_storage::{Identity, file_digest};
use tempfile::TempDir;

use self::form::{Form, Line};
use self::writer::{ExportWriter, decode_whole};
use super::printing;
use super::source::{Selection, Source};
use crate::output::hex;
use crate::{CliError, Context, Result, failed, files};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Write the events to FILE, and a manifest for `python -m snakepit.verify` to FILE.manifest.json. An interrupted
    /// export continues where it stopped
    #[arg(long, value_name = "FILE", conflicts_with = "raw")]
    out: Option<PathBuf>,
    /// Form of the events
    #[arg(long, hide = true, default_value = "jsonl")]
    form: Form,
    /// Write the stored events to FILE, as delimited protobuf messages `snakepit.cluster.v1.StoredEvent`
    #[arg(long, hide = true, value_name = "FILE")]
    raw: Option<PathBuf>,
}

pub(super) async fn run(context: &Context, args: Args) -> Result {
    let source = Source::open(context, args.selection.dir.as_deref())?;
    let query = args.selection.query()?;
    if let Some(path) = &args.raw {
        return raw::run(source.events(query)?, path).await;
    }
    let form = args.form;
    if let Some(path) = args.out.filter(|path| !files::is_standard(path)) {
        return write_file(context, &source, query, form, &path).await;
    }
    let origin = match form {
        Form::Jsonl => String::new(),
        Form::Cloudevents => tree_head(&source, 0).await?.origin,
        Form::Parquet => {
            return Err(CliError::usage("Parquet needs a file").hint("name it with --out FILE"));
        }
    };
    printing::json_lines(source.events(query)?, move |stored, lines| {
        lines.push(&Line {
            form,
            origin: &origin,
            event: &decode_whole(stored)?,
            stored,
        })
    })
    .await
}

/// Write events to a file, and a manifest that describes the file.
async fn write_file(
    context: &Context,
    source: &Source,
    query: EventQuery,
    form: Form,
    path: &Path,
) -> Result {
    if !query.session.is_empty() || query.filter != Default::default() {
        return Err(CliError::usage(
            "an export to a file contains all events of a range; hint: omit the filters, or omit --out",
        ));
    }
    let first = query.from;
    let newest = tree_head(source, 0).await?;
    let mut end = newest.size;
    if query.to > 0 {
        end = end.min(query.to);
    }
    if query.limit > 0 {
        end = end.min(first.saturating_add(query.limit - 1));
    }
    if first > end {
        return Err(CliError::usage(format!(
            "the range begins at {first} and ends at {end}; hint: use positions that exist in the log"
        )));
    }
    let before = match first {
        1 => GetCheckpointResponse {
            chain_hash: vec![0; 32].into(),
            ..Default::default()
        },
        _ => tree_head(source, first - 1).await?,
    };
    // A table is written as a whole, when all events are there.
    let lines = match form {
        Form::Parquet => {
            let spool = with_suffix(path, ".spool");
            let is_export = spool.exists() || with_suffix(path, ".manifest.json").exists();
            if path.exists() && !is_export {
                let message = format!("{} is not an export", path.display());
                return Err(
                    CliError::usage(message).hint("use a different file, or remove this one")
                );
            }
            spool
        }
        Form::Jsonl | Form::Cloudevents => path.to_owned(),
    };
    let mut writer = ExportWriter::open(&lines, form, &newest.origin, first, &before)?;
    let last = writer.last();
    if last > end {
        return Err(CliError::usage(format!(
            "{} has events up to {last}, but the range ends at {end}; hint: use a different file",
            lines.display()
        )));
    }
    let bar = progress_bar(context, end + 1 - first);
    bar.set_position(last + 1 - first);
    if last < end {
        let mut events = source.events(EventQuery {
            from: last + 1,
            to: end,
            ..Default::default()
        })?;
        while let Some(stored) = events.next().await {
            writer.append(&stored?)?;
            bar.inc(1);
        }
    }
    let head = tree_head(source, end).await?;
    let format = writer.format();
    let (mut bytes, mut sha256) = writer.finish(&head)?;
    if form == Form::Parquet {
        parquet::pack(&lines, path)?;
        (bytes, sha256) = file_digest(path).map_err(CliError::file("read", path))?;
        std::fs::remove_file(&lines).map_err(CliError::file("delete", &lines))?;
    }
    bar.finish_and_clear();
    let (count, is_signed) = (end + 1 - first, !head.note.is_empty());
    let mut manifest = json!({
        "format": format.name(),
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
    if is_signed {
        manifest["checkpoint"] = json!(head.note);
    }
    let manifest_path = write_manifest(&manifest, path)?;
    let (root, file) = (hex(&head.root), path.display());
    let sentence = format!("{count} events, {first} to {end}, were written to {file}; root {root}");
    let json = json!({
        "file": path,
        "manifest": manifest_path,
        "first": first,
        "last": end,
        "count": count,
        "root": root,
        "signed": is_signed,
    });
    context.done(&sentence, &json)
}

/// Name of the lines of a table in their temporary folder.
pub(super) const UNPACKED: &str = "events.jsonl";

/// If an export is a table, convert it to lines with a manifest, in a temporary folder. `None` if it is not a table.
///
/// # Errors
///
/// If the table does not match its manifest, or cannot be converted.
pub(super) fn unpacked(export: &Path) -> Result<Option<TempDir>> {
    let path = with_suffix(export, ".manifest.json");
    let manifest = std::fs::read(&path).unwrap_or_default();
    let fields: Json = serde_json::from_slice(&manifest).unwrap_or_default();
    if fields["form"] != Form::Parquet.name() {
        return Ok(None);
    }
    let (bytes, sha256) = file_digest(export).map_err(CliError::file("read", export))?;
    if fields["bytes"] != bytes || fields["sha256"] != hex(&sha256) {
        return Err(failed!("{} was changed or is damaged", export.display()));
    }
    let folder = tempfile::tempdir().map_err(CliError::failed)?;
    let lines = folder.path().join(UNPACKED);
    parquet::unpack(export, &lines)?;
    files::write(&with_suffix(&lines, ".manifest.json"), &manifest)?;
    Ok(Some(folder))
}

/// Write the manifest of a file atomically, and return its path.
fn write_manifest(manifest: &Json, file: &Path) -> Result<PathBuf> {
    let path = with_suffix(file, ".manifest.json");
    files::write(&path, format!("{manifest:#}\n").as_bytes())?;
    Ok(path)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    PathBuf::from(path)
}

fn progress_bar(context: &Context, events: u64) -> ProgressBar {
    let bar = ProgressBar::new(events);
    if context.is_json() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    if let Ok(style) = ProgressStyle::with_template("{bar:40} {pos}/{len} events {per_sec} {eta}") {
        bar.set_style(style);
    }
    bar
}

/// The head of the log's Merkle tree of the first `size` events; 0 for all events.
async fn tree_head(source: &Source, size: u64) -> Result<GetCheckpointResponse> {
    let (cluster_id, head) = match source {
        Source::Cluster(client) => return Ok(client.checkpoint(size).await?),
        Source::Node(state, dir) => {
            let identity = Identity::read(dir).map_err(CliError::failed)?;
            let identity = identity
                .ok_or_else(|| failed!("{} does not belong to a cluster", dir.display()))?;
            (identity.cluster_id, state.log_head(size))
        }
        Source::Backup(backup) => (backup.manifest().cluster_id.clone(), backup.log_head(size)),
    };
    let head = head.map_err(CliError::failed)?;
    Ok(GetCheckpointResponse {
        origin: origin(&cluster_id),
        size: head.size,
        root: head.root.to_vec().into(),
        peaks: head.peaks.iter().map(|hash| hash.to_vec().into()).collect(),
        chain_hash: head.chain_hash.to_vec().into(),
        ..Default::default()
    })
}
