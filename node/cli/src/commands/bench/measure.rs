//! Measures each operation with each number of clients.

use clap::ValueEnum as _;
use snakepit_client::Client;

use super::client::BenchClient;
use super::workload::Workload;
use super::{Args, Target};
use crate::input::signals::{stop_requested, stop_signals};
use crate::load_generator::{Connections, Row, Timing, run_load};
use crate::output::{Cell, Column, Tone};
use crate::{Context, Error, Result, note};

const COLUMNS: &[Column<Row>] = &[
    ("op", "", |r| Cell::text(&r.op)),
    ("clients", "", |r| Cell::number(r.clients)),
    ("bytes", "", |r| Cell::number(r.value_bytes)),
    ("ops/s", "", |r| {
        Cell::number(format!("{:.0}", r.operations_per_s))
    }),
    ("errors", "", |r| {
        let kinds = r
            .errors
            .iter()
            .map(|(kind, count)| format!("{kind} {count}"));
        Cell::toned(kinds.collect::<Vec<_>>().join(", "), Tone::Bad)
    }),
    ("mean", "", |r| Cell::number(millis(r.latency_us["mean"]))),
    ("p50", "", |r| Cell::number(millis(r.latency_us["p50"]))),
    ("p90", "", |r| Cell::number(millis(r.latency_us["p90"]))),
    ("p99", "", |r| Cell::number(millis(r.latency_us["p99"]))),
    ("p99.9", "", |r| Cell::number(millis(r.latency_us["p99_9"]))),
    ("max", "", |r| Cell::number(millis(r.latency_us["max"]))),
];

/// Microseconds as `1.23ms`.
fn millis(us: f64) -> String {
    format!("{:.2}ms", us / 1_000.0)
}

pub(super) async fn run(context: &Context, args: &Args) -> Result {
    let client = context.client()?;
    let addresses = addresses(&client, args.target).await?;
    let stop = stop_signals()?;
    // The first Ctrl-C ends the measurement, the second one the process.
    let second = stop_requested(stop.clone(), 2);
    tokio::spawn(async move {
        second.await;
        std::process::exit(130);
    });
    let workload = Workload::create(&client, args, args.clients_max()).await?;
    let timing = Timing {
        warmup: args.warmup,
        duration: args.duration,
        timeout: client.options().timeout,
    };
    let access = &client.options().access;
    let connection_count = args.connections.map(|count| count as usize);
    let mut rows = Vec::new();
    'all: for op in &args.op {
        for count in &args.clients {
            let count = *count as usize;
            let security = access.security();
            let connections = Connections::new(&addresses, count, connection_count, security);
            let connections = connections.map_err(Error::failed)?;
            let clients = (0..count).map(|number| {
                let channel = connections.for_client(number);
                BenchClient::new(*op, channel, &workload, number, args).with_access(access)
            });
            let stopped = stop_requested(stop.clone(), 1);
            let tally = run_load(clients.collect(), timing, stopped).await;
            let name = op.to_possible_value().unwrap_or_default();
            let bytes = workload.value.len();
            rows.push(Row::new(
                name.get_name(),
                count,
                bytes,
                connections.count(),
                tally,
            ));
            if *stop.borrow() > 0 {
                note!("stopped; the results are incomplete");
                break 'all;
            }
        }
    }
    if args.keep {
        note!("kept the sessions bench-{}-…", workload.run_id);
    } else {
        workload.delete(&client).await;
    }
    match context.is_json() {
        true => context.json(&rows),
        false => context.table(COLUMNS, &rows),
    }
}

/// Addresses of the target nodes. If the target is a role, nodes that do not respond are left out.
async fn addresses(client: &Client, target: Target) -> Result<Vec<String>> {
    let role = match target {
        Target::Any => return Ok(client.endpoints().iter().map(ToString::to_string).collect()),
        Target::Leader => "leader",
        Target::Followers => "follower",
    };
    let statuses = client.status_all().await.into_iter();
    let has_role = statuses.filter(|(_, status)| status.as_ref().is_ok_and(|s| s.role == role));
    let addresses: Vec<_> = has_role.map(|(endpoint, _)| endpoint.to_string()).collect();
    if addresses.is_empty() {
        let message = format!("none of the given nodes is a {role}");
        return Err(Error::unavailable(message).hint("pass all nodes with --endpoints"));
    }
    Ok(addresses)
}
