//! Normal operation of a group: start, writes, reads, leader changes and restarts.

use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::{Answer, VERSIONS};
use snakepit_raft::{
    Consistency, Dismissal, Group, LocalNode, MembershipError, ProposeError, RaftOptions, Role,
    StartError, SystemClocks, TransferError,
};
use snakepit_storage::{Identity, StateStore};

use crate::cluster::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_initializes_the_group_and_all_accept_writes_and_reads() {
    let cluster = Cluster::start_nodes(options()).await;
    let members = cluster.members();
    let mut others = members.clone();
    others.remove(&1);
    let result = cluster.group(1).initialize(others).await;
    assert_eq!(result, Err(MembershipError::LocalNodeMissing));
    cluster.initialize().await;
    let repeated = cluster.group(1).initialize(members.clone()).await;
    assert_eq!(repeated, Err(MembershipError::Begun));

    cluster.write(1, create("s")).await;
    let mut last = 0;
    for id in IDS {
        let name = format!("of{id}");
        cluster.write(id, register(&name)).await;
        let proposed = cluster.propose(id, command("", set(&name))).await.unwrap();
        assert!(proposed.index > last, "indexes grow");
        last = proposed.index;
        // With a barrier, each node sees the write immediately.
        for reader in IDS {
            for consistency in [Consistency::Linearizable, Consistency::Lease] {
                let barrier = cluster
                    .group(reader)
                    .barrier(consistency, deadline())
                    .await
                    .unwrap();
                assert!(barrier.index >= proposed.index);
                assert!(cluster.store(reader).head().applied.unwrap().index >= barrier.index);
            }
            assert_eq!(cluster.version(reader, &name).await, 2);
        }
    }
    let leader = cluster.leader().await;
    for id in IDS {
        let status = cluster.group(id).status();
        assert_eq!(
            status.role,
            if id == leader {
                Role::Leader
            } else {
                Role::Follower
            }
        );
        assert_eq!(
            status
                .members
                .iter()
                .map(|member| member.id)
                .collect::<Vec<_>>(),
            IDS
        );
        assert!(
            status
                .members
                .iter()
                .all(|member| member.voter && member.address == members[&member.id])
        );
    }
    cluster.wait_until_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_write_has_the_lowest_version_although_a_member_has_never_reported() {
    let mut cluster = Cluster::start_nodes(options()).await;
    cluster.kill(3);
    cluster.initialize().await;
    cluster.write(1, create("s")).await;
    let leader = cluster.leader().await;
    assert_eq!(
        cluster.store(leader).head().machine_version,
        *VERSIONS.start()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_limited_below_the_version_in_use_does_not_start() {
    let mut cluster = Cluster::form(options()).await;
    cluster.kill(3);
    let (log, state) = open(cluster.dir(3), 3).await;
    let local = LocalNode::new(Identity::read(cluster.dir(3)).unwrap().unwrap());
    let limited = RaftOptions {
        machine_version_max: VERSIONS.start() - 1,
        ..options()
    };
    let started = Group::start(local, limited, log, state, Arc::new(SystemClocks)).await;
    assert!(matches!(started, Err(StartError::Version { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_are_too_old_elect_nobody_and_dismiss_a_new_node() {
    let old = RaftOptions {
        machine_version_max: VERSIONS.start() - 1,
        ..quick_elections()
    };
    let mut cluster = Cluster::start_nodes(old).await;
    cluster.kill(1);
    cluster.start_with(1, quick_elections()).await;
    cluster.initialize().await;
    let group = cluster.group(1);
    let reason = loop {
        match group.dismissal(0).await {
            Some(Dismissal::OldMember(reason)) => break reason,
            // The others haven't responded in time.
            other => assert_eq!(other, None),
        }
    };
    assert!(reason.contains("stop all nodes"), "{reason}");
    let soon = tokio::time::Instant::now() + std::time::Duration::from_secs(2);
    let error = group
        .propose(command("", create("s")), soon)
        .await
        .unwrap_err();
    assert!(!error.maybe_done(), "{error}");
    assert_eq!(group.status().leader, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_share_entries_and_each_gets_its_own_outcome() {
    let cluster = Cluster::form(options()).await;
    let before = cluster.group(1).status().last_log.unwrap();
    let writes = (0..600).map(|number| {
        let group = cluster.group(IDS[number % 3]);
        async move {
            let name = format!("n{number}");
            let proposed = group
                .propose(command("", register(&name)), deadline())
                .await
                .unwrap();
            match proposed.outcome {
                Ok(Answer::VariableRegistered { id, version: 1 }) => {
                    assert!(id.starts_with(&format!("var_{name}_")), "{id} for {name}");
                }
                other => panic!("{other:?}"),
            }
        }
    });
    futures_util::future::join_all(writes).await;
    let entries = cluster
        .group(cluster.leader().await)
        .status()
        .last_log
        .unwrap()
        - before;
    assert!(entries < 300, "600 writes took {entries} entries");
    cluster.wait_until_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_is_too_large_does_not_affect_others() {
    let mut options = options();
    options.message_bytes_max = 2 << 20;
    let cluster = Cluster::form(options).await;
    for id in IDS {
        let large = cluster.propose(id, command("", register_text("large", "x".repeat(3 << 20))));
        let small = (0..40).map(|number| cluster.write(id, register(&format!("s{number}"))));
        let (large, _) =
            futures_util::future::join(large, futures_util::future::join_all(small)).await;
        let error = large.unwrap_err();
        assert!(!error.maybe_done(), "{error:?}");
    }
    // The group still works.
    cluster.write(1, set("v")).await;
    cluster.wait_until_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_leader_transfers_leadership() {
    let mut cluster = Cluster::form(quick_elections()).await;
    for round in 0..2 {
        let leader = cluster.leader().await;
        let stopped = cluster.group(leader);
        cluster.stop(leader).await;
        let error = stopped
            .propose(command("", set("v")), deadline())
            .await
            .unwrap_err();
        assert_eq!(error, ProposeError::Stopping);
        drop(stopped);
        // A node that does not know the new leader yet would send its write to the old one, and get an unknown outcome.
        cluster.leader().await;
        for id in cluster.running() {
            cluster.write(id, set("v")).await;
        }
        cluster.start(leader).await;
        assert_eq!(cluster.version(leader, "v").await, 3 + 2 * round);
    }
    cluster.wait_until_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_stops_without_a_transfer_once_its_quorum_is_gone() {
    let mut cluster = Cluster::form(no_timeouts()).await;
    let leader = cluster.leader().await;
    let [stopped, killed] = others(leader);
    cluster.group(stopped).stop().await;
    cluster.kill(killed);
    let stop = tokio::time::timeout_at(deadline(), cluster.group(leader).stop()).await;
    stop.expect("the leader waits for no successor");
}

/// A node that has stopped closes its data, although other tasks of the process go on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_node_can_start_again_in_the_same_process() {
    let mut cluster = Cluster::form(options()).await;
    for id in [cluster.follower().await, cluster.leader().await] {
        let runtime = cluster.stop_group(id).await;
        cluster.start(id).await;
        runtime.shutdown_background();
    }
    cluster.wait_until_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_to_the_requested_node() {
    let cluster = Cluster::form(options()).await;
    let follower = cluster.follower().await;
    let leader = cluster.leader().await;
    assert_eq!(
        cluster.group(follower).transfer_leader(None).await,
        Err(TransferError::NotLeader {
            leader: Some(leader)
        }),
        "the node is not the leader"
    );
    // openraft would wait for a node that cannot lead, and accept no writes in the meantime.
    for node in [9, leader] {
        let result = cluster.group(leader).transfer_leader(Some(node)).await;
        assert_eq!(result, Err(TransferError::Unsuitable { node }));
    }
    cluster.write(leader, set("v")).await;
    let result = cluster.group(leader).transfer_leader(Some(follower)).await;
    assert_eq!(result, Ok(follower));
    for id in IDS {
        cluster.write(id, set("v")).await;
    }
    assert_eq!(cluster.version(leader, "v").await, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_restart_with_identical_data() {
    let mut cluster = Cluster::form(quick_elections()).await;
    for id in IDS {
        cluster.write(id, set("v")).await;
    }
    cluster.wait_until_equal().await;
    let before = cluster.store(1).events(1, usize::MAX, usize::MAX).unwrap();
    for id in IDS {
        cluster.kill(id);
    }
    for id in IDS {
        cluster.start(id).await;
    }
    let members = cluster.members();
    let repeated = cluster.group(2).initialize(members).await;
    assert_eq!(
        repeated,
        Err(MembershipError::Begun),
        "the members are read from disk"
    );
    cluster.wait_until_equal().await;
    // If the restart takes more than two seconds, the leader adds an event for the outage.
    let after = cluster.store(1).events(1, before.len(), usize::MAX);
    assert_eq!(after.unwrap(), before);
    cluster.write(3, set("v")).await;
    assert_eq!(cluster.version(1, "v").await, 5);
    cluster.wait_until_equal().await;
}

/// The index of the last applied entry; 0 if there is none.
fn applied(store: &StateStore) -> u64 {
    store.head().applied.map_or(0, |id| id.index)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_never_waits_for_the_timer_of_a_delayed_commit_index() {
    // Heartbeats carry the commit index too.
    let cluster = Cluster::form(RaftOptions {
        apply_lag_max: Duration::from_secs(3_600),
        heartbeat_interval_ms: 600_000,
        election_timeout_min_ms: 1_800_000,
        election_timeout_max_ms: 3_600_000,
        ..options()
    })
    .await;
    for (writer, reader) in IDS.into_iter().flat_map(|id| IDS.map(|other| (id, other))) {
        let written = cluster.propose(writer, command("", set("v"))).await;
        let mut applied = cluster.group(reader).applied_index();
        let reached = tokio::time::timeout_at(deadline(), applied.reach(written.unwrap().index));
        assert_eq!(reached.await, Ok(Ok(())), "from {writer} to {reader}");
    }
}

/// Entries that no caller waits for may be applied late. If a caller waits, they are applied immediately.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_entries_are_applied_when_a_caller_waits() {
    let cluster = Cluster::form(RaftOptions {
        apply_lag_max: Duration::from_secs(3_600),
        ..options()
    })
    .await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let applied = |id: u64| applied(&cluster.store(id));

    let written = cluster
        .propose(leader, command("", set("v")))
        .await
        .unwrap();
    assert!(
        applied(leader) >= written.index,
        "the client of the leader waits for the entry"
    );
    assert!(
        applied(follower) < written.index,
        "no caller on the follower waits for the entry"
    );
    for id in IDS {
        assert_eq!(cluster.version(id, "v").await, 2);
    }

    // The client of the follower gets its result from the leader, so the follower applies the entry only when a caller
    // waits for its index.
    let written = cluster
        .propose(follower, command("", set("v")))
        .await
        .unwrap();
    let _guard = cluster.group(follower).applied_index().follow();
    let mut applied_index = cluster.group(follower).applied_index();
    let second = cluster
        .propose(leader, command("", set("v")))
        .await
        .unwrap();
    applied_index.reach(written.index).await.unwrap();
    applied_index.reach(second.index).await.unwrap();
    // While the guard exists, the follower applies all entries immediately.
    for _ in 0..3 {
        let written = cluster
            .propose(leader, command("", set("v")))
            .await
            .unwrap();
        eventually("the follower has applied the entry", || {
            applied(follower) >= written.index
        })
        .await;
    }
    cluster.wait_until_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_node_applies_all_committed_entries() {
    let mut cluster = Cluster::form(RaftOptions {
        apply_lag_max: Duration::from_secs(3_600),
        ..options()
    })
    .await;
    let follower = cluster.follower().await;
    let written = cluster
        .propose(follower, command("", set("v")))
        .await
        .unwrap();
    cluster
        .propose(follower, command("", set("v")))
        .await
        .unwrap();
    // The second write carries the commit index of the first one to the follower.
    let is_committed = || cluster.group(follower).status().committed >= Some(written.index);
    eventually(
        "the follower knows that the first write is committed",
        is_committed,
    )
    .await;
    let store = cluster.store(follower);
    assert!(applied(&store) < written.index);
    cluster.stop(follower).await;
    assert!(applied(&store) >= written.index);
}
