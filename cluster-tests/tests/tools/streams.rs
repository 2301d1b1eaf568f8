//! Streaming calls, also after crashes of workers and nodes.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::{Value as Json, json};
use snakepit_client::{
    CallRequest, Chunk, ChunkStream, ClientError, ClientOptions, StreamPosition, parse_json,
};
use snakepit_cluster_tests::tools::{Lines, call, definition, in_pool, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, eventually, processes};
use snakepit_machine::{Payload, stored};

/// Three nodes, some of which run a pool with this number of workers for each of these journal settings.
async fn start(journals: &[&str], nodes: &[u64], workers: usize) -> Cluster {
    let mut spec = Spec::nodes(3);
    for id in nodes {
        spec = spec.set_on(*id, "node.labels.runs", "\"yes\"");
    }
    let cluster = Cluster::start(spec).await;
    for journal in journals {
        let settings = json!({
            "journal": journal, "placement": {"runs": "yes"}, "breaker_failures": 0, "cancel_grace_ms": 2_000,
        });
        cluster
            .put_pool(journal, &definition("busy", workers, settings), nodes)
            .await;
    }
    for id in cluster.ids() {
        for journal in journals {
            cluster
                .wait_for_tool(id, &in_pool(call("echo", json!({})), journal))
                .await;
        }
    }
    cluster
}

fn count(tool: &str, pool: &str, path: PathBuf, parameters: Json) -> CallRequest {
    let mut count = in_pool(call(tool, parameters), pool);
    count.parameters.insert("path".into(), json!(path));
    count
}

/// Read a stream to its end. Returns its chunks, which must be complete and in order, and its error.
async fn read_to_end(mut stream: ChunkStream, from: u64) -> (Vec<Chunk>, Option<ClientError>) {
    let mut chunks: Vec<Chunk> = Vec::new();
    while let Some(item) = stream.next().await {
        match item {
            Ok(chunk) => {
                let number = from + chunks.len() as u64;
                assert_eq!(chunk.number, number, "{chunk:?}");
                assert_eq!(
                    parse_json(&chunk.data),
                    Some(json!({"n": number})),
                    "{chunk:?}"
                );
                chunks.push(chunk);
            }
            Err(error) => return (chunks, Some(error)),
        }
    }
    (chunks, None)
}

