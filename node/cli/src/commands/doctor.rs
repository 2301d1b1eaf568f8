//! `snakepit doctor`: checks the installation, and says how to correct problems.

use std::time::Duration;

use snakepit_admin::doctor::Doctor;
use snakepit_local::check::{Check, Verdict};

use crate::input::duration;
use crate::output::{Cell, Column, FAILED, Tone, line};
use crate::shared::local_cluster::ClusterDir;
use crate::{Context, Error, Result, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Python interpreter to check [default: the local cluster's, or the one that `snakepit cluster up` would use]
    #[arg(long, value_name = "PROGRAM")]
    python: Option<String>,
    /// Adapter to check [default: the local cluster's, or snakepit.demo.showcase]
    #[arg(long, value_name = "PKG.MOD[.CLASS]")]
    adapter: Option<String>,
    /// Timeout for importing the adapter
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    adapter_timeout: Duration,
    #[command(flatten)]
    cluster: ClusterDir,
}

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    let layout = args.cluster.layout()?;
    let (client, known) = args.cluster.connect(context)?;
    let doctor = Doctor {
        python: args.python,
        adapter: args.adapter,
        adapter_timeout: args.adapter_timeout,
        are_named: context.names_endpoints(),
    };
    let checks = doctor.checks(context, &layout, client, &known).await?;
    context.table_of(&LISTED, COLUMNS, &checks)?;
    let problems = checks.iter().filter(|check| !check.remedy.is_empty());
    let mut printed = std::collections::BTreeSet::new();
    let problems = problems.filter(|&check| printed.insert((&check.name, &check.remedy)));
    for Check { name, remedy, .. } in problems.filter(|_| !context.is_json()) {
        line("")?;
        line(&format!("{name}: {remedy}"))?;
    }
    let count = |verdict| checks.iter().filter(|c| c.verdict == verdict).count();
    let (failed, warnings) = (count(Verdict::Fail), count(Verdict::Warn));
    if !context.is_json() {
        note!(
            "{} checks: {failed} failed, {}",
            checks.len(),
            snakepit_report::format::counted(warnings as u64, "warning")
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
