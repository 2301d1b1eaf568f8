//! `snakepit deploy`: sends a project to the cluster.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

use serde_json::Value as Json;
use snakepit_admin::releases::{
    Packed, Rollout, Warnings, current_schedules, is_reachable, pack, schedule_changes,
};
use snakepit_client::Client;
use snakepit_local::project::Project;
use snakepit_proto::release_id;
use snakepit_report::format::{counted, human_bytes};

use crate::input::assignments::{Assignment, apply, assignment};
use crate::input::signals::interrupted;
use crate::output::{Cell, Column, print_note};
use crate::shared::rollout;
use crate::{Context, Result, note};

/// Maximum number of files that a warning names, except in a dry run.
const FILES_SHOWN: usize = 10;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Directory of the project
    #[arg(default_value = ".", value_name = "DIR")]
    project: PathBuf,
    /// Check and pack the project, and list its files, but deploy nothing
    #[arg(long)]
    dry_run: bool,
    /// Fail on any warning, before traffic switches
    #[arg(long)]
    strict: bool,
    /// Deploy even if the release breaks open jobs, can't be checked against them, or shares a tool name with another project
    #[arg(long)]
    force: bool,
    /// Override a pool setting of the project, such as size=8; can be repeated
    #[arg(long, value_parser = assignment, value_name = "KEY=VALUE")]
    set: Vec<Assignment>,
}

const FILES: &[Column<(String, u64)>] = &[
    ("file", "path", |(path, _)| Cell::text(path)),
    ("size", "bytes", |(_, size)| {
        Cell::text(human_bytes(*size)).with_json(*size)
    }),
];

/// Refuse the settings that ask for an unprotected deploy, because they have no effect.
fn check_protection(project: &mut Project, is_forced: bool) -> Result {
    for name in ["protect_jobs", "protect_jobs_strict"] {
        if is_forced {
            // Nodes of 0.10.0 read these settings instead of the rollout's id.
            project.settings.remove(name);
        } else if project.settings.get(name).is_some_and(|it| *it == false) {
            let problem =
                format!("{name} = false has no effect, because every deploy protects open jobs");
            return Err(crate::Error::usage(problem)
                .hint("remove it; to deploy a release that breaks jobs, pass --force"));
        }
    }
    Ok(())
}

/// If all nodes share this machine, give each its share of the workers. More would only compete for the processors.
async fn divide_workers(client: &Client, project: &mut Project) -> Result {
    // A loopback address alone may be on another machine, whose processors are unknown here.
    let listens_here = |text: &str| {
        text.parse().is_ok_and(|address: SocketAddr| {
            address.ip().is_loopback()
                && TcpListener::bind(address).is_err_and(|it| it.kind() == ErrorKind::AddrInUse)
        })
    };
    let members = client.status().await?.members;
    if members.len() < 2 || !members.iter().all(|it| listens_here(&it.peer_address)) {
        return Ok(());
    }
    // Only a pool that was divided before, and so has more than the default slots, is divided again.
    let pools = client.list_pools().await?.value;
    let stored = pools.iter().find(|pool| pool.name == project.name);
    let stored = stored.and_then(|pool| pool.definition_json.parse::<Json>().ok());
    let default_slots = project.settings.get("slots").and_then(Json::as_u64);
    if stored.is_some_and(|it| it.get("size").is_none() || it["slots"].as_u64() <= default_slots) {
        return Ok(());
    }
    let (processors, nodes) = (
        std::thread::available_parallelism().map_or(1, usize::from),
        members.len(),
    );
    if let Some((size, slots)) = project.divide_workers(processors, nodes) {
        let workers = counted(size as u64, "worker");
        note!(
            "{nodes} nodes share this machine, so each gets {workers} with {slots} slots; to change that, set size or slots"
        );
    }
    Ok(())
}

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    let mut project = Project::read(&args.project)?;
    project.sets_slots |= args.set.iter().any(|it| it.setting == "slots");
    apply(&mut project.settings, args.set)?;
    check_protection(&mut project, args.force)?;
    let client = match context.client() {
        client if !args.dry_run => Some(client?),
        Ok(client) if is_reachable(&client).await => Some(client),
        _ => None,
    };
    if let Some(client) = &client {
        divide_workers(client, &mut project).await?;
    }
    let Packed {
        pool,
        release,
        bundle,
    } = pack(client.as_ref(), &args.project, project, print_note).await?;
    let mut warnings = Warnings::new(print_note, args.strict);
    let files_max = if args.dry_run {
        usize::MAX
    } else {
        FILES_SHOWN
    };
    let about_files = bundle.listing.warnings(files_max);
    for warning in about_files.iter().chain(&bundle.warnings) {
        warnings.add(warning);
    }
    if let Some(error) = &bundle.listing.git_error
        && bundle.git_commit.is_empty()
    {
        note!("the release records no commit, because Git failed: {error}");
    }
    if !bundle.changes.is_empty() {
        note!(
            "dependencies that differ from the current release: {}",
            bundle.changes.join(", ")
        );
    }
    let (id, files) = (release_id(&release.digest), &bundle.listing.files);
    let count = counted(files.len() as u64, "file");
    let size = human_bytes(release.size);
    let Some(client) = client.as_ref().filter(|_| !args.dry_run) else {
        context.table(FILES, files)?;
        warnings
            .add_for_pool(client.as_ref(), &pool, &release.definition_json)
            .await?;
        let before = current_schedules(client.as_ref(), &pool).await?;
        for change in
            schedule_changes(client.as_ref(), &pool, before, &release.definition_json).await
        {
            note!("after a deploy: {change}");
            for text in change.notes() {
                note!("after a deploy: {text}");
            }
        }
        note!("packed release {id} of {pool}: {count}, {size}");
        return warnings.check();
    };
    note!("deploying release {id} of {pool}: {count}, {size}");
    let mut next = Rollout::new(client, pool, release, bundle.bytes, print_note);
    next.warnings = warnings;
    next.is_forced = args.force;
    rollout::follow(context, client, next, interrupted()).await
}
