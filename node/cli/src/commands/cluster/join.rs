//! `snakepit cluster join`: starts a node on this machine that joins the cluster of an invitation.

use std::time::Duration;

use serde_json::json;
use snakepit_admin::members::NewNode;
use snakepit_admin::pools::{PoolStatus, Readiness, broken_pool, fetch, wait_for_workers};
use snakepit_admin::{Connect as _, change};
use snakepit_client::ConnectionString;
use snakepit_local::{BASE_PORT, settings};
use tokio::time::Instant;

use super::up::run_until_stopped;
use super::workers::{PoolArgs, report_broken};
use crate::input::duration;
use crate::input::signals::{stop_requested, stop_signals};
use crate::output::warn;
use crate::shared::local_cluster::ClusterDir;
use crate::{Context, Error, Result, failed};

/// Default time to wait for the workers of the new node.
const WORKERS_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
// Options that are appended to the printed command replace its own.
#[command(args_override_self = true)]
pub(crate) struct Args {
    /// Connection string printed by `snakepit cluster invite`, or a file that contains it
    #[arg(value_name = "INVITATION")]
    invitation: String,
    /// Host name or IP address that other nodes use to reach this machine [default: the local address of its connection
    /// to them]
    #[arg(long, value_parser = settings::host, value_name = "HOST")]
    address: Option<String>,
    /// Client port. The peer port is 100 higher, the metrics port 200 higher, and the web port (HTTP API, MCP and
    /// console) 300 higher
    #[arg(long, default_value_t = BASE_PORT, value_parser = clap::value_parser!(u16).range(1..=65_000), value_name = "PORT")]
    base_port: u16,
    #[command(flatten)]
    pool: PoolArgs,
    /// Return once the node has joined, and leave it running in the background
    #[arg(long)]
    detach: bool,
    /// Maximum time to wait for the node to catch up. If you pass this option, the command also fails unless the node's
    /// workers are ready by then
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    wait: Duration,
    #[command(flatten)]
    cluster: ClusterDir,
}

pub(crate) async fn run(context: &Context, args: &Args) -> Result {
    let invitation = ConnectionString::load(&args.invitation).map_err(Error::usage)?;
    let guest = context.client_with(invitation.endpoints.clone(), invitation.access()?)?;
    let response = guest.join().await?;
    let layout = args.cluster.layout()?;
    let node = NewNode {
        endpoints: invitation.endpoints,
        response,
        address: args.address.clone(),
        base_port: args.base_port,
    };
    let began = Instant::now();
    let members = context.members(args.wait);
    let joining = members
        .prepare_join(&layout, node, args.pool.spec(None))
        .await?;
    if !joining.is_new
        && let Some(option) = args.pool.find_difference(joining.record.pool.as_ref())
    {
        let problem = format!(
            "this node has already joined with other workers, so {option} would have no effect"
        );
        return Err(Error::usage(problem).hint(
            "omit it; to change the workers, use `snakepit cluster down`, and pass it to `snakepit cluster up`",
        ));
    }
    let (node, stop) = (&joining.record.nodes[0], stop_signals()?);
    let was_running = node.running().is_some();
    let members = members
        .join(&layout, &joining, stop_requested(stop.clone(), 1))
        .await?;
    let own = members.iter().find(|member| member.node_id == node.id);
    let (id, address) = (node.id, own.map_or(&node.client, |own| &own.client_address));
    let sentence = format!(
        "node {id} at {address} has joined: {}",
        change::votes(&members)
    );
    context.done(&sentence, &json!({ "node": id, "client": address }))?;
    let client = context.client_of(&joining.record)?;
    // The adapter may be missing on this machine. The node has joined in any case.
    let fetch_own = async || {
        let mut pools = fetch(&client, |_| {}).await?;
        for pool in &mut pools {
            pool.nodes.retain(|it| it.node_id == id);
        }
        pools.retain(|pool| pool.nodes.iter().any(|it| it.placed || it.pending));
        Ok(pools)
    };
    let must_work = context.globals.is_join_wait_given;
    let time_limit = match must_work {
        true => args.wait.saturating_sub(began.elapsed()),
        false => WORKERS_WAIT,
    };
    let pools = wait_for_workers(fetch_own, Some(time_limit), |_| {}).await;
    if must_work {
        pools?.iter().try_for_each(check_ready)?;
    } else {
        let pools = pools.unwrap_or_default();
        report_broken(&pools, false);
        let is_broken = |pool: &PoolStatus| matches!(pool.readiness(), Readiness::Broken(_));
        for pool in pools.iter().filter(|pool| !is_broken(pool)) {
            if let Err(error) = check_ready(pool) {
                warn(&error);
            }
        }
    }
    if args.detach || was_running {
        return Ok(());
    }
    run_until_stopped(context, &layout, &client, stop).await
}

/// An error unless the pool has a ready worker.
fn check_ready(pool: &PoolStatus) -> Result {
    let name = &pool.name;
    let remedy = "the node has joined and keeps running; check its workers with `snakepit pool ls`";
    match pool.readiness() {
        Readiness::Ready => Ok(()),
        Readiness::Broken(reason) => Err(broken_pool(name, &reason, remedy)),
        Readiness::Starting(_) | Readiness::NotPlaced => {
            Err(failed!("the workers of pool {name} are still starting").hint(remedy))
        }
    }
}
