//! `snakepit pool set`: changes a pool's settings, and can wait for workers that use them.

use std::time::Duration;

use serde_json::json;
use snakepit_admin::pools::{PoolStatus, Readiness, Replacement, fetch_from_all, wait_for_workers};
use tokio::time::Instant;

use super::NOT_PLACED;
use super::settings::change;
use crate::input::assignments::{Assignment, assignment};
use crate::input::duration;
use crate::{Context, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Pool name
    name: String,
    /// Settings in TOML syntax, such as size=4, env.A=1 or journal=full; KEY= resets a setting to its default
    #[arg(required = true, value_parser = assignment, value_name = "KEY=VALUE")]
    settings: Vec<Assignment>,
    /// Wait at most this long until all workers use the new settings, and fail otherwise. If a new worker fails to
    /// start while old ones still serve, the change is reverted
    #[arg(long, value_parser = duration, value_name = "TIME")]
    wait: Option<Duration>,
    /// Do not warn about secrets in `env`
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn run(context: &Context, args: Args) -> Result {
    let name = &args.name;
    let (version, previous) = change(context, name, args.settings, args.yes).await?;
    let began = Instant::now();
    let json = json!({ "name": name, "version": version });
    context.done(&format!("{name} is at version {version}"), &json)?;
    if args.wait.is_none_or(|wait| wait.is_zero()) {
        return Ok(());
    }
    let client = context.client()?;
    let (mut pool, mut silent) = (PoolStatus::default(), Vec::new());
    let fetch_outcome = async || {
        pool = fetch_from_all(&client, name).await?;
        let mut workers = Vec::new();
        for (member, listed) in client.list_workers_of_members().await? {
            match listed {
                Ok(listed) => workers.extend(listed),
                Err(_) if silent.contains(&member.node_id) => {}
                Err(error) => {
                    note!("no answer from {}: {error}", member.client_address);
                    silent.push(member.node_id);
                }
            }
        }
        let outcome = |node| Replacement::of_settings(node, version, &workers, began.elapsed());
        let mut outcomes: Vec<_> = pool.nodes.iter().map(outcome).collect();
        // One failure decides, however slow the other nodes are.
        let is_failure = |outcome: &Replacement| matches!(outcome, Replacement::Failed(_));
        if outcomes.iter().any(is_failure) {
            outcomes.retain(is_failure);
        }
        Ok(outcomes)
    };
    let outcomes = wait_for_workers(fetch_outcome, args.wait, |_| {}).await?;
    for outcome in outcomes {
        let Err(error) = outcome.check() else {
            continue;
        };
        if !matches!(outcome, Replacement::Failed(_)) || pool.sum(|node| node.ready) == 0 {
            return Err(error);
        }
        // Otherwise the pool would fail as soon as its old workers exit.
        let reverted = client.put_pool(name, &previous, version, false).await;
        return Err(error.append_hint(&match reverted {
            Ok(_) => "the previous settings are in force again".to_owned(),
            Err(cause) => format!("the previous settings could not be restored: {cause}"),
        }));
    }
    if pool.readiness() == Readiness::NotPlaced {
        return Err(failed!("{NOT_PLACED}"));
    }
    note!("the workers are ready");
    Ok(())
}
