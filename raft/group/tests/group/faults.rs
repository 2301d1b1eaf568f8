//! Node failures: each write is reported correctly as done, not done or unknown, and never takes effect twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use snakepit_proto::peer::forward_client::ForwardClient;
use snakepit_proto::peer::{ProposeRequest, propose_response};
use snakepit_raft::{Consistency, ProposeError, ReadError};
use snakepit_storage::codec;
use tokio::time::Instant;

use crate::cluster::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_waits_for_a_leader_and_then_succeeds() {
    let mut cluster = Cluster::form(quick_elections()).await;
    let leader = cluster.leader().await;
    let [running, stopped] = others(leader);
    cluster.kill(stopped);
    cluster.kill(leader);
    let group = cluster.group(running);
    let soon = || Instant::now() + Duration::from_millis(200);
    // A write that is in flight at its deadline has an unknown outcome. Later writes fail as not done.
    let time_limit = deadline();
    loop {
        match group
            .propose(command("", set("v")), soon())
            .await
            .unwrap_err()
        {
            ProposeError::NoLeader { .. } => break,
            error => assert!(
                error.maybe_done() && Instant::now() < time_limit,
                "{error:?}"
            ),
        }
    }
    let error = group
        .barrier(Consistency::Linearizable, soon())
        .await
        .unwrap_err();
    assert!(matches!(error, ReadError::NoLeader { .. }), "{error:?}");
    assert!(group.barrier(Consistency::Stale, soon()).await.is_ok());

    let write = tokio::spawn({
        let group = group.clone();
        async move { group.propose(command("", set("v")), deadline()).await }
    });
    let read = tokio::spawn({
        let group = group.clone();
        async move { group.barrier(Consistency::Linearizable, deadline()).await }
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!write.is_finished() && !read.is_finished());
    cluster.start(stopped).await;
    write.await.unwrap().unwrap().outcome.unwrap();
    read.await.unwrap().unwrap();
    assert_eq!(
        cluster.version(stopped, "v").await,
        2,
        "writes that failed as not done had no effect"
    );
    cluster.start(leader).await;
    cluster.wait_until_equal().await;
}

/// Two writes reach a leader that cannot commit them. Then the leader fails with both writes on its disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_is_unknown_after_a_leader_failure_unless_it_has_a_request_id() {
    let mut cluster = Cluster::form(options()).await;
    cluster.write(1, register("without_id")).await;
    cluster.write(1, register("with_id")).await;
    let leader = cluster.leader().await;
    let [sender, stopped] = others(leader);
    let before = cluster.group(leader).status().last_log.unwrap();
    let group = cluster.group(sender);
    // The leader can no longer reach the other nodes, but the sender can still reach the leader.
    cluster.proxy(sender).set_target(None);
    cluster.kill(stopped);
    let propose = |request_id: &'static str, name: &'static str| {
        let group = group.clone();
        tokio::spawn(async move {
            group
                .propose(command(request_id, set(name)), deadline())
                .await
        })
    };
    let without_id = propose("", "without_id");
    let leader_group = cluster.group(leader);
    eventually("the first write is in the leader's log", || {
        leader_group.status().last_log.unwrap() > before
    })
    .await;
    let with_id = propose("r", "with_id");
    eventually("both writes are in the leader's log", || {
        leader_group.status().last_log.unwrap() > before + 1
    })
    .await;
    drop(leader_group);
    assert!(!without_id.is_finished() && !with_id.is_finished());
    cluster.kill(leader);

    let result = without_id.await.unwrap();
    assert!(result.as_ref().unwrap_err().maybe_done(), "{result:?}");
    assert!(
        !with_id.is_finished(),
        "the node retries the write with a request id"
    );

    // The old leader has the longest log, so only it can win the election, and its entries are committed. The retried
    // write then gets the outcome of the first attempt.
    drop(group);
    cluster.kill(sender);
    let result = with_id.await.unwrap();
    assert!(
        result.unwrap_err().maybe_done(),
        "the node was killed during the write"
    );
    cluster.start(sender).await;
    let restarted = cluster.group(sender);
    let retried = tokio::spawn(async move {
        restarted
            .propose(command("r", set("with_id")), deadline())
            .await
    });
    cluster.start(leader).await;
    assert!(retried.await.unwrap().unwrap().outcome.is_ok());
    cluster.start(stopped).await;
    assert_eq!(
        cluster.version(sender, "with_id").await,
        2,
        "the write took effect once"
    );
    assert_eq!(
        cluster.version(sender, "without_id").await,
        2,
        "the write took effect once"
    );
    cluster.wait_until_equal().await;
}

