//! Nodes that respond but can't work. The healthy ones carry on, and the diagnostics name the cause.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use snakepit_client::{ClientOptions, JobRequest};
use snakepit_cluster_tests::calls::{get, set};
use snakepit_cluster_tests::ports::own_address;
use snakepit_cluster_tests::raw::{header_of, http_get, with_metadata};
use snakepit_cluster_tests::tools::{Lines, call, definition, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Load, Spec, eventually};
use snakepit_proto::headers;
use snakepit_proto::session::jobs_client::JobsClient;
use snakepit_proto::session::{JobUpdate, StreamJobRequest};
use tonic::{Status, Streaming};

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

/// Three nodes with their ids as labels, so that a pool can be placed on one of them.
fn labelled_nodes() -> Spec {
    let label = |spec: Spec, id| spec.set_on(id, "node.labels.id", format!("\"{id}\""));
    (1..=3).fold(Spec::nodes(3).faulty(), label)
}

/// For tests in which an election would change which link is broken.
fn with_lasting_leader() -> Spec {
    labelled_nodes()
        .set("raft.election_timeout_min_ms", 4_000)
        .set("raft.election_timeout_max_ms", 5_000)
}

#[track_caller]
fn assert_released(status: &Status, done: &str) {
    let found = [headers::REASON, headers::DONE].map(|name| header_of(status, name));
    assert_eq!(found, ["not_ready", done], "{status:?}");
}

/// Runs a job on one node, and reads its first item through another. The second item follows once `gate` exists.
async fn stream_held_job(
    cluster: &Cluster,
    runner: u64,
    reader: u64,
    gate: &Lines,
) -> Streaming<JobUpdate> {
    cluster
        .put_pool(
            "held",
            &definition(
                "private_jobs",
                2,
                json!({"placement": {"id": runner.to_string()}}),
            ),
            &[runner],
        )
        .await;
    let job = JobRequest {
        tool: "hold".into(),
        session: "s".into(),
        pool: "held".into(),
        parameters: [
            ("text".into(), json!("a")),
            ("gate".into(), json!(gate.path())),
        ]
        .into(),
        ..JobRequest::default()
    };
    let id = cluster.client().submit_job(job).await.unwrap();
    let request = StreamJobRequest {
        session_id: id.session,
        name: id.name,
        ..StreamJobRequest::default()
    };
    let mut jobs = JobsClient::new(cluster.channel(reader).await);
    let mut updates = jobs.stream_job(request).await.unwrap().into_inner();
    while updates.message().await.unwrap().unwrap().items.is_empty() {}
    updates
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_is_replaced() {
    let mut cluster = Cluster::start(Spec::nodes(3).faulty()).await;
    let load = Load::begin(&cluster).await;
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
    let ttl = Duration::from_secs(10);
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
    client.get_session("s").await.unwrap();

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
    cluster.session("after").await;
    client.get_session("s").await.unwrap();
    cluster.wait_ready().await;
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
    let console = format!("{}:1800", own_address());
    let spec = with_lasting_leader().workers(1).adapter("accounts");
    let spec = spec.set_on(1, "listen.web", format!("{console:?}"));
    let cluster = Cluster::start(spec).await;
    cluster.succeed(&["cluster", "status", "--wait", "60s"]);
    cluster.session("s").await;
    cluster.succeed(&["var", "set", "x", "1", "--session", "s"]);
    cluster.agree().await;
    let leader = cluster.leader().await;
    // Node 1 serves the console.
    let follower = if leader == 3 { 2 } else { 3 };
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
    for status in [read, write] {
        assert_released(&status, "no");
    }

    eventually("the console names the node's problems", || async {
        let (_, page) = http_get(&console, "/", "").await;
        let is_named =
            page.contains("not ready: ") && page.contains(&format!("cannot reach node {leader}"));
        is_named.then_some(()).ok_or(page)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_releases_what_needs_the_cluster() {
    // Without a release, the test would time out.
    let spec = labelled_nodes().set("limits.request_timeout_ms", 600_000);
    let cluster = Cluster::start(spec).await;
    cluster.session("s").await;
    cluster.succeed(&["var", "set", "x", "1", "--session", "s"]);
    let (leader, gate) = (cluster.leader().await, Lines::default());
    let mut updates = stream_held_job(&cluster, leader, leader, &gate).await;
    let mut bridge = cluster.bridge(leader).await;
    let others = cluster.others(leader).into_iter();
    cluster
        .network()
        .block(others.flat_map(|id| [(leader, id), (id, leader)]));

    let pending = bridge.set_variable(set("s", "x", 2)).await.unwrap_err();
    assert_eq!(header_of(&pending, headers::REASON), "not_ready");
    assert_released(&updates.message().await.unwrap_err(), "no");
    assert_released(
        &bridge.set_variable(set("s", "x", 3)).await.unwrap_err(),
        "no",
    );
    assert_released(&bridge.get_variable(get("s", "x")).await.unwrap_err(), "no");

    let stale = with_metadata(get("s", "x"), &[(headers::CONSISTENCY, "stale")]);
    bridge.get_variable(stale).await.unwrap();
    run_tool(
        &cluster.client_of(leader),
        call("echo", json!({"text": "a"})),
    )
    .await;
    assert!(!cluster.events(leader).await.is_empty());

    // The node still believes that it leads, so the client must ask the others.
    wait_for_successor(&cluster, leader).await;
    eventually(
        "a client of the deposed leader finds its successor",
        || async {
            let client = cluster.client_from(leader, ClientOptions::default());
            let status = client.leader_status().await.unwrap();
            let is_successor = status.node_id != leader && status.role == "leader";
            is_successor.then_some(()).ok_or(status.node_id)
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn items_take_a_detour_between_followers_that_lose_each_other() {
    let cluster = Cluster::start(with_lasting_leader()).await;
    cluster.session("s").await;
    let followers = cluster.others(cluster.leader().await);
    let (runner, reader, gate) = (followers[0], followers[1], Lines::default());
    let mut updates = stream_held_job(&cluster, runner, reader, &gate).await;
    cluster
        .network()
        .block([(runner, reader), (reader, runner)]);
    let problem = format!("node {reader} cannot reach node {runner}");
    wait_for_report(&cluster, &["cluster", "status"], &problem).await;

    std::fs::write(gate.path(), "").unwrap();
    let update = updates.message().await.unwrap().unwrap();
    assert_eq!((update.items.len(), update.gap), (1, false), "{update:?}");
}
