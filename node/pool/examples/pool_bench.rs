//! Measures calls per second of a pool, without the rest of the node:
//!
//! ```text
//! cargo run --release -p snakepit-pool --example pool_bench -- [--worker fake|python] [--workers 2]
//!     [--slots 1] [--callers 128] [--seconds 3] [--tool echo] [--credits 32]
//! ```
//!
//! A fake worker is this program itself: it connects to the node and answers at once. With `--worker python`,
//! set the interpreter with `SNAKEPIT_PYTHON`.

#![allow(clippy::print_stdout)]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use prost::Message as _;
use snakepit_pool as pool;
use snakepit_proto::bridge::{ExecuteToolRequest, ToolSpec};
use snakepit_proto::worker as worker_proto;
use snakepit_proto::worker::from_worker::Message as FromWorkerMessage;
use snakepit_proto::worker::to_worker::Message as ToWorkerMessage;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), AnyError> {
    if let Ok(socket) = std::env::var("SNAKEPIT_WORKER_FRAMES") {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        return runtime.block_on(fake_worker(&socket));
    }
    let mut flags = Flags::default();
    let mut arguments = std::env::args().skip(1);
    while let (Some(name), Some(value)) = (arguments.next(), arguments.next()) {
        match name.as_str() {
            "--worker" => flags.python = value == "python",
            "--workers" => flags.workers = value.parse()?,
            "--slots" => flags.slots = value.parse()?,
            "--callers" => flags.callers = value.parse()?,
            "--seconds" => flags.seconds = value.parse()?,
            "--credits" => flags.credits = value.parse()?,
            "--tool" => flags.tool = value,
            other => return Err(format!("unknown flag {other}").into()),
        }
    }
    tokio::runtime::Runtime::new()?.block_on(bench(flags))
}

struct Flags {
    python: bool,
    workers: usize,
    slots: u32,
    callers: usize,
    seconds: f64,
    credits: u32,
    tool: String,
}

impl Default for Flags {
    fn default() -> Self {
        Self {
            python: false,
            workers: 2,
            slots: 1,
            callers: 128,
            seconds: 3.0,
            credits: 32,
            tool: "echo".into(),
        }
    }
}

async fn bench(flags: Flags) -> Result<(), AnyError> {
    let folder = tempfile::tempdir()?;
    let socket = pool::socket_path(folder.path())?;
    let defaults = pool::PoolSettings::default();
    let executable = std::env::current_exe()?.to_string_lossy().into_owned();
    let settings = pool::PoolSettings {
        start: if flags.python {
            pool::Start::Fork
        } else {
            pool::Start::Spawn
        },
        concurrency: if flags.slots > 1 {
            pool::Concurrency::Thread
        } else {
            pool::Concurrency::Process
        },
        adapter: "snakepit.demo.showcase".into(),
        python: if flags.python {
            defaults.python.clone()
        } else {
            executable
        },
        size: flags.workers,
        slots: flags.slots,
        credits_per_slot: flags.credits,
        ..defaults
    };
    let pools = pool::Pools::start(vec![settings], 1, socket)?;
    let all_ready = async {
        while pools.readiness()[0].ready < flags.workers {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    if tokio::time::timeout(Duration::from_secs(30), all_ready)
        .await
        .is_err()
    {
        return Err(format!("the workers do not start: {:?}", pools.readiness()).into());
    }
    for phase in ["warm-up", "measured"] {
        let seconds = if phase == "warm-up" {
            1.0
        } else {
            flags.seconds
        };
        let end = Instant::now() + Duration::from_secs_f64(seconds);
        let started = Instant::now();
        let callers: Vec<_> = (0..flags.callers)
            .map(|_| tokio::spawn(caller(pools.clone(), flags.tool.clone(), end)))
            .collect();
        let mut times = hdrhistogram::Histogram::<u64>::new(3)?;
        for caller in callers {
            for duration in caller.await?? {
                times.record(duration)?;
            }
        }
        let rate = times.len() as f64 / started.elapsed().as_secs_f64();
        let (median, p99) = (times.value_at_quantile(0.5), times.value_at_quantile(0.99));
        println!("{phase}: {rate:.0} calls/s; median {median} µs, p99 {p99} µs");
    }
    pools
        .drain_and_stop(Instant::now() + Duration::from_secs(5))
        .await;
    Ok(())
}

async fn caller(pools: pool::Pools, tool: String, end: Instant) -> Result<Vec<u64>, AnyError> {
    let mut times = Vec::new();
    let text = prost_types::Any {
        type_url: "type.googleapis.com/snakepit.string".into(),
        value: b"\"x\"".to_vec(),
    };
    while Instant::now() < end {
        let name = if tool == "echo" { "value" } else { "ms" };
        let call = pool::ToolCall {
            call_id: "0198c0de-0000-7000-8000-000000000000".into(),
            request: ExecuteToolRequest {
                session_id: "session".into(),
                tool_name: tool.clone(),
                parameters: BTreeMap::from([(name.to_owned(), text.clone())]),
                ..Default::default()
            },
            ..Default::default()
        };
        let started = Instant::now();
        let outcome = pools.call(call).await?;
        times.push(started.elapsed().as_micros() as u64);
        if !outcome.result.success {
            return Err(format!("{:?}", outcome.result.error).into());
        }
    }
    Ok(times)
}

/// Answers each call at once.
async fn fake_worker(socket: &str) -> Result<(), AnyError> {
    let mut socket = BufReader::new(UnixStream::connect(socket).await?);
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let hello = worker_proto::Hello {
        protocol: pool::PROTOCOL,
        worker_id: variable("SNAKEPIT_WORKER_ID"),
        token: variable("SNAKEPIT_WORKER_TOKEN"),
        pid: std::process::id(),
        tools: vec![ToolSpec {
            name: "echo".into(),
            ..Default::default()
        }],
        slots: variable("SNAKEPIT_WORKER_SLOTS").parse()?,
        credits: variable("SNAKEPIT_WORKER_CREDITS").parse()?,
        ..Default::default()
    };
    send(&mut socket, FromWorkerMessage::Hello(hello)).await?;
    loop {
        let mut bytes = vec![0; socket.read_u32().await? as usize];
        socket.read_exact(&mut bytes).await?;
        match worker_proto::ToWorker::decode(&*bytes)?.message {
            Some(ToWorkerMessage::Calls(calls)) => {
                let result = |mut call: worker_proto::Call| worker_proto::Result {
                    sequence: call.sequence,
                    success: true,
                    value: call.parameters.remove("value"),
                    execution_time_us: 1,
                    ..Default::default()
                };
                let results = worker_proto::Results {
                    results: calls.calls.into_iter().map(result).collect(),
                    ..Default::default()
                };
                send(&mut socket, FromWorkerMessage::Results(results)).await?;
            }
            Some(ToWorkerMessage::Drain(_)) => {
                let goodbye = worker_proto::Goodbye {};
                return send(&mut socket, FromWorkerMessage::Goodbye(goodbye)).await;
            }
            _ => {}
        }
    }
}

async fn send(
    socket: &mut BufReader<UnixStream>,
    message: FromWorkerMessage,
) -> Result<(), AnyError> {
    let message = Some(message);
    let bytes = worker_proto::FromWorker { message }.encode_to_vec();
    let mut frame = u32::try_from(bytes.len())?.to_be_bytes().to_vec();
    frame.extend(bytes);
    Ok(socket.write_all(&frame).await?)
}
