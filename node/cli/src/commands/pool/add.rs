//! `snakepit pool add`: adds a pool to the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value as Json, json};
use snakepit_admin::overlaps::{REMEDY, overlaps};
use snakepit_admin::pools::{
    PoolStatus, Readiness, broken_pool, fetch, fetch_from_all, wait_for_workers,
};
use snakepit_client::Client;
use snakepit_local::Record;
use snakepit_local::python::folder_of;

use super::NOT_PLACED;
use super::set::check_secrets;
use crate::input::assignments::{Assignment, apply, assignment};
use crate::input::{duration, pair};
use crate::output::warn;
use crate::{Context, Error, Result, failed, note};

/// Default time to wait for workers.
const WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Pool name: letters, digits, `-` and `_`
    name: String,
    /// Adapter (Python module or class with tools) for the workers to load: pkg.mod or pkg.mod.Class
    #[arg(long, value_name = "PATH")]
    adapter: Option<String>,
    /// Number of workers per node [default: the node's number of CPU cores]
    #[arg(long, value_name = "N")]
    size: Option<u32>,
    /// Environment variable for the workers; may be repeated
    #[arg(long, value_parser = pair, value_name = "KEY=VALUE")]
    env: Vec<(String, String)>,
    /// Python interpreter: a path on the nodes, or a name in their PATH
    #[arg(long, value_name = "PYTHON")]
    python: Option<String>,
    /// Any other pool setting, in TOML syntax (see docs/reference/settings.md); may be repeated
    #[arg(long, value_parser = assignment, value_name = "KEY=VALUE")]
    set: Vec<Assignment>,
    /// Maximum time to wait until every node has a worker or a worker fails; 0 returns immediately. If you pass this
    /// option, workers that are still starting also fail the command [default: 10s]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    wait: Option<Duration>,
    /// Allow environment variables whose names suggest a secret, although the event log keeps their values
    #[arg(short, long)]
    yes: bool,
    /// Add the pool even if another project or adapter has one of its tools; callers must then name a pool
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(context: &Context, args: Args) -> Result {
    let (name, must_work) = (args.name.clone(), args.wait.is_some());
    let wait = args.wait.unwrap_or(WAIT);
    let (sends_secrets, force) = (args.yes, args.force);
    let mut settings = definition(args)?;
    check_secrets(None, &settings, sends_secrets)?;
    let client = context.client()?;
    set_adapter_dir(&client, &mut settings);
    let definition = Json::Object(settings).to_string();
    let version = client
        .put_pool_checked(&name, &definition, None, force)
        .await?;
    let mut pool = None;
    if !wait.is_zero() {
        let fetch_pool = || async {
            if must_work {
                return fetch_from_all(&client, &name).await.map(|pool| vec![pool]);
            }
            // The pool exists, even if its workers cannot be checked.
            let pools = fetch(&client, |_| {}).await.inspect_err(warn);
            let mut pools = pools.unwrap_or_default();
            pools.retain(|pool| pool.name == name);
            Ok(pools)
        };
        let pools = wait_for_workers(fetch_pool, Some(wait), |_| {}).await?;
        pool = pools.into_iter().next();
    }
    if pool.is_some() {
        let pools = fetch(&client, |_| {}).await?;
        for overlap in overlaps(&pools, Some(&name)) {
            note!("warning: {overlap}\nhint: {REMEDY}");
        }
    }
    let workers = pool.as_ref().map(PoolStatus::readiness_json);
    let json = json!({ "name": name, "version": version, "workers": workers });
    context.done(&format!("added {name}"), &json)?;
    let mut nodes = pool.iter().flat_map(|pool| &pool.nodes);
    let pending = nodes.find(|it| it.pending).map(|it| it.node_id);
    let error = match pool.map(|pool| pool.readiness()) {
        Some(Readiness::Broken(reason)) => {
            let remedy = format!(
                "change its settings with `snakepit pool set {name} …`, or remove it with `snakepit pool rm {name}`"
            );
            return Err(broken_pool(&name, &reason, &remedy));
        }
        Some(Readiness::Starting(time)) => {
            failed!("its workers are still starting ({time} so far)")
                .hint("check them with `snakepit pool ls`")
        }
        Some(_) if pending.is_some() => {
            let node = pending.unwrap_or_default();
            failed!("its workers are still starting on node {node}, or that node does not answer")
                .hint("check them with `snakepit pool ls`")
        }
        Some(Readiness::NotPlaced) => failed!("{NOT_PLACED}"),
        Some(Readiness::Ready) | None => return Ok(()),
    };
    if must_work {
        return Err(error);
    }
    // The pool was added. Its workers may start later, for example once a node with its labels has joined.
    warn(&error);
    Ok(())
}

/// The settings that were given. Nodes use their defaults for the others.
fn definition(args: Args) -> Result<Map<String, Json>> {
    let env = BTreeMap::from_iter(args.env);
    let settings = [
        ("adapter", json!(args.adapter)),
        ("size", json!(args.size)),
        ("python", json!(args.python)),
        ("env", json!((!env.is_empty()).then_some(env))),
    ];
    let settings = settings.into_iter().filter(|(_, value)| !value.is_null());
    let mut settings = settings
        .map(|(name, value)| (name.to_owned(), value))
        .collect();
    apply(&mut settings, args.set)?;
    match settings.contains_key("adapter") || settings.contains_key("served_by") {
        true => Ok(settings),
        false => Err(Error::usage("a pool needs an adapter").hint("set it with --adapter pkg.mod")),
    }
}

/// Use the current directory as the workers' `cwd` if it contains the adapter and the nodes run on this machine.
/// Otherwise the pool would break as soon as someone starts the cluster from another directory.
fn set_adapter_dir(client: &Client, settings: &mut Map<String, Json>) {
    let is_chosen = settings.contains_key("cwd") || settings.contains_key("command");
    let adapter = settings.get("adapter").and_then(Json::as_str);
    if let Some(folder) = adapter.and_then(folder_of)
        && !is_chosen
        && runs_here(client)
    {
        settings.insert("cwd".to_owned(), Json::String(folder));
    }
}

/// Whether the client is connected to the local cluster in the user's directory.
fn runs_here(client: &Client) -> bool {
    let record = Record::of_user().ok().flatten();
    let endpoints: Vec<_> = client.endpoints().iter().map(ToString::to_string).collect();
    let nodes = record.map_or(Vec::new(), |record| record.nodes);
    let mut running = nodes.iter().filter(|node| node.running().is_some());
    running.any(|node| endpoints.contains(&node.client))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use snakepit_report::Kind;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn parse(line: &str) -> Result<Json, Error> {
        let line = Line::try_parse_from(line.split(' ')).unwrap();
        definition(line.args).map(Json::Object)
    }

    #[test]
    fn flags_become_settings() {
        let settings = parse(
            "add gpu --adapter a.b --size 2 --env A=1 --set journal=full --set env.B=2 --set size=8",
        );
        let expected = json!({
            "adapter": "a.b", "size": 8, "env": {"A": "1", "B": "2"}, "journal": "full",
        });
        assert_eq!(settings.unwrap(), expected);
        assert_eq!(
            parse("add x --set adapter=a.b").unwrap(),
            json!({"adapter": "a.b"})
        );
        assert_eq!(parse("add x").unwrap_err().kind, Kind::Usage);
    }
}
