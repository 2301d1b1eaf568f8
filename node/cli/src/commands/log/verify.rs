//! `snakepit log verify`: verifies the logs of nodes, or an export.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use snakepit_evidence::checkpoint::read_checkpoint;
use snakepit_evidence::verify::{
    NodeLog, running_nodes, stopped_nodes, verify_all, verify_rewrite,
};
use snakepit_evidence::{export, removal};
use snakepit_local::python;
use snakepit_report::Kind;

use crate::input::MomentArg;
use crate::output::{Cell, Column, FAILED, Tone, print_note};
use crate::{Context, Error, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Export or receipt to verify with `python -m snakepit.verify`: a file written by `log export --out`, with any manifest in
    /// the same directory [default: verify the nodes' logs]
    #[arg(conflicts_with = "dir")]
    export: Option<PathBuf>,
    /// Verify a backup (a directory or an s3:// URL), a stopped node's data directory, or a stopped local cluster's directory; may be repeated
    #[arg(long, value_name = "DIR")]
    dir: Vec<PathBuf>,
    /// Signed checkpoint that the log must match
    #[arg(long, value_name = "FILE", requires = "key")]
    checkpoint: Option<PathBuf>,
    /// Public key to verify the checkpoint or export with, or a file that contains it; repeat it if the key was rotated
    #[arg(long, value_name = "KEY")]
    key: Vec<String>,
    /// Start at the last base before this log position or time, and trust that base [default: replay all events]
    #[arg(long, value_name = "POSITION|TIME", conflicts_with = "export")]
    since: Option<MomentArg>,
    /// Also check that the last removal of history has changed nothing else. OLD is the source of that restore: a backup, or
    /// stopped nodes; may be repeated. --checkpoint is then one of the old log
    #[arg(long, value_name = "OLD", conflicts_with_all = ["export", "since"])]
    rewrite_of: Vec<PathBuf>,
}

const COLUMNS: &[Column<NodeLog>] = &[
    ("node", "node", |n| Cell::text(&n.name)),
    ("events", "events", |n| Cell::number(n.state.position)),
    ("chain head", "chain_head", |n| {
        Cell::hash(&n.state.chain_head)
    }),
    ("root", "root", |n| Cell::hash(&n.state.root)),
    ("rows", "rows", |n| Cell::number(n.state.rows)),
    ("rows digest", "rows_digest", |n| {
        Cell::hash(&n.state.rows_digest)
    }),
    ("verdict", "fault", |n| match &n.fault {
        None => Cell::toned("ok", Tone::Good).with_json(()),
        Some(fault) => Cell::toned(&fault.message, Tone::Bad),
    }),
    ("", "base", |n| Cell::json(n.base)),
    ("", "ok", |n| Cell::json(n.fault.is_none())),
    ("", "needs_newer_verifier", |n| {
        Cell::json(n.needs_newer_verifier)
    }),
];

/// Only logs with removed history have this field.
const REMOVALS: Column<NodeLog> = ("", "removals", |n| Cell::json(json!(n.removals)));
/// Only with `--rewrite-of`.
const COMPARISON: &[Column<NodeLog>] = &[
    ("", "lacking_events", |n| Cell::json(n.lacking_events)),
    ("", "removed_sessions", |n| {
        Cell::json(json!(n.removed_sessions))
    }),
];

