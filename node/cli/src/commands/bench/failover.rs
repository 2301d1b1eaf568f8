//! `snakepit bench --op failover`: measures the time from killing the leader to the next acknowledged write.

use std::time::Duration;

use serde_json::json;
use snakepit_admin::Connect as _;
use snakepit_client::Client;
use snakepit_local::{Layout, Record, spawn, stop};
use tokio::time::{Instant, sleep};

use super::client::{BenchClient, request_id};
use super::workload::Workload;
use super::{Args, Op};
use crate::input::millis;
use crate::load_generator::{Connections, Outage, measure_outage, median};
use crate::output::{Cell, Column, objects, print_note};
use crate::{Context, Error, Result, failed, note};

/// Time limit for the restarted node to catch up, and for all nodes to agree on a leader.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The result of killing the leader once.
struct Round {
    node: u64,
    outage: Outage,
    catch_up_time: Duration,
}

const COLUMNS: &[Column<Round>] = &[
    ("killed", "killed", |r| Cell::number(r.node)),
    ("outage", "outage_ms", |r| {
        Cell::duration(millis(r.outage.duration))
    }),
    ("failed attempts", "failed_attempts", |r| {
        Cell::number(r.outage.failed_attempts)
    }),
    ("caught up after", "caught_up_ms", |r| {
        Cell::duration(millis(r.catch_up_time))
    }),
];

pub(super) async fn run(context: &Context, args: &Args) -> Result {
    let layout = Layout::new(args.dir.as_deref())?;
    let client = context.client_of(&Record::load(&layout)?)?;
    let workload = Workload::create(&client, args, 1).await?;
    let mut rounds = Vec::new();
    let mut result = Ok(());
    while result.is_ok() && rounds.len() < args.rounds as usize {
        match round(&layout, &client, &workload, args).await {
            Ok(round) => {
                let ms = millis(round.outage.duration);
                note!("node {} killed, {ms} ms", round.node);
                rounds.push(round);
            }
            Err(error) => result = Err(error),
        }
    }
    workload.delete(&client).await;
    let outages: Vec<_> = rounds.iter().map(|round| round.outage.duration).collect();
    if let Some(median) = median(&outages).map(millis) {
        if context.is_json() {
            let rounds = objects(COLUMNS, &rounds);
            context.json(&json!({ "op": "failover", "median_ms": median, "rounds": rounds }))?;
        } else {
            context.table(COLUMNS, &rounds)?;
        }
        note!("median outage: {median} ms");
    }
    result
}

async fn round(
    layout: &Layout,
    client: &Client,
    workload: &Workload,
    args: &Args,
) -> Result<Round> {
    let record = Record::load(layout)?;
    let leader = leader(client).await?;
    let node = record.node(leader)?;
    let survivors = record.nodes.iter().filter(|node| node.id != leader);
    let survivors: Vec<_> = survivors.map(|node| node.client.clone()).collect();
    if survivors.is_empty() {
        return Err(failed!(
            "the cluster has only one node, so no other node can take over"
        ));
    }
    // One client for each node.
    let security = client.options().access.security();
    let connections = Connections::new(&survivors, survivors.len(), None, security);
    let connections = connections.map_err(Error::failed)?;
    let mut clients: Vec<_> = (0..survivors.len())
        .map(|number| BenchClient::new(Op::Set, connections.for_client(number), workload, 0, args))
        .collect();
    // A retry has the same number, and must have the same request id.
    let mut current = (0, request_id());
    let write = async |number, endpoint: usize| {
        if number != current.0 {
            current = (number, request_id());
        }
        clients[endpoint].set(current.1.clone()).await
    };
    let killing = async {
        let killed = stop::kill(layout, leader).await;
        killed.map(drop).map_err(|error| error.to_string())
    };
    let outcome = measure_outage(survivors.len(), write, killing).await;
    let began = Instant::now();
    spawn::start_ready(layout, node, RECOVERY_TIMEOUT, print_note).await?;
    catch_up(client, &node.client).await?;
    Ok(Round {
        node: leader,
        outage: outcome.map_err(Error::failed)?,
        catch_up_time: began.elapsed(),
    })
}

/// Wait until all nodes agree on a leader, and return its id.
async fn leader(client: &Client) -> Result<u64> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        let statuses = client.status_all().await;
        let mut leaders = statuses
            .iter()
            .map(|(_, status)| status.as_ref().map_or(0, |status| status.leader_id));
        let first = leaders.next().unwrap_or(0);
        if first != 0 && leaders.all(|other| other == first) {
            return Ok(first);
        }
        if Instant::now() >= deadline {
            return Err(Error::unavailable("the nodes do not agree on a leader")
                .hint("all nodes must be running; check with `snakepit cluster status`"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Wait until a node has applied all entries that are committed now.
async fn catch_up(client: &Client, address: &str) -> Result {
    let node = client.at(&address.parse()?)?;
    let statuses = client.status_all().await.into_iter();
    let committed_index = statuses
        .filter_map(|(_, status)| status.ok())
        .map(|status| status.committed_index)
        .max();
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while node.status().await?.applied_index < committed_index.unwrap_or(0) {
        if Instant::now() >= deadline {
            return Err(failed!("the node at {address} is not catching up"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
