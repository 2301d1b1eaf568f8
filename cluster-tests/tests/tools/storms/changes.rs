//! Calls of all kinds while workers are restarted, drained, resized and killed.
//!
//! Each call must end once, with its own result, or with an error that tells the truth about it. `SNAKEPIT_ROUNDS` sets
//! the number of changes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rustix::process::Signal;
use serde_json::json;
use snakepit_client::{CallAnswer, CallRequest, Client, ClientError, WorkerAction};
use snakepit_cluster_tests::tools::{Lines, call, definition, in_pool, not_done};
use snakepit_cluster_tests::{Cluster, Spec, eventually, processes, seed};
use tokio::task::JoinSet;

const CALLERS: u64 = 12;
/// Number of calls to wait for between two changes.
const CALLS_PER_ROUND: usize = 50;
const ROUNDS: usize = 16;
/// Each pool with its slots. Its name is also its `concurrency`.
const POOLS: [(&str, u32); 3] = [("process", 1), ("thread", 4), ("asyncio", 8)];

/// How long a caller waits for its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Patience {
    Unlimited,
    Deadline,
    /// The caller leaves before the call has ended.
    Leaves,
}

#[derive(Debug)]
struct EndedCall {
    line: String,
    patience: Patience,
    /// None if the caller left.
    result: Option<Result<CallAnswer, ClientError>>,
}

fn settings(slots: u32, concurrency: &str, size: usize, version: usize) -> String {
    let settings = json!({
        "concurrency": concurrency,
        "slots": slots,
        "env": {"VERSION": version.to_string()},
        "cancel_grace_ms": 1_000,
        // Replaced workers must finish their calls all the same.
        "drain_timeout_ms": 10,
        "queue_timeout_ms": 60_000,
        "breaker_failures": 0,
        "taint_crashes": 0,
        "backoff_min_ms": 5,
        "backoff_max_ms": 20,
    });
    definition("busy", size, settings)
}

async fn make_call(client: &Client, path: PathBuf, line: String, random: &mut StdRng) -> EndedCall {
    let tool = ["trace", "trace_async"][random.random_range(0..2)];
    let ms = match random.random_range(0..10) {
        0..6 => 0,
        6..9 => random.random_range(1..40),
        _ => random.random_range(100..1_400),
    };
    let (pool, _) = POOLS[random.random_range(0..POOLS.len())];
    let limit = Duration::from_millis(random.random_range(5..60));
    let mut request = in_pool(
        call(tool, json!({"path": path, "line": line, "ms": ms})),
        pool,
    );
    let patience = match random.random_range(0..10) {
        0 => Patience::Leaves,
        1 => Patience::Deadline,
        _ => Patience::Unlimited,
    };
    if patience == Patience::Deadline {
        request.deadline = Some(limit);
    }
    let response = run(client, request);
    let result = match patience {
        Patience::Leaves => tokio::time::timeout(limit, response).await.ok(),
        _ => Some(response.await),
    };
    EndedCall {
        line,
        patience,
        result,
    }
}

async fn run(client: &Client, request: CallRequest) -> Result<CallAnswer, ClientError> {
    Ok(client.call_tool(request).await?.value)
}

/// Change the workers of a random pool in a random way.
async fn change(cluster: &Cluster, round: usize, random: &mut StdRng) {
    let (pool, slots) = *POOLS.choose(random).expect("there are pools");
    let client = cluster.client_of(1);
    let workers = cluster.workers_of(1, pool).await.unwrap_or_default();
    let worker = workers.choose(random);
    match (random.random_range(0..5), worker) {
        (0, _) => {
            let restarted = client.control_workers(WorkerAction::Restart, "", pool);
            drop(restarted.await);
        }
        (1, Some(worker)) => {
            let drained = client.control_workers(WorkerAction::Drain, &worker.id, pool);
            drop(drained.await);
        }
        (2, Some(worker)) if worker.pid > 0 => {
            processes::signal(worker.pid, Signal::KILL);
        }
        _ => {
            let definition = settings(slots, pool, random.random_range(1..4), round);
            let changed = client.put_pool(pool, &definition, 0, false).await;
            changed.expect("the settings are valid");
        }
    }
}

/// Check that the outcome of a call is true. `runs` is the number of times that its tool has begun.
fn check(ended: &EndedCall, runs: usize) -> Result<(), &'static str> {
    if runs > 1 {
        return Err("it ran more than once");
    }
    match &ended.result {
        None => Ok(()),
        Some(Ok(answer)) if answer.outcome != Ok(json!(ended.line)) => Err("the result is wrong"),
        Some(Ok(_)) if runs == 0 => Err("it has a result, but did not run"),
        Some(Err(error)) if not_done(error) && runs > 0 => Err("it ran"),
        Some(Err(error)) if ended.patience == Patience::Unlimited => {
            let was_killed = error.message().contains("killed by signal 9 (SIGKILL)");
            was_killed.then_some(()).ok_or("nobody has ended it")
        }
        Some(_) => Ok(()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_ends_once_and_truthfully_while_workers_change() {
    let seed = seed::choose();
    let rounds = seed::rounds(ROUNDS);
    let cluster = Cluster::start(Spec::nodes(1)).await;
    for (pool, slots) in POOLS {
        let settings = settings(slots, pool, 2, 0);
        cluster.put_pool(pool, &settings, &[1]).await;
    }
    let lines = Lines::default();
    let (stop, count) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicUsize::new(0)),
    );
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let (client, path) = (cluster.client_of(1), lines.path());
        let (stop, count) = (stop.clone(), count.clone());
        let mut random = seed::random(seed, 1 + caller);
        callers.spawn(async move {
            let mut calls = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                let line = format!("{caller}-{}", calls.len());
                calls.push(make_call(&client, path.clone(), line, &mut random).await);
                count.fetch_add(1, Ordering::Relaxed);
            }
            calls
        });
    }
    let mut random = seed::random(seed, 0);
    for round in 1..=rounds {
        change(&cluster, round, &mut random).await;
        eventually("the calls go on", || async {
            let calls = count.load(Ordering::Relaxed);
            (calls >= round * CALLS_PER_ROUND)
                .then_some(())
                .ok_or(calls)
        })
        .await;
    }
    stop.store(true, Ordering::Relaxed);
    let calls: Vec<_> = callers.join_all().await.into_iter().flatten().collect();
    for (pool, _) in POOLS {
        let is_idle = |pool: &snakepit_client::Pool| {
            pool.running == 0
                && pool.queued == 0
                && pool.draining == 0
                && pool.ready == pool.desired
        };
        cluster
            .pool_when(1, pool, "all calls have ended", is_idle)
            .await;
    }
    let runs = lines.counts();
    let count = |patience| {
        calls
            .iter()
            .filter(|call| call.patience == patience)
            .count()
    };
    let with_result = calls
        .iter()
        .filter(|call| matches!(call.result, Some(Ok(_))));
    println!(
        "{} calls, {} with a result, {} with a deadline, {} abandoned",
        calls.len(),
        with_result.count(),
        count(Patience::Deadline),
        count(Patience::Leaves)
    );
    for call in &calls {
        let runs = runs.get(&call.line).copied().unwrap_or(0);
        if let Err(problem) = check(call, runs) {
            panic!("seed {seed}: {problem}: {call:?}, {runs} runs");
        }
    }
}