/// Check that ten chunks arrive while the tool still holds back the last one.
async fn check_that_chunks_are_early(cluster: &Cluster, journal: &str) {
    let (lines, folder) = (Lines::default(), tempfile::tempdir().unwrap());
    let gate = folder.path().join("gate");
    let held = count(
        "count_until",
        journal,
        lines.path(),
        json!({"count": 11, "end": gate}),
    );
    let mut stream = cluster.client_of(3).call_stream(held);
    for number in 0..10 {
        let chunk = stream.next().await.unwrap().unwrap();
        assert_eq!(chunk.number, number, "{journal}");
    }
    std::fs::write(gate, "").unwrap();
    let (rest, error) = read_to_end(stream, 10).await;
    assert_eq!((rest.len(), error), (1, None));
    lines.wait_for("closed").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chunks_arrive_in_order_and_without_delay() {
    const JOURNALS: [&str; 3] = ["off", "outcome", "full"];
    let cluster = start(&JOURNALS, &[1], 1).await;
    for journal in JOURNALS {
        // Call the tool directly on its node, and through a different one.
        for id in [1, 3] {
            // Send more chunks than there are credits.
            let lines = Lines::default();
            let many = count("count", journal, lines.path(), json!({"count": 300}));
            let (chunks, error) = read_to_end(cluster.client_of(id).call_stream(many), 0).await;
            assert_eq!(
                (chunks.len(), error),
                (300, None),
                "{journal} from node {id}"
            );
            assert!(chunks[299].is_final && !chunks[298].is_final);
            assert!(
                chunks
                    .iter()
                    .all(|chunk| chunk.call_id == chunks[0].call_id)
            );
            // Send no chunks.
            let empty = count("count", journal, lines.path(), json!({"count": 0}));
            let (chunks, error) = read_to_end(cluster.client_of(id).call_stream(empty), 0).await;
            assert_eq!((chunks.len(), error), (0, None), "{journal} from node {id}");
        }
    }
    join_all(JOURNALS.map(|journal| check_that_chunks_are_early(&cluster, journal))).await;
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_generator_is_closed_when_its_reader_disconnects() {
    let cluster = start(&["off", "outcome", "full"], &[1], 1).await;
    for journal in ["off", "outcome", "full"] {
        // Call the tool directly on its node, and through a different one.
        for id in [1, 3] {
            let lines = Lines::default();
            let endless = count(
                "count",
                journal,
                lines.path(),
                json!({"count": 1_000_000, "ms": 20}),
            );
            let mut stream = cluster.client_of(id).call_stream(endless);
            for number in 0..3 {
                assert_eq!(stream.next().await.unwrap().unwrap().number, number);
            }
            assert_eq!(lines.count("closed"), 0);
            drop(stream);
            lines.wait_for("closed").await;
            let count = lines.all().len();
            assert!(
                lines.all().ends_with(&["closed".to_owned()]),
                "{count} lines"
            );
        }
    }
    let pool = cluster
        .pool_when(1, "full", "no call is left", |pool| {
            pool.running == 0 && pool.ready == 1
        })
        .await;
    assert_eq!(
        pool.restarts, 0,
        "no worker was killed to close the generator: {pool:?}"
    );
    let events = cluster.verify().await;
    let outcomes: Vec<_> = events
        .iter()
        .flat_map(|event| match &event.payload {
            Payload::CallEnded(stored::CallEnded { outcome, tool, .. }) if tool == "count" => {
                vec![outcome.as_str()]
            }
            Payload::CallsRecorded(stored::CallsRecorded { calls }) => {
                let counts = calls.iter().filter(|call| call.tool == "count");
                counts.map(|call| call.outcome.as_str()).collect()
            }
            _ => Vec::new(),
        })
        .collect();
    assert_eq!(outcomes, ["cancelled"; 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exception_ends_the_stream_with_an_error() {
    let cluster = start(&["off", "outcome", "full"], &[1], 1).await;
    for journal in ["off", "outcome", "full"] {
        for (id, tool) in [
            (1, "count"),
            (3, "count"),
            (1, "count_again"),
            (3, "count_again"),
        ] {
            let lines = Lines::default();
            let parameters = json!({"count": 10, "fail_at": 4});
            let failing = count(tool, journal, lines.path(), parameters);
            let (chunks, error) = read_to_end(cluster.client_of(id).call_stream(failing), 0).await;
            assert_eq!(
                chunks.len(),
                4,
                "{journal}, {tool} from node {id}: {error:?}"
            );
            let error = error.expect("the stream ends with an error");
            assert_eq!(error.kind(), "tool", "{error:?}");
            assert!(
                error.message().contains("ValueError: as asked"),
                "{error:?}"
            );
            lines.wait_for("closed").await;
            assert_eq!(
                lines.count("closed"),
                1,
                "it ran once: {journal}, {tool} from node {id}"
            );
        }
        let unknown = in_pool(call("no_such_tool", json!({})), journal);
        let (_, error) = read_to_end(cluster.client_of(3).call_stream(unknown), 0).await;
        assert_eq!(error.unwrap().kind(), "not_found");
    }
}

/// The node that runs the only call of a pool.
async fn node_of_call(cluster: &Cluster, pool: &str) -> u64 {
    eventually("a node runs the call", || async {
        for id in cluster.up() {
            let workers = cluster.workers_of(id, pool).await?;
            if workers.iter().any(|worker| worker.running > 0) {
                return Ok(id);
            }
        }
        Err("none does".to_owned())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_continues_after_its_node_was_killed() {
    // The client uses the node that runs the call, or a different one.
    for node in [2, 1] {
        let mut cluster = start(&["full"], &[2, 3], 1).await;
        let (lines, end) = (Lines::default(), Lines::default());
        let parameters = json!({"count": 60, "end": end.path()});
        let request = count("count_until", "full", lines.path(), parameters);
        let client = cluster.client_from(node, ClientOptions::default());
        let mut stream = client.call_stream(request);
        let mut received = 0;
        while received < 10 {
            let chunk = stream.next().await.unwrap().unwrap();
            assert_eq!(
                (chunk.number, parse_json(&chunk.data)),
                (received, Some(json!({"n": received})))
            );
            received += 1;
        }
        let killed = node_of_call(&cluster, "full").await;
        cluster.kill(&[killed]);
        std::fs::write(end.path(), "").unwrap();
        let (rest, error) = read_to_end(stream, received).await;
        assert_eq!(
            (received as usize + rest.len(), error),
            (60, None),
            "asked {node}, ran on {killed}"
        );
        assert!(rest.last().unwrap().is_final);
        // The tool ran again, perhaps more than once if there was no leader at first.
        assert!(lines.count("given 0") >= 2);
        lines.wait_for("closed").await;
        cluster.restart(&[killed]).await;
        cluster.verify().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_continues_after_its_worker_was_killed() {
    let cluster = start(&["full"], &[1], 2).await;
    let (lines, end) = (Lines::default(), Lines::default());
    let request = count(
        "count_until",
        "full",
        lines.path(),
        json!({"count": 40, "end": end.path()}),
    );
    let mut stream = cluster.client().call_stream(request);
    for number in 0..5 {
        assert_eq!(stream.next().await.unwrap().unwrap().number, number);
    }
    let node = node_of_call(&cluster, "full").await;
    let workers = cluster.workers_of(node, "full").await.unwrap();
    let busy = workers
        .iter()
        .find(|worker| worker.running > 0)
        .expect("a worker runs the call");
    assert!(processes::signal(busy.pid, Signal::KILL));
    std::fs::write(end.path(), "").unwrap();
    let (rest, error) = read_to_end(stream, 5).await;
    assert_eq!((rest.len(), error), (35, None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_is_not_idempotent_is_lost_with_its_node() {
    for journal in ["full", "outcome"] {
        let mut cluster = start(&[journal], &[2, 3], 1).await;
        let lines = Lines::default();
        let request = count(
            "count",
            journal,
            lines.path(),
            json!({"count": 100, "ms": 50}),
        );
        let mut stream = cluster.client().call_stream(request);
        for number in 0..5 {
            assert_eq!(stream.next().await.unwrap().unwrap().number, number);
        }
        let node = node_of_call(&cluster, journal).await;
        cluster.kill(&[node]);
        let (rest, error) = read_to_end(stream, 5).await;
        let error = error.expect("the stream ends with an error");
        assert!(error.maybe_done(), "{journal}: {error:?}");
        assert!(rest.len() < 95);
        assert_eq!(
            lines.count("given 0"),
            1,
            "{journal}: the tool does not run again"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_can_be_resumed_from_any_chunk_on_any_node() {
    let cluster = start(&["full", "off"], &[1, 2], 1).await;
    let lines = Lines::default();
    let request = count("count", "full", lines.path(), json!({"count": 50}));
    let (chunks, error) = read_to_end(cluster.client_of(1).call_stream(request.clone()), 0).await;
    assert_eq!((chunks.len(), error), (50, None));
    for (id, from) in [(1, 0), (2, 17), (3, 49), (3, 50)] {
        let resumed = CallRequest {
            resume: Some(StreamPosition {
                call_id: chunks[0].call_id.clone(),
                number: from,
            }),
            ..request.clone()
        };
        let (rest, error) = read_to_end(cluster.client_of(id).call_stream(resumed), from).await;
        assert_eq!(
            (from + rest.len() as u64, error),
            (50, None),
            "node {id} from {from}"
        );
    }
    assert_eq!(
        lines.count("given 0"),
        1,
        "the chunks come from the log, and the tool does not run again"
    );

    // Resume a running stream on another node.
    let slow = count(
        "count",
        "full",
        lines.path(),
        json!({"count": 20, "ms": 100}),
    );
    let mut stream = cluster.client_of(1).call_stream(slow.clone());
    let first = stream.next().await.unwrap().unwrap();
    let resumed = CallRequest {
        resume: Some(StreamPosition {
            call_id: first.call_id.clone(),
            number: 0,
        }),
        ..slow
    };
    let both = tokio::join!(
        read_to_end(stream, 1),
        read_to_end(cluster.client_of(2).call_stream(resumed), 0)
    );
    assert_eq!((both.0.0.len(), both.0.1), (19, None));
    assert_eq!((both.1.0.len(), both.1.1), (20, None));

    // A stream that is not in the log cannot be resumed.
    let plain = count("count", "off", lines.path(), json!({"count": 5}));
    let (chunks, _) = read_to_end(cluster.client_of(1).call_stream(plain.clone()), 0).await;
    let resumed = CallRequest {
        resume: Some(StreamPosition {
            call_id: chunks[0].call_id.clone(),
            number: 2,
        }),
        ..plain
    };
    let (_, error) = read_to_end(cluster.client_of(1).call_stream(resumed), 2).await;
    assert_eq!(error.unwrap().kind(), "invalid");
    run_tool(
        &cluster.client_of(1),
        in_pool(call("echo", json!({})), "off"),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_reader_delays_only_its_own_tool() {
    let cluster = start(&["off"], &[1], 2).await;
    let lines = Lines::default();
    let many = CallRequest {
        deadline: Some(Duration::from_secs(300)),
        ..count("count", "off", lines.path(), json!({"count": 20_000}))
    };
    let mut stream = cluster.client_of(1).call_stream(many);
    stream.next().await.unwrap().unwrap();
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(1) {
        run_tool(
            &cluster.client_of(1),
            in_pool(call("echo", json!({})), "off"),
        )
        .await;
    }
    let produced = lines.all().len();
    assert!(produced < 20_000, "the tool did not wait for the reader");
    let (rest, error) = read_to_end(stream, 1).await;
    assert_eq!((rest.len(), error), (19_999, None));
}
