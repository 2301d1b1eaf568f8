//! Workers that are replaced under load, and a pool with many workers.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use snakepit_client::{Client, Worker, WorkerAction};
use snakepit_cluster_tests::cluster::CLEANUP_TIMEOUT;
use snakepit_cluster_tests::tools::{Lines, call, definition, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, eventually, processes, within};
use tokio::task::{JoinHandle, JoinSet};

const CLIENTS: u64 = 8;
const WORKERS: u32 = 3;
/// The environment variable that all processes of one run of a node have in common.
const INSTANCE: &str = "SNAKEPIT_INSTANCE";
/// Time limit for the start of up to a hundred workers, on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(240);

/// Clients that call a tool repeatedly until they are stopped.
struct Callers {
    stop: Arc<AtomicBool>,
    callers: JoinSet<(u64, BTreeSet<String>)>,
}

impl Callers {
    fn begin(client: &Client, path: PathBuf) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut callers = JoinSet::new();
        for caller in 0..CLIENTS {
            let (client, stop, path) = (client.clone(), stop.clone(), path.clone());
            callers.spawn(async move {
                let (mut calls, mut workers) = (0, BTreeSet::new());
                while !stop.load(Ordering::Relaxed) {
                    let line = format!("{caller}-{calls}");
                    let append = call("append", json!({"path": path, "line": line, "ms": 2}));
                    workers.insert(run_tool(&client, append).await.worker_id);
                    calls += 1;
                }
                (calls, workers)
            });
        }
        Self { stop, callers }
    }

    /// Stop the clients. Returns the number of calls, and the workers that ran them. Panics if a call failed.
    async fn end(mut self) -> (u64, BTreeSet<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let (mut calls, mut workers) = (0, BTreeSet::new());
        while let Some(result) = self.callers.join_next().await {
            let (count, workers_of_caller) = result.expect("no call fails");
            calls += count;
            workers.extend(workers_of_caller);
        }
        (calls, workers)
    }
}

