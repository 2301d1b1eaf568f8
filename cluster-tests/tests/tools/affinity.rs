//! Affinity: which worker gets the calls of a session.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use snakepit_client::{CallAnswer, CallRequest, ClientError, Worker};
use snakepit_cluster_tests::tools::{
    Lines, call, definition, in_pool, in_session, run_tool, wire_request,
};
use snakepit_cluster_tests::{Cluster, Spec, audit, eventually, processes, raw};
use snakepit_machine::{Payload, stored};
use snakepit_proto::headers;
use tonic::Code;

const POOL: &str = "bound";

/// Three nodes with one worker each, in a pool with this affinity.
async fn start(affinity: &str) -> Cluster {
    start_with(Spec::nodes(3), affinity).await
}

async fn start_with(spec: Spec, affinity: &str) -> Cluster {
    let cluster = Cluster::start(spec).await;
    let settings = json!({"affinity": affinity, "queue_timeout_ms": 20_000, "breaker_failures": 0});
    cluster
        .put_pool(POOL, &definition("busy", 1, settings), &cluster.ids())
        .await;
    for id in cluster.ids() {
        eventually("a node knows the workers of all nodes", || async {
            let tools = cluster
                .client_of(id)
                .list_tools()
                .await
                .map_err(|error| error.to_string())?;
            match tools.value.iter().find(|tool| tool.spec.name == "pid") {
                Some(tool) if tool.nodes == cluster.ids() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
    cluster
}

fn pid(session: &str) -> CallRequest {
    in_pool(in_session(call("pid", json!({})), session), POOL)
}

/// Send a call without the client library, which would retry some errors.
async fn call_directly(
    cluster: &Cluster,
    id: u64,
    call: &CallRequest,
) -> Result<snakepit_proto::bridge::ExecuteToolResponse, tonic::Status> {
    let answer = cluster
        .bridge(id)
        .await
        .execute_tool(wire_request(call))
        .await;
    answer.map(tonic::Response::into_inner)
}

async fn all_workers(cluster: &Cluster) -> BTreeMap<String, Worker> {
    let mut workers = BTreeMap::new();
    for id in cluster.ids() {
        let workers_of_node = cluster.workers_of(id, POOL).await.unwrap();
        workers.extend(
            workers_of_node
                .into_iter()
                .map(|worker| (worker.id.clone(), worker)),
        );
    }
    workers
}

/// The workers that a session was bound to and unbound from, in order.
async fn bindings(cluster: &Cluster, session: &str) -> Vec<(&'static str, String)> {
    let events = audit::session_events(&cluster.client(), session).await;
    let binding = |payload: &Payload| match payload {
        Payload::WorkerBound(stored::WorkerBound { pool, worker, .. }) if pool == POOL => {
            Some(("bound", worker.clone()))
        }
        Payload::WorkerUnbound(stored::WorkerUnbound { pool, worker, .. }) if pool == POOL => {
            Some(("unbound", worker.clone()))
        }
        _ => None,
    };
    events
        .iter()
        .filter_map(|event| binding(&event.payload))
        .collect()
}

/// A call that appends a line, and then blocks its worker until the file `end` exists.
fn append_until(lines: &Lines, line: &str, end: &Lines) -> CallRequest {
    let parameters = json!({"path": lines.path(), "line": line, "end": end.path()});
    in_pool(call("append_until", parameters), POOL)
}

/// Let a blocked call end.
fn release(end: &Lines) {
    std::fs::write(end.path(), "").unwrap();
}

/// Block the worker of a session until the file `end` exists. Returns when the call is running.
async fn hold(
    cluster: &Cluster,
    id: u64,
    session: &str,
    lines: &Lines,
    end: &Lines,
) -> tokio::task::JoinHandle<Result<CallAnswer, ClientError>> {
    let append = in_session(append_until(lines, session, end), session);
    let client = cluster.client_of(id);
    let running = tokio::spawn(async move { Ok(client.call_tool(append).await?.value) });
    lines.wait_for(session).await;
    running
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hint_sends_the_calls_of_a_session_to_one_worker() {
    let cluster = start("hint").await;
    let mut preferred = BTreeSet::new();
    for number in 0..8 {
        let session = format!("s{number}");
        cluster.session(&session).await;
        let mut workers = BTreeSet::new();
        // The worker is always free, because the calls run one after the other.
        for round in 0..4 {
            for id in cluster.ids() {
                workers.insert(
                    run_tool(&cluster.client_of(id), pid(&session))
                        .await
                        .worker_id,
                );
            }
            assert_eq!(workers.len(), 1, "{session}, round {round}: {workers:?}");
        }
        preferred.append(&mut workers);
    }
    assert!(preferred.len() > 1, "all sessions went to {preferred:?}");
    assert!(
        bindings(&cluster, "s0").await.is_empty(),
        "a hint binds nothing"
    );

    // While the preferred worker is busy, other workers run the calls, also on nodes that still consider it free.
    for from in cluster.ids() {
        let (lines, end) = (Lines::default(), Lines::default());
        let running = hold(&cluster, from, "s0", &lines, &end).await;
        for id in cluster.ids() {
            let answer = run_tool(&cluster.client_of(id), pid("s0")).await;
            assert!(answer.attempts == 1, "{answer:?}");
        }
        assert!(
            !running.is_finished(),
            "the calls did not wait for the busy worker"
        );
        release(&end);
        running.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_call_moves_to_a_free_worker() {
    let cluster = start("hint").await;
    let lines = Lines::default();
    let (end, end_on_2) = (Lines::default(), Lines::default());
    let hold = |id: u64, end: &Lines| {
        let line = format!("running on {id}");
        let (client, call) = (cluster.client_of(id), append_until(&lines, &line, end));
        let running =
            tokio::spawn(async move { Ok::<_, ClientError>(client.call_tool(call).await?.value) });
        (running, line)
    };
    // Each call gets the worker of its own node.
    let (on_1, line) = hold(1, &end);
    lines.wait_for(&line).await;
    let (on_2, line) = hold(2, &end_on_2);
    lines.wait_for(&line).await;
    let (on_3, line) = hold(3, &end);
    lines.wait_for(&line).await;
    // Wait until all nodes know that no worker is free.
    tokio::time::sleep(Duration::from_millis(600)).await;
    let waiting = [1, 3].map(|id| {
        let client = cluster.client_of(id);
        tokio::spawn(async move { run_tool(&client, in_pool(call("pid", json!({})), POOL)).await })
    });
    eventually("both calls wait", || async {
        let mut queued = 0;
        for id in cluster.ids() {
            queued += cluster.pool(id, POOL).await?.queued;
        }
        (queued == 2)
            .then_some(())
            .ok_or_else(|| format!("{queued} calls wait"))
    })
    .await;
    release(&end_on_2);
    for call in waiting {
        let answer = call.await.unwrap();
        assert_eq!((answer.node_id, answer.attempts), (2, 1), "{answer:?}");
    }
    assert!(on_2.await.unwrap().is_ok());
    assert!(
        !on_1.is_finished() && !on_3.is_finished(),
        "the waiting calls did not wait for these"
    );
    release(&end);
    on_1.await.unwrap().unwrap();
    on_3.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_wait_for_the_bound_worker() {
    let cluster = start("strict_queue").await;
    cluster.session("s").await;
    let first = run_tool(&cluster.client_of(1), pid("s")).await.worker_id;
    assert_eq!(bindings(&cluster, "s").await, [("bound", first.clone())]);
    let (lines, end) = (Lines::default(), Lines::default());
    let running = hold(&cluster, 2, "s", &lines, &end).await;
    let waiting: Vec<_> = (0..6)
        .map(|number| {
            let client = cluster.client_of(1 + number % 3);
            tokio::spawn(async move { run_tool(&client, pid("s")).await.worker_id })
        })
        .collect();
    // The two other workers are free all the time.
    tokio::time::sleep(Duration::from_millis(600)).await;
    assert!(!running.is_finished() && waiting.iter().all(|call| !call.is_finished()));
    release(&end);
    assert_eq!(running.await.unwrap().unwrap().worker_id, first);
    for call in waiting {
        assert_eq!(call.await.unwrap(), first);
    }
    assert_eq!(bindings(&cluster, "s").await.len(), 1, "it is bound once");
}

/// Kill the worker that a session is bound to. The next call reports this. The one after that binds the session to
/// another worker.
async fn kill_bound_worker(cluster: &Cluster, session: &str, node: u64) {
    let before = run_tool(&cluster.client_of(node), pid(session))
        .await
        .worker_id;
    let (lines, end) = (Lines::default(), Lines::default());
    let running = hold(cluster, node, session, &lines, &end).await;
    let worker = all_workers(cluster)
        .await
        .remove(&before)
        .expect("it is bound to one of them");
    assert!(processes::signal(worker.pid, Signal::KILL));
    let lost = running.await.unwrap().unwrap_err();
    assert!(lost.maybe_done(), "{lost:?}");

    let refused = call_directly(cluster, node, &pid(session)).await;
    let refused = raw::assert_refused(refused, Code::FailedPrecondition, &before);
    assert_eq!(raw::header_of(&refused, headers::ERROR_KIND), "worker_lost");
    let mut after = BTreeSet::new();
    for id in cluster.ids() {
        // The new worker may still be starting.
        let answer = eventually("the session is bound to another worker", || async {
            match call_directly(cluster, id, &pid(session)).await {
                Ok(answer) => Ok(answer),
                Err(status) if status.code() == Code::FailedPrecondition => panic!("{status:?}"),
                Err(status) => Err(status.to_string()),
            }
        })
        .await;
        after.insert(answer.worker_id);
    }
    assert_eq!(after.len(), 1, "{after:?}");
    let after = after.pop_first().unwrap();
    assert_ne!(after, before);
    let bindings = bindings(cluster, session).await;
    let bound = ("bound", before.clone());
    let index = bindings
        .iter()
        .rposition(|binding| *binding == bound)
        .expect("it was bound");
    let [unbound, attempts @ .., last] = &bindings[index + 1..] else {
        panic!("{bindings:?}")
    };
    assert_eq!(*unbound, ("unbound", before), "{bindings:?}");
    assert_eq!(*last, ("bound", after), "{bindings:?}");
    // A node's information about the workers of others is up to 250 ms old. So it may have bound the session to a dead
    // worker first, and unbound it again.
    for pair in attempts.chunks(2) {
        assert!(
            matches!(pair, [("bound", bound), ("unbound", unbound)] if bound == unbound),
            "{bindings:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_worker_refuses_and_a_lost_one_is_reported_once() {
    let cluster = start("strict_fail_fast").await;
    cluster.session("s").await;
    let first = run_tool(&cluster.client_of(3), pid("s")).await.worker_id;
    let (lines, end) = (Lines::default(), Lines::default());
    let running = hold(&cluster, 1, "s", &lines, &end).await;
    for id in cluster.ids() {
        let refused = call_directly(&cluster, id, &pid("s")).await;
        let refused = raw::assert_refused(refused, Code::ResourceExhausted, "is busy");
        assert_eq!(
            raw::header_of(&refused, headers::ERROR_KIND),
            "exhausted",
            "node {id}"
        );
    }
    // Calls without this session are not affected.
    cluster.session("other").await;
    eventually(
        "a call without a session runs on another worker",
        || async {
            let answer = call_directly(&cluster, 1, &in_pool(call("pid", json!({})), POOL)).await;
            answer.map(drop).map_err(|status| status.to_string())
        },
    )
    .await;
    assert!(!running.is_finished());
    release(&end);
    assert_eq!(running.await.unwrap().unwrap().worker_id, first);
    for id in cluster.ids() {
        assert_eq!(
            run_tool(&cluster.client_of(id), pid("s")).await.worker_id,
            first
        );
    }
    for node in cluster.ids() {
        kill_bound_worker(&cluster, "s", node).await;
    }
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bound_worker_that_dies_with_its_node_is_reported() {
    let mut cluster = start_with(Spec::nodes(3).quick_elections(), "strict_queue").await;
    // Create sessions until one is bound to node 3.
    let mut session = String::new();
    for number in 0..64 {
        session = format!("s{number}");
        cluster.session(&session).await;
        if run_tool(&cluster.client_of(1), pid(&session)).await.node_id == 3 {
            break;
        }
        session.clear();
    }
    assert!(!session.is_empty(), "no session is bound to node 3");
    let before = run_tool(&cluster.client_of(2), pid(&session))
        .await
        .worker_id;
    cluster.kill(&[3]);
    let status = eventually("the loss is reported", || async {
        match call_directly(&cluster, 1, &pid(&session)).await {
            Err(status) if status.code() == Code::FailedPrecondition => Ok(status),
            // The node has not noticed the loss yet, or there is no leader.
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert_eq!(raw::header_of(&status, headers::ERROR_KIND), "worker_lost");
    let after = eventually("the session is bound to another worker", || async {
        call_directly(&cluster, 2, &pid(&session))
            .await
            .map_err(|status| status.to_string())
    })
    .await;
    assert_ne!(after.worker_id, before);
}
