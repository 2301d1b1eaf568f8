//! Different limits on the nodes, and full disks.

use std::sync::atomic::{AtomicBool, Ordering};

use snakepit_machine::{Body, DeleteSession, Reason, RejectionKind};
use snakepit_raft::{ProposeError, RaftOptions};

use crate::cluster::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_accepts_entries_above_its_own_limit() {
    let mut cluster = Cluster::form(options()).await;
    for id in [2, 3] {
        let options = RaftOptions {
            message_bytes_max: 2 << 20,
            ..options()
        };
        cluster.kill(id);
        cluster.start_with(id, options).await;
        cluster.wait_until_equal().await;
    }
    let leader = cluster.leader().await;
    if leader != 1 {
        let group = cluster.group(leader);
        assert_eq!(group.transfer_leader(Some(1)).await, Ok(1));
    }
    let large = register_text("large", "x".repeat(3 << 20));
    cluster.write(1, large).await;
    for id in IDS {
        cluster.write(id, set("v")).await;
    }
    cluster.wait_until_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disks_refuse_no_deletion() {
    const SESSIONS: usize = 60;
    let cluster = Cluster::form(options()).await;
    let follower = cluster.follower().await;
    for number in 0..SESSIONS {
        cluster.write(follower, create(&format!("s{number}"))).await;
    }
    for id in IDS {
        cluster.group(id).set_short_of_space(true);
    }
    // Responses from before that may still be on their way to the leader, and would briefly let writes through again.
    // A new leader gets none of them.
    let leader = cluster.leader().await;
    let successor = IDS.into_iter().find(|id| ![leader, follower].contains(id));
    let group = cluster.group(leader);
    group.transfer_leader(successor).await.unwrap();
    cluster.wait_until_equal().await;
    let refusal = loop {
        match cluster.propose(follower, command("", set("v"))).await {
            Ok(proposed) => proposed.outcome.unwrap(),
            Err(error) => break error,
        };
    };
    assert!(matches!(refusal, ProposeError::Exhausted(_)), "{refusal:?}");

    // Other clients keep trying to write, so the follower sends commands of both kinds together.
    let is_over = AtomicBool::new(false);
    let write = || async {
        while !is_over.load(Ordering::Relaxed) {
            match cluster.propose(follower, command("", set("v"))).await {
                Ok(proposed) => {
                    let rejection = proposed.outcome.unwrap_err();
                    assert_eq!(rejection.kind, RejectionKind::Exhausted, "{rejection}");
                }
                Err(error) => assert_eq!(error, refusal),
            }
        }
    };
    let writers = futures_util::future::join_all((0..20).map(|_| write()));
    let deletions = async {
        for number in 0..SESSIONS {
            let delete = Body::DeleteSession(DeleteSession {
                session_id: format!("s{number}"),
                force: false,
            });
            let deleted = cluster.propose(follower, command("", delete)).await;
            deleted.unwrap().outcome.unwrap();
        }
        is_over.store(true, Ordering::Relaxed);
    };
    futures_util::future::join(writers, deletions).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_gets_the_reason_of_a_rejection() {
    let cluster = Cluster::form(options()).await;
    let follower = cluster.follower().await;
    // The text names no setting, so the reason cannot come from there.
    let long = command("", create(&"s".repeat(300)));
    let proposed = cluster.propose(follower, long).await.unwrap();
    let details = proposed.outcome.unwrap_err().details();
    assert_eq!(details.reason, Some(Reason::TooLarge));
}
