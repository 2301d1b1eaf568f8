//! The runner, the finder and the sweeper of jobs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use snakepit_machine::{
    Body, JOB_LOSSES_MAX, JobRow, JobRows as _, JobState, PauseJobs, Replace, StopJobs, StoppedJob,
    SubmitJob,
};

use crate::cluster::*;
use crate::job_workers::{NEVER, Tools, commit_jobs};
use crate::snapshots::{short_log, write_until_purged};

const SHORT: Duration = Duration::from_secs(2);

/// A job that begins at most once.
fn once(name: &str) -> SubmitJob {
    SubmitJob {
        name: name.into(),
        tool: "tool".into(),
        key: "key".into(),
        digest: vec![1; 32],
        ..SubmitJob::default()
    }
}

fn repeatable(name: &str) -> SubmitJob {
    let mut job = once(name);
    job.options.idempotent = Some(true);
    job
}

fn delayed(name: &str, delay_ms: u64) -> SubmitJob {
    SubmitJob {
        delay_ms,
        ..once(name)
    }
}

fn pause(node: u64, paused: bool) -> Body {
    Body::PauseJobs(PauseJobs {
        node,
        paused,
        reason: String::new(),
    })
}

async fn submit_as(cluster: &Cluster, principal: &str, jobs: impl IntoIterator<Item = SubmitJob>) {
    let body = commit_jobs(jobs.into_iter().collect(), None);
    let mut submit = command(&uuid::Uuid::new_v4().to_string(), body);
    submit.origin.principal.name = principal.into();
    let proposed = cluster.propose(cluster.running()[0], submit).await;
    proposed.unwrap().outcome.unwrap();
}

async fn submit(cluster: &Cluster, jobs: impl IntoIterator<Item = SubmitJob>) {
    submit_as(cluster, "", jobs).await;
}

/// Wait until a job has a state, and return its row.
async fn reaches(cluster: &Cluster, name: &str, state: JobState) -> Arc<JobRow> {
    let (store, mut row) = (cluster.store(cluster.running()[0]), None);
    eventually(&format!("job {name} is {state:?}"), || {
        row = store.rows().job("s", name).unwrap();
        row.as_ref().is_some_and(|row| row.state() == state)
    })
    .await;
    row.unwrap()
}

async fn assert_lost(cluster: &Cluster, name: &str, cause: &str) {
    let row = reaches(cluster, name, JobState::Failed).await;
    let ending = row.ending.as_ref().unwrap();
    assert_eq!(ending.call_outcome, "lost");
    for part in [cause, "idempotent=True", "job retry"] {
        assert!(ending.reason.contains(part), "{}", ending.reason);
    }
}

