//! `snakepit doctor`: checks the installation, and says how to correct problems. Each group of checks has its own file.

mod cluster;
mod disk;
mod machine;
mod ports;

mod tools;

use std::time::Duration;

use snakepit_local::check::{Check, Verdict};
use snakepit_local::{ADAPTER, Record, python};

use crate::input::{ClusterDir, duration};
use crate::output::{Cell, Column, FAILED, Tone, line};
use crate::{Context, Error, Result, note};

/// Time limit for requests to the cluster. It is short, because the cluster may be down.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Python interpreter for workers [default: that of the local cluster, or as in `snakepit cluster up`]
    #[arg(long, value_name = "PROGRAM")]
    python: Option<String>,
    /// Adapter for workers [default: that of the local cluster, or snakepit.demo.showcase]
    #[arg(long, value_name = "PKG.MOD[.CLASS]")]
    adapter: Option<String>,
    /// Maximum time to import the adapter
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    adapter_timeout: Duration,
    #[command(flatten)]
    cluster: ClusterDir,
}

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    let layout = args.cluster.layout()?;
    let record = Record::find(&layout)?;
    let pool = record.as_ref().and_then(|record| record.pool.clone());
    let (python, adapter) = pool.map(|pool| (pool.python, pool.adapter)).unzip();
    let python = args.python.or(python);
    let python = python.unwrap_or_else(python::default);
    let adapter = args.adapter.or(adapter);
    let adapter = adapter.unwrap_or_else(|| ADAPTER.into());
    // Run the groups one after the other: the checks of the disk would slow down a running cluster.
    let mut checks = python::checks(&python, &adapter, args.adapter_timeout).await;
    checks.extend(machine::checks());
    checks.extend(disk::checks(&layout));
    checks.extend(ports::checks(context, record.as_ref()).await?);
    checks.extend(cluster::checks(context, &args.cluster).await?);
    context.table_of(&LISTED, COLUMNS, &checks)?;
    let problems = checks.iter().filter(|check| !check.remedy.is_empty());
    for Check { name, remedy, .. } in problems.filter(|_| !context.is_json()) {
        line("")?;
        line(&format!("{name}: {remedy}"))?;
    }
    let count = |verdict| checks.iter().filter(|c| c.verdict == verdict).count();
    let (failed, warnings) = (count(Verdict::Fail), count(Verdict::Warn));
    if !context.is_json() {
        note!(
            "{} checks: {failed} failed, {warnings} warnings",
            checks.len()
        );
    }
    match failed {
        0 => Ok(()),
        _ => Err(Error::silent(FAILED)),
    }
}

const COLUMNS: &[Column<Check>] = &[
    ("group", "group", |c| Cell::text(c.group)),
    ("check", "name", |c| Cell::text(&c.name)),
    ("verdict", "verdict", |c| match c.verdict {
        Verdict::Ok => Cell::toned("ok", Tone::Good),
        Verdict::Warn => Cell::text("warn"),
        Verdict::Fail => Cell::toned("fail", Tone::Bad),
    }),
    ("found", "found", |c| Cell::text(&c.found)),
    ("remedy", "remedy", |c| Cell::text(&c.remedy)),
];

/// Titles of the columns that are shown without `--wide`. The remedies follow below the table.
const LISTED: [&str; 4] = ["group", "check", "verdict", "found"];