/// The same scenario, but the sending node stays up and retries the write itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_with_a_request_id_is_retried_and_takes_effect_once() {
    let mut cluster = Cluster::form(options()).await;
    let leader = cluster.leader().await;
    let [sender, stopped] = others(leader);
    let before = cluster.group(leader).status().last_log.unwrap();
    let group = cluster.group(sender);
    let proxy = cluster.proxy(sender);
    let target = proxy.target();
    proxy.set_target(None);
    cluster.kill(stopped);
    let write = tokio::spawn({
        let group = group.clone();
        async move { group.propose(command("r", set("v")), deadline()).await }
    });
    let leader_group = cluster.group(leader);
    eventually("the write is in the leader's log", || {
        leader_group.status().last_log.unwrap() > before
    })
    .await;
    drop(leader_group);
    cluster.kill(leader);
    proxy.set_target(target);
    cluster.start(leader).await;
    assert!(write.await.unwrap().unwrap().outcome.is_ok());
    cluster.start(stopped).await;
    assert_eq!(
        cluster.version(sender, "v").await,
        2,
        "the write took effect once"
    );
    cluster.wait_until_equal().await;
}

/// After its deadline, the caller of a write may have repeated it and learned that it had no effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_reaches_the_leader_too_late_has_no_effect() {
    let cluster = Cluster::form(options()).await;
    let leader = cluster.leader().await;
    let channel = cluster.channel(others(leader)[0], leader);
    let now_ms = cluster.group(leader).now_ms();
    let command = codec::encode(&command("", set("v"))).unwrap();
    let requests = [(1, now_ms - 1), (2, now_ms + 60_000)].map(|(sequence, deadline_ms)| {
        let commands = vec![command.clone().into()];
        ProposeRequest {
            sequence,
            commands,
            deadline_ms,
        }
    });
    let requests = tokio_stream::iter(requests);
    let responses = ForwardClient::new(channel).propose(requests).await;
    let mut responses = responses.unwrap().into_inner();
    for _ in 0..2 {
        let response = responses.message().await.unwrap().unwrap();
        let is_refused = matches!(
            response.result,
            Some(propose_response::Result::NotLeader(_))
        );
        assert_eq!(is_refused, response.sequence == 1, "{response:?}");
    }
    assert_eq!(cluster.version(leader, "v").await, 2);
}

