//! Nodes that respond but can't work. The healthy ones carry on, and the diagnostics name the cause.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use snakepit_cluster_tests::calls::{get, set};
use snakepit_cluster_tests::raw::header_of;
use snakepit_cluster_tests::tools::{call, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Load, Spec, eventually};
use snakepit_proto::headers;

/// Number of acknowledged writes to wait for before and after each fault.
const WRITES: u64 = 100;
const STALLED: &str = "is not ready: the disk has stopped completing writes";

/// Waits until a command prints this text.
async fn wait_for_report(cluster: &Cluster, command: &[&str], text: &str) {
    eventually(text, || async {
        let (output, errors) = cluster.run(command);
        let printed = format!("{}{errors}", String::from_utf8_lossy(&output.stdout));
        printed.contains(text).then_some(()).ok_or(printed)
    })
    .await;
}

/// Waits until the other nodes have a new leader.
async fn wait_for_successor(cluster: &Cluster, old: u64) {
    for id in cluster.others(old) {
        eventually("another node leads", || async {
            match cluster.try_status(id).await?.leader_id {
                leader if [0, old].contains(&leader) => Err(format!("the leader is {leader}")),
                _ => Ok(()),
            }
        })
        .await;
    }
}

/// Calls an atomic tool in enough sessions that some would prefer the worker of the unready node.
async fn check_that_calls_avoid(cluster: &Cluster, unready: u64) {
    let request = call("statement", json!({"length": 1}));
    let others = cluster.others(unready);
    for number in 0..12 {
        let (client, id) = (
            cluster.client_of(others[number % 2]),
            format!("calls-{number}"),
        );
        client
            .create_session(&id, None, BTreeMap::new())
            .await
            .unwrap();
        let answer = run_tool(&client, in_session(request.clone(), &id)).await;
        assert_ne!(answer.node_id, unready);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_is_replaced() {
    let mut cluster = Cluster::start(Spec::nodes(3).faulty()).await;
    let mut load = Load::begin(&cluster).await;
    // The seconds until the leader steps down are too short for an outage, so they count towards TTLs.
    load.allows_expiry = true;
    for writes_hang in [false, true] {
        load.progress(WRITES).await;
        let leader = cluster.leader().await;
        cluster.node(leader).faults().syncs_hang(true);
        cluster.node(leader).faults().writes_hang(writes_hang);
        wait_for_successor(&cluster, leader).await;
        load.progress(WRITES).await;
        if !writes_hang {
            wait_for_report(
                &cluster,
                &["cluster", "status"],
                &format!("node {leader} {STALLED}"),
            )
            .await;
            eventually("the node leaves its load balancer", || async {
                let (_, checks) = cluster.http(leader, "/readyz?verbose").await;
                checks
                    .contains("[-]disk failed")
                    .then_some(())
                    .ok_or(checks)
            })
            .await;
        }
        cluster.node(leader).faults().writes_hang(false);
        cluster.node(leader).faults().syncs_hang(false);
        cluster.wait_ready().await;
    }
    load.end_and_check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_disks_of_a_majority_are_an_outage() {
    let ttl = Duration::from_secs(20);
    let mut cluster = Cluster::start(Spec::nodes(3).faulty()).await;
    let leader = cluster.leader().await;
    let client = cluster.client_of(leader);
    client
        .create_session("s", Some(ttl), BTreeMap::new())
        .await
        .unwrap();
    let followers = cluster.others(leader);
    for id in &followers {
        cluster.node(*id).faults().syncs_hang(true);
    }
    let writer = client.clone();
    tokio::spawn(async move {
        writer
            .create_session("pending", None, BTreeMap::new())
            .await
    });
    tokio::time::sleep(ttl + Duration::from_secs(1)).await;

    for id in &followers {
        let problem = format!("node {id} {STALLED}");
        wait_for_report(&cluster, &["doctor", "--python", "false"], &problem).await;
        let (_, checks) = cluster.http(*id, "/readyz?verbose").await;
        assert!(checks.contains("[!]disk warning"), "{checks}");
        assert_eq!(cluster.metric(*id, "snakepit_ready").await, Ok(0.0));
    }
    let spare = cluster.metric(leader, "snakepit_voters_spare").await;
    assert_eq!(spare, Ok(-1.0));
    let (waited, _) = cluster.run(&["cluster", "status", "--wait", "1s"]);
    assert!(!waited.status.success());

    for id in &followers {
        cluster.node(*id).faults().syncs_hang(false);
    }
    cluster.wait_ready().await;
    cluster.session("after").await;
    client.get_session("s").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_stays_in_service_while_its_disk_stalls() {
    let cluster = Cluster::start(Spec::nodes(1).faulty()).await;
    cluster.node_ref(1).faults().syncs_hang(true);
    let recover = async {
        let checks = eventually("the stall is noticed", || async {
            let (_, checks) = cluster.http(1, "/readyz?verbose").await;
            match checks.contains("stopped completing writes") {
                true => Ok(checks),
                false => Err(checks),
            }
        });
        let checks = checks.await;
        assert!(checks.contains("[!]disk warning"), "{checks}");
        cluster.node_ref(1).faults().syncs_hang(false);
    };
    tokio::join!(cluster.session("s"), recover);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_cannot_reach_the_leader_gets_no_work() {
    let spec = Spec::nodes(3).faulty().workers(1).adapter("accounts");
    // An election would change which link is broken.
    let spec = spec
        .set("raft.election_timeout_min_ms", 4_000)
        .set("raft.election_timeout_max_ms", 5_000);
    let cluster = Cluster::start(spec).await;
    cluster.succeed(&["cluster", "status", "--wait", "60s"]);
    cluster.session("s").await;
    cluster.succeed(&["var", "set", "x", "1", "--session", "s"]);
    cluster.agree().await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster
        .network()
        .block([(leader, follower), (follower, leader)]);
    for problem in ["is not ready".into(), format!("cannot reach node {leader}")] {
        let problem = format!("node {follower} {problem}");
        wait_for_report(&cluster, &["cluster", "status"], &problem).await;
    }
    check_that_calls_avoid(&cluster, follower).await;

    let mut bridge = cluster.bridge(follower).await;
    let read = bridge.get_variable(get("s", "x")).await.unwrap_err();
    let write = bridge.set_variable(set("s", "x", 2)).await.unwrap_err();
    for (status, done) in [(read, "no"), (write, "maybe")] {
        assert!(status.message().contains("is not ready"), "{status:?}");
        assert_eq!(header_of(&status, headers::DONE), done, "{status:?}");
    }
}
