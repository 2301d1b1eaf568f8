//! Tools that kill their workers, and calls that wait too long.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;
use snakepit_client::{CallRequest, ClientError};
use snakepit_cluster_tests::tools::{Lines, call, run_tool, wire_request};
use snakepit_cluster_tests::{Cluster, Spec, eventually, processes, raw};
use snakepit_proto::headers;
use tokio::task::JoinSet;
use tonic::Code;

use super::{WORKERS, append};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pool_survives_a_tool_that_kills_its_workers() {
    // The breaker opens after more than 2 * WORKERS crashes, so one worker's place has at least three.
    let spec = Spec::nodes(1)
        .workers(WORKERS)
        .adapter("busy")
        .pool("breaker_failures", 2 * WORKERS + 1)
        .pool("breaker_reset_ms", 60_000)
        .pool("taint_crashes", 3)
        .pool("taint_ms", 600_000)
        .pool("backoff_min_ms", 10)
        .pool("backoff_max_ms", 100)
        .pool("queue_timeout_ms", 60_000);
    let cluster = Cluster::start(spec).await;
    let crash_file = Lines::default();
    std::fs::write(crash_file.path(), "").unwrap();
    let crash = call("crash", json!({"path": crash_file.path()}));

    let mut storm = JoinSet::new();
    for _ in 0..4 {
        let (mut bridge, crash) = (cluster.bridge(1).await, wire_request(&crash));
        storm.spawn(async move {
            let mut lost = 0;
            for _ in 0..4 * WORKERS {
                let status = bridge.execute_tool(crash.clone()).await.unwrap_err();
                match raw::header_of(&status, headers::ERROR_KIND) {
                    "unknown" => lost += 1,
                    // The circuit is open: the tool cannot crash more workers.
                    "circuit_open" => break,
                    _ => panic!("{status:?}"),
                }
            }
            lost
        });
    }
    // Other tools still work meanwhile.
    let other_calls = {
        let client = cluster.client_of(1);
        tokio::spawn(async move {
            for number in 0..100 {
                let echo = run_tool(&client, call("echo", json!({"value": number}))).await;
                assert_eq!(echo.outcome, Ok(json!(number)));
            }
        })
    };
    let mut lost = 0;
    while let Some(result) = storm.join_next().await {
        lost += result.unwrap();
    }
    other_calls.await.unwrap();
    assert!(lost > 2 * WORKERS, "only {lost} calls were lost");

    let pool = cluster
        .pool_when(1, "default", "all workers run again", |pool| {
            pool.ready as usize == WORKERS && pool.starting == 0
        })
        .await;
    let circuits: Vec<_> = pool
        .circuits
        .iter()
        .map(|circuit| circuit.tool.as_str())
        .collect();
    assert_eq!(circuits, ["crash"], "{pool:?}");
    assert_eq!(pool.circuits[0].state, "open", "{pool:?}");
    assert!(pool.circuits[0].retry_after_ms > 0, "{pool:?}");
    assert!(pool.tainted >= 1, "{pool:?}");
    assert!(pool.calls_lost as usize >= lost, "{pool:?}");
    let refused = cluster
        .bridge(1)
        .await
        .execute_tool(wire_request(&crash))
        .await;
    let refused = raw::assert_refused(refused, Code::Unavailable, "circuit is open");
    assert_eq!(
        raw::header_of(&refused, headers::ERROR_KIND),
        "circuit_open"
    );

    let workers = cluster.workers_of(1, "default").await.unwrap();
    let pids: BTreeSet<_> = workers.iter().map(|worker| worker.pid).collect();
    assert_eq!(pids.len(), WORKERS, "{workers:?}");
    for worker in &workers {
        assert!(processes::is_alive(worker.pid), "{worker:?}");
        assert!(
            ["ready", "tainted"].contains(&worker.state.as_str()),
            "{worker:?}"
        );
        assert_eq!(
            worker.state == "tainted",
            worker.tainted_ms > 0,
            "{worker:?}"
        );
    }
    assert!(
        workers.iter().any(|worker| worker.state == "tainted"),
        "{workers:?}"
    );
    // A tainted worker gets calls only if there is no other worker.
    let ready = workers
        .iter()
        .filter(|worker| worker.state == "ready")
        .count();
    let mut workers_used = BTreeSet::new();
    for _ in 0..4 * WORKERS {
        let mut calls = JoinSet::new();
        for _ in 0..ready.max(1) {
            let client = cluster.client_of(1);
            calls.spawn(async move {
                run_tool(&client, call("hold", json!({"ms": 5})))
                    .await
                    .worker_id
            });
        }
        while let Some(id) = calls.join_next().await {
            workers_used.insert(id.unwrap());
        }
    }
    let tainted: Vec<_> = workers
        .iter()
        .filter(|worker| worker.state == "tainted")
        .collect();
    assert!(!workers_used.is_empty());
    if ready > 0 {
        assert!(
            tainted
                .iter()
                .all(|worker| !workers_used.contains(&worker.id)),
            "{workers_used:?} {workers:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_circuit_closes_when_its_tool_works_again() {
    let spec = Spec::nodes(1)
        .workers(2)
        .adapter("busy")
        .pool("breaker_failures", 3)
        .pool("breaker_reset_ms", 700)
        .pool("taint_crashes", 0)
        .pool("backoff_min_ms", 10);
    let cluster = Cluster::start(spec).await;
    let (client, crash_file) = (cluster.client_of(1), Lines::default());
    std::fs::write(crash_file.path(), "").unwrap();
    let crash = CallRequest {
        deadline: Some(Duration::from_millis(400)),
        ..call("crash", json!({"path": crash_file.path()}))
    };
    eventually("the circuit opens", || async {
        let response = client.call_tool(crash.clone()).await;
        let pool = cluster.pool(1, "default").await?;
        if pool.circuits.iter().any(|circuit| circuit.state == "open") {
            Ok(())
        } else {
            Err(format!("{response:?} {pool:?}"))
        }
    })
    .await;
    std::fs::remove_file(crash_file.path()).unwrap();
    eventually("the corrected tool gets calls again", || {
        client.call_tool(crash.clone())
    })
    .await;
    let pool = cluster.pool(1, "default").await.unwrap();
    assert!(pool.circuits.is_empty(), "{pool:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_waited_too_long_never_runs() {
    let spec = Spec::nodes(1)
        .workers(1)
        .adapter("busy")
        .pool("queue_timeout_ms", 300);
    let cluster = Cluster::start(spec).await;
    let (client, lines) = (cluster.client_of(1), Lines::default());
    let path = lines.path();
    let running = {
        let (client, path) = (client.clone(), path.clone());
        tokio::spawn(
            async move { run_tool(&client, append("append", &path, "running", 4_000)).await },
        )
    };
    lines.wait_for("running").await;
    let mut waiting = JoinSet::new();
    for number in 0..20 {
        let (client, path) = (client.clone(), path.clone());
        waiting.spawn(async move {
            let mut call = append("append", &path, &format!("waits {number}"), 0);
            if number % 2 == 1 {
                call.deadline = Some(Duration::from_millis(150));
            }
            client.call_tool(call).await.unwrap_err()
        });
    }
    while let Some(error) = waiting.join_next().await {
        match error.unwrap() {
            ClientError::Exhausted(_) => {}
            // The client's deadline can pass before the node responds.
            ClientError::Unavailable(error) | ClientError::Unknown(error) => {
                assert!(
                    error.contains("deadline")
                        || error.contains("no answer")
                        || error.contains("gave up"),
                    "{error}"
                );
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(
        !running.is_finished(),
        "the machine is too slow for this test"
    );
    running.await.unwrap();
    for number in 0..5 {
        run_tool(
            &client,
            append("append", &path, &format!("after {number}"), 50),
        )
        .await;
    }
    let mut expected = vec!["running".to_owned()];
    expected.extend((0..5).map(|number| format!("after {number}")));
    assert_eq!(lines.all(), expected);
    let pool = cluster.pool(1, "default").await.unwrap();
    assert!(pool.queue_timeouts >= 10 && pool.queued == 0, "{pool:?}");
}
