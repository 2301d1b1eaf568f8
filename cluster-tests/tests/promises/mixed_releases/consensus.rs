//! Elections, leases and membership changes between nodes of two releases. The election timeouts are longer than any
//! test, so they cannot hide a vote that one release refuses the other.

use std::collections::BTreeMap;

use serde_json::json;
use snakepit_client::{Consistency, Member, Registration};
use snakepit_cluster_tests::{Cluster, Spec, eventually};

use super::file_in;

/// Start a cluster with the variable "x" in the session "s". The nodes in `old` run the previous release.
async fn start(nodes: u64, old: &[u64]) -> Cluster {
    let spec = Spec::nodes(nodes)
        .quick_elections()
        // The highest version that the previous release enables by itself, so that a node can still be downgraded.
        .set("raft.machine_version_max", 16)
        .set("raft.election_timeout_min_ms", 500_000)
        .set("raft.election_timeout_max_ms", 600_000);
    let mut cluster = Cluster::prepare(spec);
    for id in old {
        downgrade(&mut cluster, *id);
    }
    cluster.restart(&cluster.ids()).await;
    let client = cluster.client();
    let created = client.create_session("s", None, BTreeMap::new()).await;
    created.unwrap();
    let variable = Registration {
        name: "x".into(),
        type_name: "integer".into(),
        value: json!(0),
        ..Registration::default()
    };
    client.register_variable("s", variable).await.unwrap();
    cluster
}

fn downgrade(cluster: &mut Cluster, id: u64) {
    let program = file_in("SNAKEPIT_PREVIOUS_BIN").expect("SNAKEPIT_PREVIOUS_BIN is set");
    cluster.node(id).program = Some(program);
}

/// Make a node the leader, with at most one election.
async fn transfer(cluster: &Cluster, to: u64) {
    let from = cluster.leader().await;
    if from != to {
        let term = cluster.status(from).await.term;
        cluster.client_of(from).transfer_leader(to).await.unwrap();
        assert_eq!(cluster.leader().await, to);
        assert_eq!(cluster.status(to).await.term, term + 1);
    }
}

/// Write through each node, and read the new value on all of them.
async fn write_and_read(cluster: &Cluster, consistency: Consistency) {
    for writer in cluster.up() {
        let value = json!(cluster.status(writer).await.term * 100 + writer);
        let client = cluster.client_of(writer);
        client.set_variable("s", "x", &value, None).await.unwrap();
        for id in cluster.up() {
            let reader = cluster.client_of(id).with_consistency(consistency);
            let read = reader.get_variable("s", "x").await.unwrap();
            assert_eq!(read.value.value, value, "node {id}");
        }
    }
}

/// Start a node, let the leader add it and remove others, and wait for these voters.
async fn change(cluster: &mut Cluster, new: u64, remove: &[u64], voters: &[u64]) {
    let leader = cluster.leader().await;
    cluster.node(new).start();
    let member = Member {
        voter: true,
        ..cluster.status(new).await.own.unwrap()
    };
    let client = cluster.client_of(leader);
    let changed = client.change_nodes(vec![member], remove.to_vec()).await;
    changed.unwrap();
    for id in remove {
        let status = cluster.node(*id).join();
        assert!(status.success(), "node {id}: {status}");
    }
    eventually("the voters have changed", || async {
        let members = cluster.try_status(leader).await?.members;
        let settled = members.iter().filter(|m| m.voter && m.change.is_empty());
        match settled.map(|m| m.node_id).eq(voters.iter().copied()) {
            true => Ok(()),
            false => Err(format!("{members:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn leadership_moves_between_releases_despite_a_lease() {
    // With two voters, each election needs the vote of the other release.
    let cluster = start(2, &[1]).await;
    for leader in [1, 2, 1, 2] {
        transfer(&cluster, leader).await;
        write_and_read(&cluster, Consistency::Lease).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn each_release_adds_and_removes_nodes_of_the_other() {
    let mut cluster = start(2, &[1]).await;
    let (old, new) = (cluster.add(), cluster.add());
    downgrade(&mut cluster, old);

    transfer(&cluster, 2).await;
    change(&mut cluster, old, &[1], &[2, old]).await;
    write_and_read(&cluster, Consistency::Lease).await;

    transfer(&cluster, old).await;
    change(&mut cluster, new, &[2], &[old, new]).await;
    write_and_read(&cluster, Consistency::Lease).await;

    transfer(&cluster, new).await;
    write_and_read(&cluster, Consistency::Lease).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn two_releases_replace_a_killed_leader_together() {
    // With equal logs, the higher id is the candidate.
    for old in [&[1, 2][..], &[3]] {
        let mut cluster = start(3, old).await;
        transfer(&cluster, 1).await;
        write_and_read(&cluster, Consistency::Linearizable).await;
        cluster.kill(&[1]);
        cluster.leader().await;
        write_and_read(&cluster, Consistency::Linearizable).await;
    }
}

/// Each release must accept the other's mark of the last synced write, after a stop and after a kill.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn a_downgrade_and_a_new_upgrade_cause_no_refusal() {
    let mut cluster = start(1, &[]).await;
    for (round, is_killed) in [false, true, true, false].into_iter().enumerate() {
        match is_killed {
            true => cluster.node(1).kill(),
            false => assert!(cluster.node(1).stop().success()),
        }
        cluster.node(1).program = None;
        if round % 2 == 0 {
            downgrade(&mut cluster, 1);
        }
        cluster.restart(&[1]).await;
        write_and_read(&cluster, Consistency::Linearizable).await;
    }
    cluster.verify().await;
}
