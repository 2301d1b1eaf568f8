//! A node keeps its commits from a leader that has lost them, but no single sender can stop it.

use std::time::Duration;

use futures_util::FutureExt as _;
use snakepit_proto::peer::raft_client::RaftClient;
use snakepit_proto::peer::{self, append_response};
use snakepit_raft::RaftOptions;

use crate::cluster::*;
use crate::members::{copy, delete_data};
use crate::snapshots::{short_log, write_until_purged};

/// Let the leader and one follower commit writes. Then put that follower's disk back, which no local check can notice, and
/// let it elect the third node's log. Returns the stopped leader, which has the only copy.
async fn lose_writes(options: RaftOptions) -> (Cluster, u64) {
    let mut cluster = Cluster::form(options).await;
    cluster.wait_until_equal().await;
    let keeper = cluster.leader().await;
    let [lagging, copied] = others(keeper);
    cluster.stop(copied).await;
    let old = tempfile::tempdir().unwrap();
    drop(open(cluster.dir(copied), copied).await);
    copy(cluster.dir(copied), old.path());
    cluster.start(copied).await;
    cluster.kill(lagging);
    for _ in 0..5 {
        cluster.write(keeper, set("v")).await;
    }
    assert_eq!(cluster.version(keeper, "v").await, 6);
    let term = cluster.group(keeper).status().term;
    cluster.kill(keeper);
    cluster.kill(copied);
    drop(open(cluster.dir(copied), copied).await);
    delete_data(cluster.dir(copied)).await;
    copy(old.path(), cluster.dir(copied));
    cluster.start(copied).await;
    cluster.start(lagging).await;
    // A busy machine may have raised the keeper's term.
    while cluster.group(cluster.leader().await).status().term <= term {
        let _ = cluster
            .group(cluster.leader().await)
            .transfer_leader(None)
            .await;
    }
    assert_eq!(cluster.version(lagging, "v").await, 1);
    (cluster, keeper)
}

async fn assert_diverges(cluster: &mut Cluster, keeper: u64, evidence: &str) {
    cluster.start(keeper).await;
    let (group, store) = (cluster.group(keeper), cluster.store(keeper));
    let head = store.head();
    let conflict = tokio::time::timeout(Duration::from_secs(30), group.diverged());
    let conflict = conflict.await.unwrap();
    assert!(conflict.contains(evidence), "{conflict}");
    let leader = cluster.leader_of(&others(keeper)).await;
    cluster.write(leader, set("v")).await;
    assert_eq!(store.head(), head);
    let status = cluster.group(leader).status();
    let member = status.members.iter().find(|member| member.id == keeper);
    assert!(member.unwrap().matched < head.applied.map(|id| id.index));
    assert_eq!(cluster.group(leader).diverged_members(), [keeper]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shorter_log_does_not_replace_commits() {
    let (mut cluster, keeper) = lose_writes(quick_elections()).await;
    assert_diverges(&mut cluster, keeper, "has committed entry").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_longer_log_does_not_replace_commits() {
    let (mut cluster, keeper) = lose_writes(quick_elections()).await;
    for _ in 0..30 {
        cluster.write(others(keeper)[0], set("v")).await;
    }
    assert_diverges(&mut cluster, keeper, "has committed entry").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_snapshot_does_not_replace_commits() {
    let (mut cluster, keeper) = lose_writes(short_log()).await;
    write_until_purged(&cluster, keeper, 10).await;
    // A busy machine may elect the other node, whose log is longer. That is a conflict too.
    assert_diverges(&mut cluster, keeper, "but node").await;
}

/// Send a heartbeat that contradicts the first entries of any log, with a vote for the sender.
async fn contradict(
    cluster: &Cluster,
    (from, to): (u64, u64),
    term: u64,
) -> Result<append_response::Result, tonic::Status> {
    let request = peer::AppendRequest {
        vote: Some(peer::RaftVote {
            term,
            node_id: from,
            committed: true,
        }),
        prev: Some(peer::LogId { term: 99, index: 1 }),
        ..Default::default()
    };
    let mut client = RaftClient::new(cluster.channel(from, to));
    let responses = client.append(tokio_stream::iter([request])).await?;
    let response = responses.into_inner().message().await?;
    Ok(response.unwrap().result.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_sender_cannot_stop_a_node() {
    let mut cluster = Cluster::form(no_timeouts()).await;
    let deposed = cluster.leader().await;
    let old_term = cluster.group(deposed).status().term;
    let leader = cluster.group(deposed).transfer_leader(None).await.unwrap();
    cluster.write(leader, set("v")).await;
    cluster.wait_until_equal().await;
    let follower = others(leader)
        .into_iter()
        .find(|id| *id != deposed)
        .unwrap();
    let (group, link) = (cluster.group(follower), (deposed, follower));

    let late = contradict(&cluster, link, old_term).await.unwrap();
    assert!(matches!(late, append_response::Result::HigherVote(_)));
    assert_eq!(group.conflict(), None);

    let term = group.status().term;
    for (term, evidence) in [(term, "from the same term"), (99, "has committed")] {
        let refusal = contradict(&cluster, link, term).await.unwrap_err();
        assert!(refusal.message().contains(evidence), "{refusal}");
        eventually("the others deny it", || group.conflict().is_none()).await;
    }
    cluster.kill(deposed);
    cluster.write(follower, set("v")).await;
    assert_eq!(
        (group.status().term, group.diverged().now_or_never()),
        (term, None)
    );
}
