//! `snakepit dev`: runs the project in the current directory on a local cluster of its own.

mod pool;
mod reloading;

use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::time::Duration;

use snakepit_admin::members::ClusterOptions;
use snakepit_admin::{Connect as _, status};
use snakepit_local::project::MANIFEST;
use snakepit_local::{Layout, Record};

use self::reloading::Reloader;
use crate::input::signals::{stop_requested, stop_signals};
use crate::output::print_note;
use crate::shared::local_cluster::{note_addresses, stop_nodes};
use crate::{Context, Error, Result, failed, note};

/// The cluster's directory in the project.
const CLUSTER_DIR: &str = ".snakepit";
/// Time limit for the nodes to be ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of nodes, on the first run [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=99), value_name = "N")]
    nodes: Option<u16>,
    /// Client port of the first node, on the first run. The other ports follow from it, as in `cluster up` [default: 7001]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=65_000), value_name = "PORT")]
    base_port: Option<u16>,
    /// Python interpreter for the workers [default: the project's .venv if it has one, otherwise as in `cluster up`]
    #[arg(long, value_name = "PROGRAM")]
    python: Option<String>,
}

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    let dir = std::env::current_dir().map_err(Error::file("find", Path::new(".")))?;
    if !dir.join(MANIFEST).exists() {
        return Err(failed!("there is no {MANIFEST} in {}", dir.display())
            .hint("change to your project's directory, or create one with `snakepit init DIR`"));
    }
    let layout = Layout::new(Some(&dir.join(CLUSTER_DIR)))?;
    let _lock = claim(&layout)?;
    let existing = Record::find(&layout)?;
    if let Some(record) = &existing {
        check_existing(record, &args)?;
    }
    let options = ClusterOptions {
        nodes: existing.is_none().then_some(args.nodes.unwrap_or(1)),
        base_port: args.base_port,
        ..ClusterOptions::default()
    };
    let members = context.members(START_TIMEOUT);
    let record = members.prepare_cluster(&layout, options, async |_| Ok(None));
    let record = record.await?;
    let (client, stop) = (context.client_of(&record)?, stop_signals()?);
    let stopped = || stop_requested(stop.clone(), 1);
    let unready = members.start_cluster(&layout, &record, &client, false, stopped());
    if let Some(error) = unready.await? {
        error.tell("error", print_note);
    }
    // This has the processes, in case the user deletes the directory.
    let record = Record::load(&layout)?;
    let serve = async {
        let nodes = status::fetch(&client, &record.nodes, false).await;
        note_addresses(&record, &nodes);
        note!("\nwatching for changes; press Ctrl-C to stop");
        let reloader = Reloader::new(context, &client, &layout, &dir, args.python);
        reloader.run().await
    };
    let result = tokio::select! {
        result = serve => result,
        () = stopped() => Ok(()),
    };
    // Other commands may have started nodes, too.
    let record = Record::load(&layout).unwrap_or(record);
    result.and(stop_nodes(context, &record, stop).await)
}

/// Create the cluster's directory, and keep out other runs of this command until the returned file is dropped.
fn claim(layout: &Layout) -> Result<File> {
    let (dir, path) = (layout.dir(), layout.dir().join("dev.lock"));
    fs::create_dir_all(dir)
        .and_then(|()| fs::write(dir.join(".gitignore"), "*\n"))
        .map_err(Error::file("write", dir))?;
    let file = File::create(&path).map_err(Error::file("create", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(failed!(
            "`snakepit dev` is already running for this project"
        )
        .hint("use that one, or stop it with Ctrl-C")),
        Err(TryLockError::Error(error)) => Err(Error::file("lock", &path)(error)),
    }
}

/// The checks of `cluster up`, whose hints don't fit here.
fn check_existing(record: &Record, args: &Args) -> Result {
    if record.nodes.iter().any(|node| node.running().is_some()) {
        return Err(
            failed!("the project's cluster is still running").hint(format!(
                "stop it with `snakepit cluster down --dir {CLUSTER_DIR}`"
            )),
        );
    }
    let (nodes, port) = (record.nodes.len(), record.base_port);
    if args.nodes.is_some_and(|given| usize::from(given) != nodes)
        || args.base_port.is_some_and(|given| given != port)
    {
        let error = failed!("the project's cluster has --nodes {nodes} and --base-port {port}");
        return Err(error.hint(format!(
            "keep these values, or delete {CLUSTER_DIR} to start over without its sessions"
        )));
    }
    Ok(())
}
