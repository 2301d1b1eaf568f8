//! Calls while many workers are killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rustix::process::Signal;
use snakepit_client::{Client, ClientOptions, Pool};
use snakepit_cluster_tests::tools::{Lines, not_done, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, processes, seed};
use tokio::task::JoinSet;

use super::{WORKERS, append, with_fast_restarts};

/// Number of workers to kill at the same time, on all nodes together.
const KILLED_AT_ONCE: usize = 6;
/// Time limit for losing this number of calls.
const STORM_TIMEOUT: Duration = Duration::from_secs(150);

/// Number of calls that must lose their worker in each test.
fn lost_calls() -> u64 {
    seed::rounds(60) as u64
}

/// Kill busy workers on all nodes, a few at a time, until [`lost_calls`] calls are lost or `kills_max` workers are
/// killed. Returns the number of killed workers.
async fn kill_busy(
    cluster: &Cluster,
    lost: &AtomicU64,
    kills_max: u64,
    random: &mut StdRng,
) -> u64 {
    let (began, mut kills) = (Instant::now(), 0);
    while lost.load(Ordering::Relaxed) < lost_calls() && kills < kills_max {
        assert!(
            began.elapsed() < STORM_TIMEOUT,
            "{kills} kills, and only {lost:?} lost calls"
        );
        let mut busy = Vec::new();
        for id in cluster.ids() {
            let workers = cluster.workers_of(id, "default").await.unwrap_or_default();
            busy.extend(workers.into_iter().filter(|worker| worker.running > 0));
        }
        busy.shuffle(random);
        for worker in busy.into_iter().take(KILLED_AT_ONCE) {
            kills += u64::from(processes::signal(worker.pid, Signal::KILL));
        }
    }
    kills
}

/// Whether a call ran, according to its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallOutcome {
    Done,
    Maybe,
    Not,
}

/// Start callers on all nodes. Each makes one call after the other until `stop` is set, and returns the results.
fn callers<T, F>(
    cluster: &Cluster,
    stop: &Arc<AtomicBool>,
    call: impl Fn(Client, String) -> F + Clone + Send + 'static,
) -> JoinSet<Vec<T>>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let mut callers = JoinSet::new();
    for caller in 0..18_u64 {
        let client = cluster.client_from(1 + caller % 3, ClientOptions::default());
        let (stop, call) = (stop.clone(), call.clone());
        callers.spawn(async move {
            let mut results = Vec::new();
            for number in 0.. {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                results.push(call(client.clone(), format!("{caller}-{number}")).await);
            }
            results
        });
    }
    callers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_call_runs_twice_while_workers_are_killed() {
    let seed = seed::choose();
    let cluster = Cluster::start(with_fast_restarts(Spec::nodes(3))).await;
    let lines = Lines::default();
    let (lost, stop) = (
        Arc::new(AtomicU64::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    let mut callers = {
        let (lost, path) = (lost.clone(), lines.path());
        callers(&cluster, &stop, move |client, line| {
            let (lost, path) = (lost.clone(), path.clone());
            async move {
                let outcome = match client.call_tool(append("append", &path, &line, 60)).await {
                    Ok(answer) => {
                        assert!(answer.value.outcome.is_ok(), "{answer:?}");
                        assert_eq!(answer.value.attempts, 1, "{answer:?}");
                        CallOutcome::Done
                    }
                    Err(error) if not_done(&error) => CallOutcome::Not,
                    Err(_) => {
                        lost.fetch_add(1, Ordering::Relaxed);
                        CallOutcome::Maybe
                    }
                };
                (line, outcome)
            }
        })
    };
    let kills = kill_busy(&cluster, &lost, u64::MAX, &mut seed::random(seed, 1)).await;
    stop.store(true, Ordering::Relaxed);
    let mut results = Vec::new();
    while let Some(result) = callers.join_next().await {
        results.extend(result.unwrap());
    }
    let counts = lines.counts();
    let count = |expected: CallOutcome| {
        results
            .iter()
            .filter(|(_, outcome)| *outcome == expected)
            .count()
    };
    println!(
        "{kills} kills, {} calls: {} done, {} maybe, {} not",
        results.len(),
        count(CallOutcome::Done),
        count(CallOutcome::Maybe),
        count(CallOutcome::Not)
    );
    assert_eq!(
        counts.values().sum::<usize>(),
        counts.len(),
        "a call ran twice"
    );
    for (line, outcome) in &results {
        let occurrences = counts.get(line).copied().unwrap_or(0);
        let is_consistent = match outcome {
            CallOutcome::Done => occurrences == 1,
            CallOutcome::Maybe => occurrences <= 1,
            CallOutcome::Not => occurrences == 0,
        };
        assert!(
            is_consistent,
            "seed {seed}: call {line} is {outcome:?}, but ran {occurrences} times"
        );
    }
    for id in cluster.ids() {
        let is_complete = |pool: &Pool| pool.ready as usize == WORKERS && pool.running == 0;
        cluster
            .pool_when(id, "default", "all workers run again", is_complete)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotent_calls_succeed_while_workers_are_killed() {
    let seed = seed::choose();
    let cluster = Cluster::start(with_fast_restarts(Spec::nodes(3))).await;
    let lines = Lines::default();
    let (retried, stop) = (
        Arc::new(AtomicU64::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    let mut callers = {
        let (retried, path) = (retried.clone(), lines.path());
        callers(&cluster, &stop, move |client, line| {
            let (retried, path) = (retried.clone(), path.clone());
            async move {
                let answer = run_tool(&client, append("append_again", &path, &line, 60)).await;
                retried.fetch_add(u64::from(answer.attempts) - 1, Ordering::Relaxed);
                line
            }
        })
    };
    let kills = kill_busy(&cluster, &retried, lost_calls(), &mut seed::random(seed, 1)).await;
    stop.store(true, Ordering::Relaxed);
    let mut called = Vec::new();
    while let Some(result) = callers.join_next().await {
        called.extend(result.unwrap_or_else(|error| panic!("seed {seed}: {error}")));
    }
    let retried = retried.load(Ordering::Relaxed);
    println!("{kills} kills, {} calls, {retried} retries", called.len());
    assert!(retried > 0, "no call was lost");
    let counts = lines.counts();
    assert!(called.iter().all(|line| counts.contains_key(line)));
}
