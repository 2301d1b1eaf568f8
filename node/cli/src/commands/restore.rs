//! `snakepit restore`: begins a cluster with the events of a backup, or of old data directories.

use std::path::PathBuf;

use serde_json::json;
use snakepit_backup::load_settings;
use snakepit_backup::restore::{OldEvents, RemovalReport, RestorePlan};
use snakepit_report::format::{time, without_fraction};
use snakepit_storage::restore::Purpose;

use crate::input::signals::interrupted;
use crate::input::{MomentArg, RemovalArgs};
use crate::output::print_note;
use crate::{Context, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A backup directory or s3:// URL, one backup's manifest, or the data directories of stopped nodes. To recover every
    /// acknowledged write, pass the directories of a majority of the nodes
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    /// Settings file for the restored cluster's first node, whose data directory must be empty [default: only the
    /// SNAKEPIT_* environment variables]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Restore as a test copy, which does not replace the original cluster or affect its nodes and clients
    #[arg(long)]
    copy: bool,
    /// Restore to this point in time: a log position, or a time such as 2026-11-26T12:00:00Z
    #[arg(long, value_name = "POSITION|TIME")]
    at: Option<MomentArg>,
    /// Key directory written by `snakepit backup --keys`
    #[arg(long, value_name = "DIR")]
    keys: Option<PathBuf>,
    /// Pass 0 to remove the cluster's pools, so that none of their workers start [default: keep the pools]
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=0), value_name = "0")]
    workers: Option<u32>,
    #[command(flatten)]
    removal: RemovalArgs,
    /// Only show what would be removed and kept. This restores into a temporary directory, and ignores --config
    #[arg(long, requires = "removal")]
    dry_run: bool,
}

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    let settings = (!args.dry_run).then(|| load_settings(args.config.as_deref()));
    let settings = settings.transpose()?;
    let at = args.at.map(MomentArg::moment);
    let source = OldEvents::open(&args.sources, at, print_note)?;
    let cluster_id = match &settings {
        Some(settings) => settings.node.cluster_id.clone(),
        None => source.events.cluster_id().to_owned(),
    };
    let is_backup = source.moment.is_some();
    let moment = source.moment.clone().filter(|_| at.is_none());
    let plan = RestorePlan {
        at,
        keys: args.keys,
        without_pools: args.workers.is_some(),
        purpose: if args.copy {
            Purpose::Copy
        } else {
            Purpose::Replace
        },
        remove: args.removal.history(),
    };
    let restored = match settings {
        Some(settings) => plan.run(source, settings, print_note).await?,
        None => plan.dry_run(source, interrupted(), print_note).await?,
    };
    let moment = moment.unwrap_or_else(|| time(restored.time_ms));
    let mut lines = vec![format!(
        "{} cluster {cluster_id} as it was at {}: {} events, {} sessions",
        if args.dry_run {
            "would restore"
        } else {
            "restored"
        },
        without_fraction(&moment),
        restored.events,
        restored.sessions
    )];
    let mut json = json!({
        "cluster_id": cluster_id,
        "time": moment,
        "events": restored.events,
        "sessions": restored.sessions,
        "base": restored.base,
        "in_archive": restored.in_archive,
        "lost": restored.lost,
        "left_out": restored.left_out,
        "may_lack_writes": restored.may_lack_writes,
        "replaces": restored.replaces,
        "erased": restored.erased,
        "without_keys": restored.without_keys,
        "users": restored.users,
        "open_jobs": restored.open_jobs,
        "jobs_paused": restored.open_jobs > 0 || restored.schedules > 0,
    });
    let report = RemovalReport::of(&restored, args.dry_run);
    if let Some(report) = &report {
        lines.extend(report.lines());
        (json["dry_run"], json["removal"]) = (args.dry_run.into(), report.json());
    }
    context.done_in_lines(lines, &json)?;
    if let Some(report) = &report {
        report.advise(is_backup, print_note);
    }
    if args.dry_run {
        note!("this was a dry run: the removal passed its checks, and nothing was restored");
        return Ok(());
    }
    if restored.replaces {
        note!(
            "the nodes of the old cluster must never start again: move their data directories away"
        );
    } else {
        note!("this is a copy: it does not replace the old cluster, and stops none of its nodes");
    }
    note!(
        "hint: start this node; start the others with empty data directories, and add them with `snakepit cluster add`"
    );
    // The directory stays, because the keys may be gone for good. A test copy is often meant to lack them.
    if !restored.without_keys.is_empty() && !args.copy {
        return Err(failed!("the restore is incomplete, because keys of sealed values are missing")
            .hint("restore again with --keys; if the keys are lost, you can start the node, which has all other data"));
    }
    Ok(())
}
