//! `snakepit log export`: writes events as JSON lines, or to a file with a manifest, which may be a Parquet table. For one
//! session, the file is a receipt.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use snakepit_client::EventQuery;
use snakepit_evidence::export::{Form, Line, decode_whole, write_file};
use snakepit_evidence::source::LogSource;
use snakepit_evidence::{filter, receipt};
use snakepit_report::format::counted;

use super::events::{EventOptions, search};
use super::printing;
use crate::input::files;
use crate::output::warn;
use crate::shared::removed_history;
use crate::{Context, Error, Result, note};

const WHOLE_BATCHES: &str = "exports keep whole events, so some batches include calls that don't match, which \
    may name other callers and sessions; hint: `snakepit log replay -o json` prints only the matching calls";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selection: EventOptions,
    /// Write the events to FILE, and a manifest for `python -m snakepit.verify` to FILE.manifest.json. An interrupted
    /// export resumes where it stopped. With --session, write a self-contained receipt instead
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Export format. Parquet needs --out
    #[arg(long, default_value = "jsonl", value_parser = PossibleValuesParser::new(Form::ALL.map(Form::name)).map(|name| Form::from_name(&name).unwrap_or_default()))]
    form: Form,
    /// Add decoded arguments and results to a file with a manifest. Receipts and standard output always have them
    #[arg(long)]
    values: bool,
    /// Prove that the receipt's log extends this earlier checkpoint, which its reader has; may be repeated
    #[arg(long, value_name = "FILE", requires_all = ["session", "out"])]
    checkpoint: Vec<PathBuf>,
}

pub(super) async fn run(context: &Context, args: Args) -> Result {
    let source = context.events_in(args.selection.dir.as_deref()).await?;
    let query = args.selection.clone().query()?;
    write(context, &source, query.clone(), args).await?;
    removed_history::note_search(&source.removals().await, &query);
    Ok(())
}

async fn write(context: &Context, source: &LogSource, query: EventQuery, args: Args) -> Result {
    let form = args.form;
    if let Some(path) = args.out.filter(|path| !files::is_standard(path)) {
        return match query.session.is_empty() {
            true => to_file(context, source, query, form, args.values, &path).await,
            false => to_receipt(context, source, query, form, &args.checkpoint, &path).await,
        };
    }
    if !args.checkpoint.is_empty() {
        return Err(Error::usage("a receipt needs an output file").hint("pass one with --out FILE"));
    }
    let origin = match form {
        Form::Jsonl => String::new(),
        Form::Cloudevents => source.tree_head(0).await?.origin,
        Form::Parquet => {
            return Err(Error::usage("a Parquet export needs an output file")
                .hint("pass one with --out FILE"));
        }
    };
    if !query.session.is_empty() {
        note!(
            "a session's export leaves out batches of ordinary calls; `snakepit log replay` includes them"
        );
    }
    let warning = Arc::new(Once::new());
    printing::json_lines(search(source, &query)?, move |stored, lines| {
        let mut event = decode_whole(stored)?;
        lines.push(&Line {
            form,
            with_values: true,
            origin: &origin,
            event: &event,
            stored,
        })?;
        if filter::narrow(&query.session, &query.filter, &mut event) > 0 {
            warning.call_once(|| warn(&Error::failed(WHOLE_BATCHES)));
        }
        Ok(())
    })
    .await
}

async fn to_receipt(
    context: &Context,
    source: &LogSource,
    query: EventQuery,
    form: Form,
    earlier: &[PathBuf],
    path: &Path,
) -> Result {
    let session = &query.session;
    if form != Form::Jsonl || query != EventQuery::range(1, 0).in_session(session) {
        return Err(
            Error::usage("a receipt has all events of its session, as JSON lines")
                .hint("omit the other filters and --form, or omit --out"),
        );
    }
    let LogSource::Cluster(client) = source else {
        return Err(Error::usage("only a running node can sign a receipt").hint("omit --dir"));
    };
    let (statement, is_signed) = receipt::write(client, session, earlier, path).await?;
    if !is_signed {
        warn_unsigned(source);
    }
    let events = counted(statement.events, "event");
    let lines = [
        format!(
            "wrote a receipt for {events} of session {session} to {}",
            path.display()
        ),
        format!("it omits {}", receipt::OMITS),
    ];
    let json = json!({
        "file": path,
        "session": session,
        "count": statement.events,
        "size": statement.size,
        "root": statement.root,
        "releases": statement.releases,
        "signed": is_signed,
    });
    context.done_in_lines(lines, &json)
}

fn warn_unsigned(source: &LogSource) {
    let hint = match source {
        LogSource::Cluster(_) => {
            "create a key with `snakepit log keygen`, and set audit.signing_key on every node"
        }
        _ => {
            "export from a running cluster, or give the verifier a saved checkpoint with --checkpoint"
        }
    };
    note!("warning: the export is not signed, so it doesn't prove who made it\nhint: {hint}");
}

async fn to_file(
    context: &Context,
    source: &LogSource,
    query: EventQuery,
    form: Form,
    with_values: bool,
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
    let (manifest_path, manifest) =
        write_file(source, query, form, with_values, path, progress).await?;
    bar.finish_and_clear();
    if manifest.get("checkpoint").is_none() {
        warn_unsigned(source);
    }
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