/// Poll the pool until `stop` is set. Returns the smallest number of ready workers.
fn watch_ready(client: Client, stop: Arc<AtomicBool>) -> JoinHandle<u32> {
    tokio::spawn(async move {
        let mut fewest = u32::MAX;
        while !stop.load(Ordering::Relaxed) {
            let pools = client.list_pools().await.expect("the node responds").value;
            fewest = fewest.min(pools[0].ready);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        fewest
    })
}

fn assert_each_once(lines: &Lines, calls: u64) {
    let counts = lines.counts();
    assert_eq!(counts.len() as u64, calls);
    assert!(counts.values().all(|count| *count == 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recycling_workers_does_not_affect_calls() {
    let spec = Spec::nodes(1)
        .workers(WORKERS as usize)
        .adapter("busy")
        .pool("recycle_calls", 50)
        .pool("queue_timeout_ms", 60_000);
    let cluster = Cluster::start(spec).await;
    let (client, lines) = (cluster.client_of(1), Lines::default());
    let stop = Arc::new(AtomicBool::new(false));
    let watcher = watch_ready(client.clone(), stop.clone());
    let callers = Callers::begin(&client, lines.path());
    let recycled = within(
        Duration::from_secs(90),
        "each worker was replaced several times",
        || async {
            let workers = cluster.workers_of(1, "default").await?;
            if workers.iter().all(|worker| worker.restarts >= 2) {
                Ok(workers)
            } else {
                Err(format!("{workers:?}"))
            }
        },
    )
    .await;
    let (calls, workers) = callers.end().await;
    stop.store(true, Ordering::Relaxed);
    let fewest = watcher.await.unwrap();
    println!(
        "{calls} calls by {} workers, at least {fewest} ready",
        workers.len()
    );
    assert_each_once(&lines, calls);
    assert!(fewest >= WORKERS, "only {fewest} were ready at a time");
    let restarts: u32 = recycled.iter().map(|worker| worker.restarts).sum();
    assert!(
        workers.len() as u32 >= restarts,
        "{} workers, {restarts} restarts",
        workers.len()
    );
    let pool = cluster.pool(1, "default").await.unwrap();
    assert_eq!(
        (pool.calls_lost, pool.calls_refused, pool.queue_timeouts),
        (0, 0, 0),
        "{pool:?}"
    );
    assert_eq!(pool.problem, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarting_workers_does_not_affect_calls() {
    let spec = Spec::nodes(1)
        .workers(WORKERS as usize)
        .adapter("busy")
        .pool("queue_timeout_ms", 60_000);
    let cluster = Cluster::start(spec).await;
    let (client, lines) = (cluster.client_of(1), Lines::default());
    let stop = Arc::new(AtomicBool::new(false));
    let watcher = watch_ready(client.clone(), stop.clone());
    let callers = Callers::begin(&client, lines.path());
    let ids = |workers: &[Worker]| -> BTreeSet<String> {
        workers.iter().map(|worker| worker.id.clone()).collect()
    };
    let mut replacements = BTreeSet::new();
    for _ in 0..2 {
        let before = ids(&cluster.workers_of(1, "default").await.unwrap());
        let restarted = client
            .control_workers(WorkerAction::Restart, "", "default")
            .await;
        let restarted: BTreeSet<_> = restarted.unwrap().value.into_iter().collect();
        assert_eq!(restarted, before);
        let replaced = cluster
            .workers_when(1, "default", "all are replaced", |workers| {
                let serving = |worker: &Worker| ["ready", "busy"].contains(&worker.state.as_str());
                ids(workers).is_disjoint(&before) && workers.iter().all(serving)
            })
            .await;
        replacements.extend(ids(&replaced));
    }
    let (calls, workers) = callers.end().await;
    stop.store(true, Ordering::Relaxed);
    let fewest = watcher.await.unwrap();
    println!(
        "{calls} calls by {} workers, at least {fewest} ready",
        workers.len()
    );
    assert_each_once(&lines, calls);
    assert!(fewest >= WORKERS, "only {fewest} were ready at a time");
    assert_eq!(replacements.len(), 2 * WORKERS as usize, "{replacements:?}");
    let unknown = client
        .control_workers(WorkerAction::Restart, "nobody", "")
        .await;
    assert_eq!(unknown.unwrap_err().kind(), "invalid");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_workers_start_in_batches_and_end_with_their_node() {
    const BATCH: usize = 3;
    // Number of workers: `SNAKEPIT_POOL_SIZE`, or six batches.
    let size: u32 = std::env::var("SNAKEPIT_POOL_SIZE").map_or(18, |size| {
        size.parse().expect("SNAKEPIT_POOL_SIZE is a number")
    });
    let other = Cluster::start(Spec::nodes(1).workers(1).adapter("busy")).await;
    let bystanders = other.workers_of(1, "default").await.unwrap();
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    let client = cluster.client_of(1);
    let settings = json!({"start_batch": BATCH, "start_timeout_ms": 200_000});
    let settings = definition("busy", size as usize, settings);
    client.put_pool("many", &settings, 0, true).await.unwrap();
    let (began, mut starting_max, mut waiting_max) = (Instant::now(), 0, 0);
    let ready = loop {
        let pool = cluster.pool(1, "many").await;
        let workers = cluster.workers_of(1, "many").await.unwrap_or_default();
        let count = |state: &str| {
            let matches = |worker: &&Worker| worker.state == state && worker.pid > 0;
            workers.iter().filter(matches).count()
        };
        let (ready, starting) = (count("ready"), count("starting"));
        starting_max = starting_max.max(starting);
        if let Ok(pool) = &pool {
            // For a moment, a worker that has just started is counted together with the next one.
            assert!(pool.starting as usize <= 2 * BATCH, "{pool:?}");
            waiting_max = waiting_max.max(pool.waiting);
        }
        if ready == size as usize && pool.is_ok_and(|pool| pool.ready == size) {
            break workers;
        }
        assert!(
            began.elapsed() < START_TIMEOUT,
            "{ready} are ready, {starting} are starting"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    println!("at most {starting_max} were starting");
    assert!(
        waiting_max > size / 2,
        "only {waiting_max} workers waited for their start"
    );
    assert!(
        starting_max <= BATCH,
        "{starting_max} processes started at the same time"
    );
    let pids: BTreeSet<_> = ready.iter().map(|worker| worker.pid).collect();
    assert_eq!(pids.len(), size as usize);
    assert!(ready.iter().all(|worker| worker.restarts == 0), "{ready:?}");

    let child = run_tool(&client, call("leave_behind", json!({}))).await;
    let child = child.outcome.unwrap().as_u64().unwrap() as u32;
    let instance = processes::variable(ready[0].pid, INSTANCE).expect("workers have it");
    let before = processes::with_variable(INSTANCE, &instance, &[]);
    assert!(before.len() > size as usize, "{}", before.len());
    assert!(
        before.iter().any(|process| process.pid == child),
        "{child} does not have it"
    );

    cluster.kill(&[1]);
    let remaining = tokio::task::spawn_blocking(move || {
        let began = Instant::now();
        loop {
            let child = processes::with_variable(INSTANCE, &instance, &[]);
            if child.is_empty() || began.elapsed() > CLEANUP_TIMEOUT {
                return child;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    let remaining = remaining.await.unwrap();
    assert!(
        remaining.is_empty(),
        "still running {CLEANUP_TIMEOUT:?} after their node: {remaining:?}"
    );
    assert!(!processes::is_alive(child));
    let after = other.workers_of(1, "default").await.unwrap();
    let identity = |worker: &Worker| (worker.pid, worker.id.clone(), worker.restarts);
    assert_eq!(
        after.iter().map(identity).collect::<Vec<_>>(),
        bystanders.iter().map(identity).collect::<Vec<_>>()
    );
    run_tool(&other.client_of(1), call("echo", json!({}))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn processes_that_a_worker_started_end_with_it() {
    let cluster = Cluster::start(Spec::nodes(1).workers(1).adapter("busy")).await;
    let client = cluster.client_of(1);
    let child = run_tool(&client, call("leave_behind", json!({}))).await;
    let child = child.outcome.unwrap().as_u64().unwrap() as u32;
    assert!(processes::is_alive(child));
    let before = cluster.workers_of(1, "default").await.unwrap();
    client
        .control_workers(WorkerAction::Kill, &before[0].id, "")
        .await
        .unwrap();
    eventually("the process has ended", || async {
        if processes::is_alive(child) {
            Err(child)
        } else {
            Ok(())
        }
    })
    .await;
    run_tool(&client, call("echo", json!({}))).await;
}
