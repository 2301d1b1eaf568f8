//! `snakepit bench`: measures the throughput, latency and failover time of a cluster.

mod client;
mod failover;
mod measure;
mod workload;

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

use crate::input::{ConsistencyArg, duration};
use crate::{Context, Error, Result, load_generator};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Operations to measure, in this order
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "set,get",
        value_name = "OP,…"
    )]
    op: Vec<Op>,
    /// Numbers of concurrent clients; each number is measured separately
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "1,64,256",
        value_name = "N,…",
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    clients: Vec<u32>,
    /// Size of a value in bytes
    #[arg(long, default_value_t = 256, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    value_bytes: u32,
    /// Duration of each measurement
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    duration: Duration,
    /// Warm-up time before each measurement
    #[arg(long, default_value = "2s", value_parser = duration, value_name = "TIME")]
    warmup: Duration,
    /// Number of sessions that the clients share [default: one per 8 clients]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000), value_name = "N")]
    sessions: Option<u32>,
    /// Read consistency level
    // The same type as the global option, because clap passes the value of one on to the other.
    #[arg(long, default_value = "linearizable", value_name = "LEVEL")]
    consistency: ConsistencyArg,
    /// Nodes to send requests to
    #[arg(long, default_value = "any", value_name = "NODES")]
    target: Target,
    /// Total number of gRPC connections [default: one per 32 clients, at least one per node]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000), value_name = "N")]
    connections: Option<u32>,
    /// Number of load generator threads [default: one per CPU, at most one per client]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_024), value_name = "N")]
    threads: Option<u32>,
    /// Tool for `call`; it must take a single parameter named `value`
    #[arg(long, default_value = "echo", value_name = "TOOL")]
    tool: String,
    /// Keep the sessions that the benchmark creates
    #[arg(long)]
    keep: bool,
    /// How many times `failover` kills the leader
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=1_000), value_name = "N")]
    rounds: u32,
    /// Directory of the local cluster for `failover` [default: same as for `snakepit cluster`]
    #[arg(long, env = "SNAKEPIT_CLUSTER_DIR", value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Args {
    /// Number of threads of the async runtime.
    pub(crate) fn threads(&self) -> usize {
        let threads = self.threads.map(|count| count as usize);
        threads.unwrap_or_else(|| load_generator::threads(self.clients_max()))
    }

    /// The largest number of clients.
    fn clients_max(&self) -> usize {
        self.clients.iter().max().map_or(1, |count| *count as usize)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Op {
    /// Set a variable
    Set,
    /// Read a variable
    Get,
    /// Call a tool
    Call,
    /// Kill the leader of a local cluster and wait for the next write
    Failover,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Target {
    /// Round-robin over all given nodes
    Any,
    /// Only the leader
    Leader,
    /// Only followers
    Followers,
}

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    if args.op.contains(&Op::Failover) {
        if args.op.len() > 1 {
            let message = "failover cannot be combined with other operations";
            return Err(Error::usage(message).hint("remove the other operations"));
        }
        return failover::run(context, &args).await;
    }
    measure::run(context, &args).await
}
