//! A node dies while the others are restarted in turn, as in an upgrade. `promises/` tests different versions.

use std::path::PathBuf;

use futures_util::TryStreamExt as _;
use serde_json::json;
use snakepit_client::{Chunk, Client, ClientOptions};
use snakepit_cluster_tests::callers::Callers;
use snakepit_cluster_tests::history::Outcome;
use snakepit_cluster_tests::tools::{Lines, call};
use snakepit_cluster_tests::{Cluster, Load, Sandbox, Spec, eventually};
use tokio_util::sync::CancellationToken;

/// Number of writes that must be acknowledged between two restarts.
const WRITES: u64 = 80;
/// Number of chunks in each stream.
const CHUNKS: u64 = 20;

/// Read one stream after the other until `stop`, and return their number.
async fn read_streams(client: Client, path: PathBuf, stop: CancellationToken) -> u64 {
    let mut streams = 0;
    while !stop.is_cancelled() {
        let parameters = json!({"path": path, "count": CHUNKS, "ms": 50});
        // Before its first chunk, a stream has no position to resume from, so only the caller can start it again.
        let mut call = call("count_again", parameters);
        call.idempotent = true;
        let stream = client.call_stream(call);
        let chunks: Vec<Chunk> = stream.try_collect().await.expect("no stream fails");
        let numbers = chunks.iter().map(|chunk| chunk.number);
        assert!(numbers.eq(0..CHUNKS), "{chunks:?}");
        streams += 1;
    }
    streams
}

async fn upgrade(cluster: &mut Cluster, id: u64, load: &Load) {
    load.progress(WRITES).await;
    let status = cluster.node(id).stop();
    assert!(status.success(), "node {id}: {status}");
    load.progress(WRITES).await;
    cluster.restart(&[id]).await;
}

/// Let a new node take the place of a lost one. Returns its id.
async fn replace(cluster: &mut Cluster, lost: u64) -> u64 {
    let new = cluster.add();
    cluster.node(new).start();
    let member = cluster.status(new).await.own.expect("a node has addresses");
    let client = cluster.client();
    eventually("the lost node is replaced", || async {
        let replaced = client.replace_node(lost, member.clone()).await;
        replaced.map_err(|error| error.to_string())
    })
    .await;
    new
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_fails_if_a_node_dies_during_an_upgrade() {
    let pools = Spec::nodes(3)
        .quick_elections()
        .workers(2)
        .workers_on(4, 2)
        .adapter("busy");
    let pools = pools.pool("queue_timeout_ms", 30_000);
    let mut cluster = Cluster::start(pools.pool("journal", "\"full\"")).await;
    let (calls, streams) = (Lines::default(), Lines::default());
    let load = Load::begin(&cluster).await;
    let callers = Callers::begin(&cluster, "append_again", calls.path());
    let stop = CancellationToken::new();
    let reader = cluster.client_from(2, ClientOptions::default());
    let reader = tokio::spawn(read_streams(reader, streams.path(), stop.clone()));

    upgrade(&mut cluster, 1, &load).await;
    cluster.kill(&[3]);
    cluster.node(3).lose_disk();
    load.progress(WRITES).await;
    // Until the lost node is replaced, the others are needed for a majority.
    let new = replace(&mut cluster, 3).await;
    upgrade(&mut cluster, 2, &load).await;
    upgrade(&mut cluster, new, &load).await;
    callers.progress().await;

    stop.cancel();
    assert!(reader.await.expect("no stream fails") > 0);
    let (called, counts) = (callers.end().await, calls.counts());
    assert!(called.iter().all(|line| counts.contains_key(line)));
    let history = load.end_and_check(&cluster).await;
    let failed = history
        .iter()
        .filter(|operation| matches!(operation.outcome, Outcome::NotDone(_) | Outcome::Unknown(_)));
    let failed: Vec<_> = failed.collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn a_command_waits_until_all_nodes_are_back() {
    let sandbox = Sandbox::for_nodes(3);
    let port = sandbox.base_port.to_string();
    let up = ["cluster", "up", "--detach", "--workers", "0", "--base-port"];
    sandbox.succeed(&[&up[..], &[&port]].concat());
    sandbox.succeed(&["cluster", "kill", "3"]);
    let (code, error) = sandbox.fail(&["cluster", "status", "--wait", "1s"]);
    assert_eq!(code, Some(3), "{error}");
    assert!(error.contains("does not answer"), "{error}");
    sandbox.succeed(&["cluster", "start", "3", "--wait", "0"]);
    let status = sandbox.succeed(&["cluster", "status", "--wait", "60s"]);
    let mut nodes = status.as_array().unwrap().iter();
    assert!(nodes.all(|node| node["up"] == json!(true)), "{status:#}");
    sandbox.succeed(&["cluster", "down"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_one_node_survives_its_death() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let options = ClientOptions {
        finds_nodes: true,
        ..ClientOptions::default()
    };
    let client = Client::new([cluster.endpoint(1)], options).unwrap();
    let created = client.create_session("s", None, Default::default()).await;
    created.unwrap();
    // The node's metrics would show only that it has answered, not that its answer has arrived.
    let other = format!("{:?}", cluster.endpoint(2));
    eventually("the client knows the other nodes", || async {
        let state = format!("{client:?}");
        state.contains(&other).then_some(()).ok_or(state)
    })
    .await;
    cluster.kill(&[1]);
    client.get_session("s").await.unwrap();
}