/// All nodes receive writes with and without request ids, while leaders stop and transfer leadership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_write_is_lost_or_takes_effect_twice() {
    let mut cluster = Cluster::form(quick_elections()).await;
    cluster.write(1, register("with_id")).await;
    let (done, unknown, with_id_done) = (
        Arc::new(AtomicU64::new(0)),
        Arc::new(AtomicU64::new(0)),
        Arc::new(AtomicU64::new(0)),
    );
    for round in 0..4 {
        let leader = cluster.leader().await;
        let is_over = Arc::new(AtomicBool::new(false));
        let mut writers = Vec::new();
        for writer in 0..12 {
            let group = cluster.group(IDS[writer % 3]);
            let (done, unknown, with_id_done) =
                (done.clone(), unknown.clone(), with_id_done.clone());
            let is_over = is_over.clone();
            writers.push(tokio::spawn(async move {
                let mut number = 0;
                while !is_over.load(Ordering::SeqCst) {
                    number += 1;
                    let has_id = writer >= 6;
                    let request_id = if has_id {
                        format!("{round}/{writer}/{number}")
                    } else {
                        String::new()
                    };
                    let name = if has_id { "with_id" } else { "v" };
                    match group
                        .propose(command(&request_id, set(name)), deadline())
                        .await
                    {
                        Ok(proposed) => {
                            proposed.outcome.unwrap();
                            if has_id { &with_id_done } else { &done }
                                .fetch_add(1, Ordering::SeqCst);
                        }
                        // The node has stopped, so this writer ends.
                        Err(ProposeError::Stopping) => return,
                        Err(error) if error.maybe_done() => {
                            if has_id {
                                return;
                            }
                            unknown.fetch_add(1, Ordering::SeqCst);
                        }
                        Err(error) => panic!("{error}"),
                    }
                }
            }));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
        if round % 2 == 0 {
            cluster.stop(leader).await;
        } else {
            let _ = cluster.group(leader).transfer_leader(None).await;
        }
        tokio::time::sleep(Duration::from_millis(400)).await;
        is_over.store(true, Ordering::SeqCst);
        for writer in writers {
            writer.await.unwrap();
        }
        if round % 2 == 0 {
            cluster.start(leader).await;
        }
    }
    cluster.wait_until_equal().await;
    let effects = cluster.version(1, "v").await - 1;
    let (done, unknown) = (done.load(Ordering::SeqCst), unknown.load(Ordering::SeqCst));
    assert!(
        effects >= done,
        "{done} writes were done, but only {effects} took effect"
    );
    assert!(
        effects <= done + unknown,
        "{done} writes were done and {unknown} are unknown, but {effects} took effect"
    );
    let effects = cluster.version(1, "with_id").await - 1;
    let with_id_done = with_id_done.load(Ordering::SeqCst);
    // In each of the four rounds, each of the six writers may end with one unknown write.
    assert!(
        effects >= with_id_done && effects <= with_id_done + 24,
        "{with_id_done} writes were done, but {effects} took effect"
    );
}

/// Heartbeats have no timeout, and the next one is sent only when the last one has ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_replaces_connections_that_hang() {
    let cluster = Cluster::form(no_timeouts()).await;
    cluster.wait_until_equal().await;
    let leader = cluster.leader().await;
    for follower in others(leader) {
        cluster.proxy(follower).freeze_connections();
    }
    assert_eq!(cluster.version(leader, "v").await, 1);
    cluster.write(leader, set("v")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_backs_off_from_a_dead_follower() {
    let mut cluster = Cluster::form(no_timeouts()).await;
    let (leader, dead) = (cluster.leader().await, cluster.follower().await);
    let proxy = cluster.proxy(dead);
    let (began, before) = (Instant::now(), proxy.connections());
    cluster.kill(dead);
    cluster.write(leader, set("v")).await;
    eventually("the leader retries", || proxy.connections() > before + 20).await;
    let elapsed = began.elapsed();
    assert!(elapsed > Duration::from_millis(300), "{elapsed:?}");
}

/// A follower's metrics change with every message of the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_for_a_failure_costs_nothing_per_entry() {
    let cluster = Cluster::form(no_timeouts()).await;
    cluster.wait_until_equal().await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (group, began) = (cluster.group(follower), Instant::now());
    let waiting = tokio::spawn(async move {
        let (mut failed, mut polls) = (std::pin::pin!(group.failed()), 0);
        let counted = std::future::poll_fn(|context| {
            polls += 1;
            failed.as_mut().poll(context)
        });
        counted.await;
        polls
    });
    for _ in 0..100 {
        cluster.write(leader, set("v")).await;
    }
    cluster.group(follower).stop().await;
    let (polls, checks) = (waiting.await.unwrap(), began.elapsed().as_millis() / 100);
    assert!(polls <= checks + 10, "{polls} polls for {checks} checks");
}
