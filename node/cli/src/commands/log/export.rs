//! `snakepit log export`: writes events as JSON lines, or to a file with a manifest, which may be a Parquet table.

use std::path::{Path, PathBuf};

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use snakepit_client::EventQuery;
use snakepit_evidence::export::{Form, Line, decode_whole, write_file, write_raw};
use snakepit_evidence::source::LogSource;

use super::events::EventOptions;
use super::printing;
use crate::input::files;
use crate::{Context, Error, Result, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selection: EventOptions,
    /// Write the events to FILE, and a manifest for `python -m snakepit.verify` to FILE.manifest.json. An interrupted
    /// export resumes where it stopped
    #[arg(long, value_name = "FILE", conflicts_with = "raw")]
    out: Option<PathBuf>,
    /// Export format. Parquet needs --out
    #[arg(long, default_value = "jsonl", value_parser = PossibleValuesParser::new(Form::ALL.map(Form::name)).map(|name| Form::from_name(&name).unwrap_or_default()))]
    form: Form,
    /// Write the stored events to FILE, as delimited protobuf messages `snakepit.cluster.v1.StoredEvent`
    #[arg(long, hide = true, value_name = "FILE")]
    raw: Option<PathBuf>,
}

pub(super) async fn run(context: &Context, args: Args) -> Result {
    let source = context.events_in(args.selection.dir.as_deref())?;
    let query = args.selection.query()?;
    if let Some(path) = &args.raw {
        let count = write_raw(source.events(query)?, path).await?;
        note!("{count} events were written to {}", path.display());
        return Ok(());
    }
    let form = args.form;
    if let Some(path) = args.out.filter(|path| !files::is_standard(path)) {
        return to_file(context, &source, query, form, &path).await;
    }
    let origin = match form {
        Form::Jsonl => String::new(),
        Form::Cloudevents => source.tree_head(0).await?.origin,
        Form::Parquet => {
            return Err(Error::usage("a Parquet export needs an output file")
                .hint("pass one with --out FILE"));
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

async fn to_file(
    context: &Context,
    source: &LogSource,
    query: EventQuery,
    form: Form,
    path: &Path,
) -> Result {
    let bar = match ProgressStyle::with_template("{bar:40} {pos}/{len} events {per_sec} {eta}") {
        Ok(style) if !context.is_json() => ProgressBar::new(0).with_style(style),
        _ => ProgressBar::hidden(),
    };
    let progress = |done, all| {
        bar.set_length(all);
        bar.set_position(done);
    };
    let (manifest_path, manifest) = write_file(source, query, form, path, progress).await?;
    bar.finish_and_clear();
    let [first, last, count] = ["first", "last", "count"].map(|name| &manifest[name]);
    let (root, file) = (
        manifest["root"].as_str().unwrap_or_default(),
        path.display(),
    );
    let sentence =
        format!("{count} events, {first} to {last}, were written to {file}; root {root}");
    let json = json!({
        "file": path,
        "manifest": manifest_path,
        "first": first,
        "last": last,
        "count": count,
        "root": root,
        "signed": manifest.get("checkpoint").is_some(),
    });
    context.done(&sentence, &json)
}
