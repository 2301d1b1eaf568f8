//! Runs the benchmark of `snakepit bench` against etcd, with the same load generator.
//!
//! `etcd_bench load --endpoints A,B,C [--op set,get] [--clients 1,64,256] [--value-bytes 256] [--duration 10]
//! [--warmup 2] [--connections N] [--target any|leader|followers]`
//!
//! Times are in seconds. The output is JSON. `scripts/bench` uses this program.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use prost::Message;
use rand::RngExt as _;
use rand::distr::Alphanumeric;
use serde_json::Value as Json;
use snakepit_cli::load_generator::{
    self, Connections, Operation, RepeatedCall, Row, Timing, run_load,
};
use snakepit_proto::transport::Security;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

/// The same allocator as in `snakepit`.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The messages and fields of etcd's public API that this benchmark uses.
#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bool, tag = "7")]
    serializable: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

#[derive(Clone, PartialEq, Message)]
struct PutResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
    #[prost(int64, tag = "4")]
    count: i64,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "2")]
    create_revision: i64,
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(int64, tag = "4")]
    version: i64,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

fn main() -> Result<(), AnyError> {
    let mut arguments = std::env::args().skip(1);
    let verb = arguments.next().unwrap_or_default();
    let mut flags = BTreeMap::new();
    while let Some(name) = arguments.next() {
        let value = arguments.next().ok_or(format!("{name} has no value"))?;
        flags.insert(name, value);
    }
    let flags = Flags(flags);
    let clients_max = flags.clients()?.into_iter().max().unwrap_or(1);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(load_generator::threads(clients_max))
        .enable_all()
        .build()?;
    let results = match verb.as_str() {
        "load" => runtime.block_on(measure(&flags))?,
        _ => return Err("the first argument must be load".into()),
    };
    writeln!(std::io::stdout(), "{results:#}")?;
    Ok(())
}

struct Flags(BTreeMap<String, String>);

impl Flags {
    fn text<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        self.0.get(name).map_or(default, String::as_str)
    }

    fn list<T: std::str::FromStr<Err: std::error::Error + Send + Sync + 'static>>(
        &self,
        name: &str,
        default: &str,
    ) -> Result<Vec<T>, AnyError> {
        let items = self.text(name, default).split(',').map(str::parse);
        Ok(items.collect::<Result<_, _>>()?)
    }

    fn clients(&self) -> Result<Vec<usize>, AnyError> {
        self.list("--clients", "1,64,256")
    }

    fn seconds(&self, name: &str, default: &str) -> Result<Duration, AnyError> {
        Ok(Duration::try_from_secs_f64(
            self.text(name, default).parse()?,
        )?)
    }
}

/// One client, which reads or writes its own key.
struct Client {
    get: bool,
    caller: RepeatedCall,
}

impl Client {
    fn new(get: bool, channel: Channel, number: usize, value: &[u8]) -> Self {
        let key = format!("bench-v{number}").into_bytes();
        let caller = if get {
            let message = RangeRequest {
                key,
                serializable: false,
            };
            RepeatedCall::new(channel, RANGE, &message)
        } else {
            let message = PutRequest {
                key,
                value: value.to_vec(),
            };
            RepeatedCall::new(channel, PUT, &message)
        };
        Self { get, caller }
    }
}

impl Operation for Client {
    async fn run(&mut self) -> Result<(), String> {
        if !self.get {
            return self.caller.call::<PutResponse>().await.map(drop);
        }
        let response: RangeResponse = self.caller.call().await?;
        if response.kvs.len() == 1 {
            Ok(())
        } else {
            Err("not_found".to_owned())
        }
    }
}

async fn measure(flags: &Flags) -> Result<Json, AnyError> {
    let addresses = target_addresses(flags).await?;
    let counts = flags.clients()?;
    let value_bytes: usize = flags.text("--value-bytes", "256").parse()?;
    let connection_count = flags
        .0
        .get("--connections")
        .map(|text| text.parse())
        .transpose()?;
    let timing = Timing {
        warmup: flags.seconds("--warmup", "2")?,
        duration: flags.seconds("--duration", "10")?,
        timeout: OPERATION_TIMEOUT,
    };
    let value: Vec<u8> = rand::rng()
        .sample_iter(Alphanumeric)
        .take(value_bytes)
        .collect();
    let clients_max = counts.iter().copied().max().unwrap_or(1);
    let all_connections = Connections::new(&addresses, clients_max, None, &Security::Plain)?;
    for number in 0..clients_max {
        Client::new(false, all_connections.for_client(number), number, &value)
            .run()
            .await?;
    }
    let mut rows = Vec::new();
    for op in flags.text("--op", "set,get").split(',') {
        for count in &counts {
            let connections =
                Connections::new(&addresses, *count, connection_count, &Security::Plain)?;
            let clients = (0..*count)
                .map(|number| {
                    Client::new(op == "get", connections.for_client(number), number, &value)
                })
                .collect();
            let tally = run_load(clients, timing, std::future::pending()).await;
            rows.push(Row::new(
                op,
                *count,
                value_bytes,
                connections.count(),
                tally,
            ));
        }
    }
    Ok(serde_json::to_value(rows)?)
}

/// Addresses of the members that receive the requests, as selected by `--target`.
async fn target_addresses(flags: &Flags) -> Result<Vec<String>, AnyError> {
    let mut addresses: Vec<String> = flags.list("--endpoints", "127.0.0.1:2379")?;
    match flags.text("--target", "any") {
        "any" => {}
        "leader" => addresses = vec![addresses.swap_remove(leader(&addresses).await?)],
        "followers" => drop(addresses.remove(leader(&addresses).await?)),
        other => {
            return Err(format!("invalid --target {other}: use any, leader or followers").into());
        }
    }
    Ok(addresses)
}

async fn status(address: &str) -> Option<StatusResponse> {
    let connections = Connections::new(&[address.to_owned()], 1, None, &Security::Plain).ok()?;
    let channel = connections.for_client(0);
    let mut caller = RepeatedCall::new(channel, STATUS, &StatusRequest {});
    let response = tokio::time::timeout(Duration::from_secs(1), caller.call()).await;
    response.ok()?.ok()
}

/// Wait until all members agree on a leader, and return the position of its address.
async fn leader(addresses: &[String]) -> Result<usize, AnyError> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while Instant::now() < deadline {
        let requests = addresses.iter().map(|address| status(address));
        let statuses = futures_util::future::join_all(requests).await;
        let leader_id =
            |status: &Option<StatusResponse>| status.as_ref().map_or(0, |status| status.leader);
        let first = leader_id(&statuses[0]);
        let member_id = |status: &Option<StatusResponse>| {
            status
                .as_ref()
                .and_then(|status| status.header.as_ref())
                .map(|header| header.member_id)
        };
        let agreed = first != 0 && statuses.iter().all(|status| leader_id(status) == first);
        if agreed
            && let Some(number) = statuses
                .iter()
                .position(|status| member_id(status) == Some(first))
        {
            return Ok(number);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err("the members do not agree on a leader".into())
}
