//! `snakepit restore`: begins a cluster with the events of a backup, or of old data directories.

use std::path::PathBuf;

use serde_json::json;
use snakepit_backup::load_settings;
use snakepit_backup::restore::{OldEvents, RestorePlan};
use snakepit_report::format::{time, without_fraction};
use snakepit_storage::restore::Purpose;

use crate::input::MomentArg;
use crate::output::print_note;
use crate::{Context, Result, note};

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
}

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    let settings = load_settings(args.config.as_deref())?;
    let at = args.at.map(|at| at.0);
    let source = OldEvents::open(&args.sources, at, print_note)?;
    let cluster_id = settings.node.cluster_id.clone();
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
    };
    let restored = plan.run(source, settings, print_note).await?;
    let moment = moment.unwrap_or_else(|| time(restored.time_ms));
    let sentence = format!(
        "restored cluster {cluster_id} as it was at {}: {} events, {} sessions",
        without_fraction(&moment),
        restored.events,
        restored.sessions
    );
    context.done(
        &sentence,
        &json!({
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
        }),
    )?;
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
    Ok(())
}
