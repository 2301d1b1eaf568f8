//! Elections after the death of a leader's process. The election timeouts are longer than any test waits, so each new
//! leader comes from a quick election.

use std::time::Duration;

use snakepit_proto::peer::raft_client::RaftClient;
use snakepit_proto::peer::{AppendRequest, LeaseUse, LogId, RaftVote, VoteRequest};
use snakepit_raft::{Consistency, Instant};
use tokio::net::TcpListener;

use crate::cluster::*;
use crate::proxy::Proxy;

/// A deadline for something that must not happen.
fn soon() -> Instant {
    Instant::now() + Duration::from_millis(500)
}

/// Start a cluster in which all nodes know the leader, and return it too.
async fn start() -> (Cluster, u64) {
    let cluster = Cluster::form(no_timeouts()).await;
    cluster.wait_until_equal().await;
    let leader = cluster.leader().await;
    (cluster, leader)
}

/// Close and refuse all connections between a living leader and some followers.
async fn cut_off(cluster: &Cluster, leader: u64, followers: &[u64]) {
    cluster.proxy(leader).set_target(None);
    let nowhere = Proxy::start().await.address.to_string();
    let mut members = cluster.members();
    members.retain(|id, _| followers.contains(id));
    for address in members.values_mut() {
        address.peer.clone_from(&nowhere);
    }
    assert!(cluster.group(leader).find_members(&members));
    for id in followers {
        let proxy = cluster.proxy(*id);
        proxy.set_target(proxy.target());
    }
}

/// Write through a node. The request id lets it repeat the write if its leader dies.
async fn write(cluster: &Cluster, id: u64, request_id: &str) -> u64 {
    let proposed = cluster.propose(id, command(request_id, set("v"))).await;
    let proposed = proposed.unwrap();
    proposed.outcome.unwrap();
    proposed.index
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_voters_replace_two_dead_leaders() {
    let mut cluster = Cluster::start_nodes(no_timeouts()).await;
    cluster.add(4).await;
    cluster.add(5).await;
    cluster.initialize().await;
    cluster.write(1, create("s")).await;
    for round in 1..=2 {
        cluster.wait_until_equal().await;
        let (leader, follower) = (cluster.leader().await, cluster.follower().await);
        let term = cluster.group(leader).status().term;
        cluster.kill(leader);
        write(&cluster, follower, &format!("write-{round}")).await;
        assert_eq!(cluster.version(follower, "v").await, round);
        assert_eq!(cluster.group(follower).status().term, term + 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_longest_log_wins() {
    let (mut cluster, leader) = start().await;
    // With equal logs, the higher id would win.
    let [ahead, behind] = others(leader);
    let target = cluster.proxy(behind).target();
    cluster.proxy(behind).set_target(None);
    write(&cluster, leader, "before").await;
    cluster.kill(leader);
    eventually("the leader's process has ended", || {
        snakepit_storage::LogStore::open(cluster.dir(leader)).is_ok()
    })
    .await;
    cluster.proxy(behind).set_target(target);
    write(&cluster, behind, "after").await;
    assert_eq!(cluster.leader().await, ahead);
    assert_eq!(cluster.version(behind, "v").await, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_restarts_at_once_is_replaced() {
    let (mut cluster, leader) = start().await;
    let term = cluster.group(leader).status().term;
    // A new process opens its port long before it answers.
    let starting = TcpListener::bind("127.0.0.1:0").await.unwrap();
    cluster.kill_behind(leader, Some(starting.local_addr().unwrap()));
    cluster.start(leader).await;
    write(&cluster, others(leader)[0], "after").await;
    assert_eq!(cluster.version(leader, "v").await, 2);
    // In its old term, it could use the id of an entry again that it had sent but not yet stored.
    assert_eq!(cluster.group(leader).status().term, term + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_connections_and_a_minority_replace_no_leader() {
    let (cluster, leader) = start().await;
    let term = cluster.group(leader).status().term;
    for id in IDS {
        let proxy = cluster.proxy(id);
        proxy.set_target(proxy.target());
    }
    write(&cluster, leader, "reconnected").await;
    cluster.wait_until_equal().await;

    let [_, lost] = others(leader);
    cut_off(&cluster, leader, &[lost]).await;
    let refused = cluster.group(lost);
    assert!(
        refused
            .propose(command("", set("v")), soon())
            .await
            .is_err()
    );
    write(&cluster, leader, "with a majority").await;
    for id in IDS {
        assert_eq!(cluster.group(id).status().term, term, "node {id}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrongly_replaced_leader_answers_no_lease_read() {
    let (cluster, leader) = start().await;
    cut_off(&cluster, leader, &others(leader)).await;
    write(&cluster, others(leader)[0], "after").await;
    let old = cluster.group(leader);
    assert_eq!(old.status().leader, Some(leader), "it has noticed nothing");
    let read = old.barrier(Consistency::Lease, soon()).await;
    assert!(read.is_err(), "{read:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_is_not_replaced_while_its_lease_is_in_use() {
    let (cluster, leader) = start().await;
    let old = cluster.group(leader);
    let term = old.status().term;
    old.barrier(Consistency::Lease, deadline()).await.unwrap();
    cut_off(&cluster, leader, &others(leader)).await;
    for id in others(leader) {
        let follower = cluster.group(id);
        let written = follower.propose(command("", set("v")), soon()).await;
        assert!(written.is_err(), "{written:?}");
        assert_eq!(follower.status().term, term);
    }
    old.barrier(Consistency::Lease, deadline()).await.unwrap();
}

/// Leaders of earlier releases count every response for their lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_votes_at_once_only_if_its_leader_uses_no_lease() {
    let cluster = Cluster::start_nodes(no_timeouts()).await;
    let mut client = RaftClient::new(cluster.channel(1, 2));
    let vote = |term, node_id, committed| {
        Some(RaftVote {
            term,
            node_id,
            committed,
        })
    };
    // The term and lease of a leader, the term of a candidate, and the term that the node then has released.
    let cases = [
        (20, LeaseUse::Unused, 22, None),
        (30, LeaseUse::Unused, 31, Some(30)),
        (40, LeaseUse::Wanted, 41, None),
        (50, LeaseUse::Unused, 51, None),
    ];
    let mut released_term = 0;
    for (term, lease, next_term, released) in cases {
        let heartbeat = AppendRequest {
            vote: vote(term, 1, true),
            lease: lease.into(),
            ..AppendRequest::default()
        };
        let responses = client.append(tokio_stream::once(heartbeat)).await;
        let response = responses.unwrap().into_inner().message().await;
        assert_eq!(response.unwrap().unwrap().released_term, released_term);
        let request = VoteRequest {
            vote: vote(next_term, 3, false),
            last: Some(LogId { term, index: 1 }),
            leadership_transfer: false,
        };
        let granted = client.vote(request).await.unwrap().into_inner().granted;
        assert_eq!(granted, released.is_some(), "term {term}");
        released_term = released.unwrap_or(released_term);
    }
}