/// Submit a job of each kind that runs until it is released, and wait until both run.
async fn hold_two(cluster: &Cluster, tools: &Tools) {
    submit(cluster, [once("hold-once"), repeatable("hold-again")]).await;
    let both_run = || tools.runs("hold-once") && tools.runs("hold-again");
    eventually("both jobs run", both_run).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_job_begins_once_and_idle_nodes_do_not_look_for_any() {
    let (cluster, tools) = (Cluster::form(no_timeouts()).await, Arc::<Tools>::default());
    for id in IDS {
        tools.start(&cluster, id, 2, NEVER);
    }
    for id in IDS {
        cluster.write(id, set("v")).await;
    }
    cluster.wait_until_equal().await;
    assert_eq!(tools.looks_at_pools.load(Ordering::SeqCst), 0);

    // More timers than one sweep wakes.
    let job = |number: u32| match number % 10 {
        0 => once(&number.to_string()),
        _ => SubmitJob {
            delay_ms: 300,
            ..repeatable(&number.to_string())
        },
    };
    submit(&cluster, (0..600).map(job)).await;
    for number in 0..600 {
        let row = reaches(&cluster, &number.to_string(), JobState::Succeeded).await;
        assert!(row.attempts == 1 && row.started_ms >= row.due_ms, "{row:?}");
    }
    assert_eq!(tools.begun().len(), 600);

    tools.running_peak.store(0, Ordering::SeqCst);
    let limited = |number| SubmitJob {
        tool: "limited".into(),
        ..repeatable(&format!("nap{number}"))
    };
    submit(&cluster, (0..6).map(limited)).await;
    for number in 0..6 {
        reaches(&cluster, &format!("nap{number}"), JobState::Succeeded).await;
    }
    assert_eq!(tools.running_peak.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tools_take_turns_and_then_principals() {
    let (cluster, tools) = (Cluster::form(no_timeouts()).await, Arc::<Tools>::default());
    submit_as(&cluster, "ann", ["a1", "a2", "a3", "a4"].map(once)).await;
    submit_as(&cluster, "bob", ["b1", "b2"].map(once)).await;
    let other = |name| SubmitJob {
        tool: "other".into(),
        ..once(name)
    };
    submit_as(&cluster, "ann", ["o1", "o2"].map(other)).await;
    cluster.wait_until_equal().await;
    tools.start(&cluster, cluster.leader().await, 1, NEVER);
    reaches(&cluster, "a4", JobState::Succeeded).await;
    assert_eq!(
        tools.begun(),
        ["a1", "o1", "b1", "o2", "a2", "b2", "a3", "a4"]
    );
    assert_eq!(tools.running_peak.load(Ordering::SeqCst), 1);

    // The leader does not keep so many queues in memory.
    let names: Vec<_> = (0..1_100).map(|number| format!("p{number}")).collect();
    let node = cluster.leader().await;
    cluster.write(node, pause(0, true)).await;
    let submits = names
        .iter()
        .map(|name| submit_as(&cluster, name, [repeatable(name)]));
    futures_util::future::join_all(submits).await;
    cluster.write(node, pause(0, false)).await;
    for name in &names {
        reaches(&cluster, name, JobState::Succeeded).await;
    }
    assert_eq!(tools.begun().len(), 8 + names.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_take_turns_however_many_principals_they_declare() {
    let (cluster, tools) = (Cluster::form(no_timeouts()).await, Arc::<Tools>::default());
    // The queue of `ann-2` lies between those of `ann`.
    for (principal, names) in [
        ("ann", &["a"][..]),
        ("ann/x", &["x1", "x2"]),
        ("ann/y", &["y"]),
        ("ann-2", &["b1", "b2"]),
        ("cid/z", &["z1", "z2"]),
    ] {
        submit_as(&cluster, principal, names.iter().map(|name| once(name))).await;
    }
    cluster.wait_until_equal().await;
    tools.start(&cluster, cluster.leader().await, 1, NEVER);
    eventually("all jobs have begun", || tools.begun().len() == 8).await;
    assert_eq!(
        tools.begun(),
        ["x1", "b1", "z1", "y", "b2", "z2", "a", "x2"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_outcome_of_a_worker_reaches_the_log() {
    let (cluster, tools) = (Cluster::form(no_timeouts()).await, Arc::<Tools>::default());
    let node = cluster.follower().await;
    tools.start(&cluster, node, 2, NEVER);
    cluster.write(node, pause(node, true)).await;
    let names = [
        "crash-once",
        "refused",
        "conflict",
        "forbidden",
        "erased",
        "blocked",
        "late-slot",
        "hold",
    ];
    submit(&cluster, names.map(once)).await;
    submit(&cluster, [repeatable("crash-again"), delayed("late", 100)]).await;
    submit(&cluster, [repeatable("bystander")]).await;
    reaches(&cluster, "late", JobState::Ready).await;
    assert!(tools.begun().is_empty());
    cluster.write(node, pause(node, false)).await;

    for (name, state, attempts, starts) in [
        ("crash-once", JobState::Failed, 1, 1),
        ("crash-again", JobState::Failed, JOB_LOSSES_MAX, 5),
        ("refused", JobState::Succeeded, 1, 2),
        ("late-slot", JobState::Succeeded, 1, 2),
        ("bystander", JobState::Succeeded, 7, 7),
        ("conflict", JobState::Succeeded, 1, 3),
        ("forbidden", JobState::Cancelled, 0, 0),
        ("erased", JobState::Failed, 0, 0),
        ("blocked", JobState::Waiting, 0, 1),
    ] {
        let row = reaches(&cluster, name, state).await;
        assert_eq!(
            (row.attempts, tools.starts(name)),
            (attempts, starts),
            "{name}"
        );
    }

    eventually("the job runs", || tools.runs("hold")).await;
    let cancel = StopJobs {
        session_id: "s".into(),
        jobs: vec![StoppedJob {
            name: "hold".into(),
            ..StoppedJob::default()
        }],
        ..StopJobs::default()
    };
    cluster.write(1, Body::StopJobs(cancel)).await;
    eventually("its tool has stopped", || !tools.runs("hold")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_jobs_begin_once_although_the_leader_changes() {
    let (cluster, tools) = (Cluster::form(options()).await, Arc::<Tools>::default());
    let leader = cluster.leader().await;
    tools.start(&cluster, leader, 3, 2 * SHORT);
    hold_two(&cluster, &tools).await;
    cluster.group(leader).transfer_leader(None).await.unwrap();
    submit(&cluster, [delayed("after-the-timeout", 4_500)]).await;
    reaches(&cluster, "after-the-timeout", JobState::Succeeded).await;
    tools.release.cancel();
    for name in ["hold-once", "hold-again"] {
        reaches(&cluster, name, JobState::Succeeded).await;
        assert_eq!(tools.starts(name), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_gives_up_the_attempts_of_a_dead_node() {
    let (mut cluster, tools) = (Cluster::form(options()).await, Arc::<Tools>::default());
    let dead = cluster.leader().await;
    tools.start(&cluster, dead, 2, SHORT);
    hold_two(&cluster, &tools).await;
    cluster.kill(dead);
    for id in others(dead) {
        tools.start(&cluster, id, 2, NEVER);
    }
    assert_lost(&cluster, "hold-once", "node_timeout_ms").await;
    tools.release.cancel();
    let row = reaches(&cluster, "hold-again", JobState::Succeeded).await;
    assert_eq!((row.losses, tools.starts("hold-again")), (1, 2));
    assert_eq!(tools.starts("hold-once"), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_only_repeatable_jobs_are_stopped() {
    let (mut cluster, tools) = (
        Cluster::form(quick_elections()).await,
        Arc::<Tools>::default(),
    );
    let alone = cluster.leader().await;
    tools.start(&cluster, alone, 2, 2 * SHORT);
    hold_two(&cluster, &tools).await;
    for id in others(alone) {
        cluster.kill(id);
    }
    eventually("the lease has ended", || !tools.runs("hold-again")).await;
    assert!(tools.runs("hold-once"));
    tools.release.cancel();
    cluster.start(others(alone)[0]).await;
    for (name, starts) in [("hold-once", 1), ("hold-again", 2)] {
        reaches(&cluster, name, JobState::Succeeded).await;
        assert_eq!(tools.starts(name), starts);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_counts_as_a_loss_and_an_orderly_stop_does_not() {
    let (mut cluster, tools) = (Cluster::form(options()).await, Arc::<Tools>::default());
    let node = cluster.follower().await;
    tools.start(&cluster, node, 2, NEVER);
    hold_two(&cluster, &tools).await;
    cluster.kill(node);
    cluster.start(node).await;
    let runner = tools.start(&cluster, node, 2, NEVER);
    assert_lost(&cluster, "hold-once", "has restarted").await;

    submit(&cluster, [once("hold-stopped")]).await;
    let both_run = || tools.runs("hold-stopped") && tools.starts("hold-again") == 2;
    eventually("both jobs run", both_run).await;
    runner.stop(Duration::ZERO).await;
    assert!(!tools.runs("hold-again") && !tools.runs("hold-stopped"));
    assert_lost(&cluster, "hold-stopped", "has stopped").await;
    let row = reaches(&cluster, "hold-again", JobState::Ready).await;
    assert_eq!((row.attempts, row.losses), (2, 1));

    // A tool that ends within the grace keeps its result.
    let runner = tools.start(&cluster, others(node)[0], 1, NEVER);
    eventually("the job runs", || tools.runs("hold-again")).await;
    tokio::join!(biased; runner.stop(NEVER), async { tools.release.cancel() });
    reaches(&cluster, "hold-again", JobState::Succeeded).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_finds_the_jobs_and_attempts_of_a_snapshot() {
    let (mut cluster, tools) = (Cluster::form(short_log()).await, Arc::<Tools>::default());
    let node = cluster.follower().await;
    tools.start(&cluster, node, 1, NEVER);
    submit(&cluster, [once("hold")]).await;
    eventually("the job runs", || tools.runs("hold")).await;

    // The node sees the end of its attempt, and the next job, only in the snapshot.
    let (proxy, leader) = (cluster.proxy(node), cluster.leader().await);
    let target = proxy.target();
    proxy.set_target(None);
    let replaced = SubmitJob {
        replace: Replace::Always,
        ..delayed("hold", 3_000_000)
    };
    let jobs = commit_jobs(vec![replaced, once("next")], None);
    cluster.write(leader, jobs).await;
    write_until_purged(&cluster, node, 10).await;
    assert!(tools.runs("hold"));
    proxy.set_target(target);
    reaches(&cluster, "next", JobState::Succeeded).await;
    assert_eq!(tools.begun(), ["hold", "next"]);
    assert!(!tools.runs("hold"));
    cluster.stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_starts_with_its_submit_unless_the_node_is_busier_than_another() {
    let (cluster, tools) = (Cluster::form(no_timeouts()).await, Arc::<Tools>::default());
    for id in IDS {
        tools.start(&cluster, id, 4, NEVER);
    }
    let starts_eagerly = async |id: u64, name: &str| {
        cluster.wait_until_equal().await;
        let submit = command(name, commit_jobs(vec![once(name)], None));
        let index = cluster.propose(id, submit).await.unwrap().index;
        let row = reaches(&cluster, name, JobState::Running).await;
        let started = cluster.store(1).event(row.position).unwrap();
        snakepit_proto::events::decode(&started.bytes)
            .unwrap()
            .raft_index
            == index
    };
    for id in IDS {
        assert!(starts_eagerly(id, &format!("hold-{id}")).await);
    }
    assert!(starts_eagerly(1, "hold-4").await);
    assert!(!starts_eagerly(1, "hold-5").await);
    eventually("all tools have begun", || tools.begun().len() == 5).await;
}
