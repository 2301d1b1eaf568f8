//! Reads that the leader confirms without contacting other nodes, because the requesting node and the leader are a
//! quorum.

use std::time::Duration;

use snakepit_proto::peer::forward_client::ForwardClient;
use snakepit_proto::peer::raft_client::RaftClient;
use snakepit_proto::peer::read_index_response::Result as Answer;
use snakepit_proto::peer::{LogId, RaftVote, ReadIndexRequest, VoteRequest, Vouch};
use snakepit_raft::{Consistency, PeerChannel, RaftOptions};

use crate::cluster::*;

/// Options with a lease that is longer than any test.
fn long_lease() -> RaftOptions {
    RaftOptions {
        election_timeout_min_ms: 10_000,
        election_timeout_max_ms: 11_000,
        ..options()
    }
}

/// Request a read index from a leader. Returns `None` if it does not respond in time.
async fn request_read_index(channel: PeerChannel, vouch: Option<(u64, u64)>) -> Option<Answer> {
    let mut client = ForwardClient::new(channel);
    let request = ReadIndexRequest {
        lease: false,
        vouch: vouch.map(|(node_id, term)| Vouch { node_id, term }),
    };
    let response = async {
        let responses = client.read_index(tokio_stream::once(request)).await;
        responses.unwrap().into_inner().message().await.unwrap()
    };
    let response = tokio::time::timeout(Duration::from_millis(300), response).await;
    response.ok()??.result
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disconnected_leader_confirms_reads_with_the_vote_of_the_requesting_node() {
    let cluster = Cluster::form(long_lease()).await;
    // All nodes must have applied all entries, because the next step disconnects them.
    cluster.wait_until_equal().await;
    let leader = cluster.leader().await;
    let mut others = IDS.into_iter().filter(|id| *id != leader);
    let (follower, other) = (others.next().unwrap(), others.next().unwrap());
    let status = cluster.group(leader).status();
    let term = status.term;
    // Disconnect all nodes except the leader.
    for id in [follower, other] {
        cluster.proxy(id).set_target(None);
    }

    let barrier = cluster
        .group(follower)
        .barrier(Consistency::Linearizable, deadline())
        .await
        .unwrap();
    assert!(Some(barrier.index) >= status.committed);

    let channel = cluster.channel(follower, leader);
    let is_confirmed = |answer| match answer {
        Some(Answer::Barrier(barrier)) => Some(barrier.index) >= status.committed,
        _ => false,
    };
    assert!(is_confirmed(
        request_read_index(channel.clone(), Some((follower, term))).await
    ));
    assert!(
        is_confirmed(request_read_index(channel.clone(), Some((other, term - 1))).await),
        "the other node has not voted in this term either"
    );
    let invalid = [
        (None, "no node states its last vote"),
        (
            Some((follower, term + 1)),
            "the node may have voted for a later leader",
        ),
        (Some((leader, term)), "one node is not a quorum"),
        (Some((4, term)), "node 4 has no vote"),
    ];
    for (vouch, reason) in invalid {
        assert!(
            !is_confirmed(request_read_index(channel.clone(), vouch).await),
            "{reason}"
        );
    }
    assert!(
        is_confirmed(request_read_index(channel, Some((follower, term))).await),
        "the earlier failures were not caused by the end of the lease"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_on_all_nodes_see_the_writes_of_each_new_leader() {
    let cluster = Cluster::form(options()).await;
    for round in 2..12 {
        let leader = cluster.leader().await;
        let follower = cluster.follower().await;
        let result = cluster.group(leader).transfer_leader(Some(follower)).await;
        assert_eq!(result, Ok(follower));
        cluster.write(follower, set("v")).await;
        for id in IDS {
            assert_eq!(cluster.version(id, "v").await, round, "node {id}");
        }
    }
}

/// A restarted follower does not remember that it granted a lease to the leader. If it voted immediately, a new leader
/// could accept writes while the old one still answered `lease` reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_votes_only_after_the_last_lease_has_ended() {
    let mut cluster = Cluster::form(no_timeouts()).await;
    let leader = cluster.leader().await;
    let [follower, candidate] = others(leader);
    cluster.wait_until_equal().await;
    let term = cluster.group(leader).status().term;
    cluster.kill(follower);
    // Otherwise, a new heartbeat would renew the lease.
    cluster.kill(leader);
    cluster.start(follower).await;
    let client = RaftClient::new(cluster.channel(candidate, follower));
    let is_granted = async |term, leadership_transfer| {
        let request = VoteRequest {
            vote: Some(RaftVote {
                term,
                node_id: candidate,
                committed: false,
            }),
            last: Some(LogId { term, index: 1_000 }),
            leadership_transfer,
        };
        let response = client.clone().vote(request).await;
        response.unwrap().into_inner().granted
    };
    assert!(!is_granted(term + 1, false).await);
    assert!(
        !is_granted(term + 2, true).await,
        "this transfer comes from another leader"
    );
    // In a leadership transfer, the leader has given up its lease.
    assert!(is_granted(term + 1, true).await);
}