pub(super) async fn run(context: &Context, args: &Args) -> Result {
    if let Some(export) = &args.export {
        return verify_export(context, export, args);
    }
    if !args.key.is_empty() && args.checkpoint.is_none() {
        return Err(Error::usage("--key verifies a checkpoint or an export")
            .hint("add --checkpoint FILE, or the file of the export"));
    }
    let mut checkpoint = match &args.checkpoint {
        Some(path) => Some(read_checkpoint(path, &args.key)?),
        None => None,
    };
    let mut rewrite = None;
    if !args.rewrite_of.is_empty() {
        let new = context
            .events_in(args.dir.first().map(PathBuf::as_path))
            .await?;
        let checked = verify_rewrite(&new, &args.rewrite_of, checkpoint.as_ref(), print_note);
        checkpoint = Some(rewrite.insert(checked.await?).checkpoint.clone());
    }
    let mut nodes = match args.dir.is_empty() {
        true => {
            let (client, are_named) = (context.client()?, context.names_endpoints());
            running_nodes(&client, are_named, checkpoint.is_some(), print_note).await?
        }
        false => stopped_nodes(&args.dir, print_note)?,
    };
    let since = args.since.map(MomentArg::moment);
    verify_all(&mut nodes, checkpoint.as_ref(), since, print_note).await;
    if let Some(rewrite) = &rewrite {
        nodes.iter_mut().for_each(|node| rewrite.add_to(node));
    }
    for NodeLog { name, base, .. } in &nodes {
        if *base > 0 && !context.is_json() {
            note!("{name}: the replay began at the base of event {base}");
        }
    }
    let rewritten = nodes.iter().find(|node| !node.removals.is_empty());
    let comparison = if rewrite.is_some() { COMPARISON } else { &[] };
    let columns = [COLUMNS, rewritten.map(|_| REMOVALS).as_slice(), comparison].concat();
    context.table(&columns, &nodes)?;
    for record in rewritten.iter().flat_map(|node| &node.removals) {
        note!(
            "{}; the old root was {}",
            removal::describe(record),
            record.old_root
        );
    }
    let (newer, readable): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| node.needs_newer_verifier);
    let faults = readable.iter().filter_map(|node| node.fault.as_ref());
    let (unreachable, faulty): (Vec<_>, Vec<_>) =
        faults.partition(|fault| fault.kind == Kind::Unavailable);
    if !faulty.is_empty() {
        if !context.is_json() {
            note!("error: {} of {} logs are faulty", faulty.len(), nodes.len());
        }
        return Err(Error::silent(FAILED));
    }
    if !newer.is_empty() {
        if !context.is_json() {
            note!("error: the hashes are consistent, but this release cannot replay all events");
            note!(
                "hint: verify with a release at least as new as the cluster, and don't rely on the log until then"
            );
        }
        return Err(Error::silent(FAILED));
    }
    if unreachable.is_empty() {
        if let Some(rewrite) = rewrite {
            if !rewrite.sessions.is_empty() {
                note!(
                    "the last removal has named these sessions: {:?}",
                    Vec::from_iter(rewrite.sessions)
                );
            }
            match rewrite.record {
                Some(record) => note!(
                    "the last removal follows the rules, and the other {} events are identical in both logs{}\nhint: keep a new checkpoint from `snakepit log checkpoint`",
                    record.old_size - record.events,
                    match record.calls {
                        0 => "",
                        _ => ", apart from the removed call records",
                    }
                ),
                None => note!("nothing was removed from the old log, and the new one continues it"),
            }
        } else if rewritten.is_some() {
            note!(
                "hint: only --rewrite-of, with the old log, shows that a removal has changed nothing else"
            );
        }
        return Ok(());
    }
    Err(
        Error::unavailable("some nodes did not respond, may lack recent writes, or could not read their events").hint(
            "verify them once they are running and have caught up, or verify their directories with --dir",
        ),
    )
}

/// Run the verifier of exports, which shares no code with the nodes.
fn verify_export(context: &Context, export: &Path, args: &Args) -> Result {
    // The verifier reads lines. Keep the folder until it has ended.
    let unpacked = export::unpacked(export)?;
    let export = unpacked.as_ref().map_or(export, |(_, lines)| lines);
    let python = python::default();
    let mut command = Command::new(&python);
    command.args(["-m", "snakepit.verify"]).arg(export);
    if let Some(path) = &args.checkpoint {
        command.arg("--checkpoint").arg(path);
    }
    for key in &args.key {
        command.arg("--key").arg(key);
    }
    if context.is_json() {
        command.arg("--json");
    }
    let status = command.status().map_err(|error| {
        failed!("cannot run {python}: {error}").hint(
            "set SNAKEPIT_PYTHON to an interpreter that has the snakepit-cluster package installed",
        )
    })?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    match code.unwrap_or(FAILED) {
        0 => Ok(()),
        code => Err(Error::silent(code)),
    }
}
