//! Workers: calls from all nodes, writes of tools, and crashes of workers and nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value as Json, json};
use snakepit_client::{
    CallAnswer, CallRequest, Client, ClientError, ClientOptions, Indexed, Worker,
};
use snakepit_cluster_tests::cluster::CLEANUP_TIMEOUT;
use snakepit_cluster_tests::{Cluster, Spec, audit, eventually, processes, raw};
use snakepit_machine::Payload;
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::headers;
use tonic::Code;

/// Longer than any test.
const LONG_MS: f64 = 120_000.0;

fn call(tool: &str, parameters: &[(&str, Json)]) -> CallRequest {
    let parameters = parameters
        .iter()
        .map(|(name, value)| ((*name).to_owned(), value.clone()));
    CallRequest {
        tool: tool.into(),
        parameters: parameters.collect(),
        ..CallRequest::default()
    }
}

/// Start a call that blocks its worker until the worker dies.
fn hold(
    client: Client,
    tool: &'static str,
) -> tokio::task::JoinHandle<Result<Indexed<CallAnswer>, ClientError>> {
    let parameters = if tool == "hold" {
        vec![("ms", json!(LONG_MS))]
    } else {
        Vec::new()
    };
    tokio::spawn(async move {
        let request = CallRequest {
            deadline: Some(Duration::from_secs(90)),
            ..call(tool, &parameters)
        };
        client.call_tool(request).await
    })
}

/// Wait until the workers of a node meet a condition, and return them.
async fn workers(
    cluster: &Cluster,
    id: u64,
    description: &str,
    condition: impl Fn(&[Worker]) -> bool,
) -> Vec<Worker> {
    eventually(description, || async {
        let workers = cluster
            .client_of(id)
            .list_workers()
            .await
            .map_err(|error| error.to_string())?
            .value;
        if condition(&workers) {
            Ok(workers)
        } else {
            Err(format!("{workers:?}"))
        }
    })
    .await
}

async fn busy_worker(cluster: &Cluster, id: u64) -> Worker {
    let busy = |workers: &[Worker]| workers.iter().any(|worker| worker.running > 0);
    let workers = workers(cluster, id, "a worker is busy", busy).await;
    workers
        .into_iter()
        .find(|worker| worker.running > 0)
        .expect("a worker is busy")
}

#[tokio::test]
async fn tools_are_called_from_every_node() {
    let cluster = Cluster::start(Spec::nodes(3).workers(1)).await;
    let mut nodes = BTreeMap::new();
    for id in cluster.ids() {
        let node = cluster.client_of(id);
        let sum = node
            .call_tool(call("add", &[("a", json!(1)), ("b", json!(id))]))
            .await
            .unwrap()
            .value;
        assert_eq!(sum.outcome, Ok(json!(1 + id)));
        let answer = node.call_tool(call("pid", &[])).await.unwrap().value;
        let workers = cluster
            .client_of(answer.node_id)
            .list_workers()
            .await
            .unwrap()
            .value;
        assert_eq!(workers.len(), 1);
        assert_eq!(workers[0].id, answer.worker_id);
        assert_eq!(answer.outcome, Ok(json!(workers[0].pid)));
        nodes.insert(id, answer.node_id);
        let failed = node
            .call_tool(call("fail", &[("message", json!("no"))]))
            .await
            .unwrap()
            .value;
        let error = failed.outcome.unwrap_err();
        assert_eq!(
            (error.r#type.as_str(), error.message.as_str()),
            ("ValueError", "no")
        );
        assert_eq!(
            node.call_tool(call("no_such_tool", &[]))
                .await
                .unwrap_err()
                .kind(),
            "not_found"
        );
        // Nodes learn about the tools of other nodes with a delay.
        eventually("the node knows the tool on all nodes", || async {
            let tools = node
                .list_tools()
                .await
                .map_err(|error| error.to_string())?
                .value;
            match tools.iter().find(|tool| tool.spec.name == "add") {
                Some(add) if add.nodes == cluster.ids() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
    // A node runs a call itself if it has a free worker.
    assert!(
        nodes
            .iter()
            .all(|(node, node_of_worker)| node == node_of_worker),
        "{nodes:?}"
    );
}

#[tokio::test]
async fn writes_of_a_tool_are_in_the_session_with_their_cause() {
    let cluster = Cluster::start(Spec::nodes(2).workers(1)).await;
    let options = ClientOptions {
        principal: "alice".into(),
        ..ClientOptions::default()
    };
    for id in cluster.ids() {
        let client = cluster.client_from(id, options.clone());
        let session = format!("s{id}");
        client
            .create_session(&session, None, BTreeMap::new())
            .await
            .unwrap();
        let set = call("set_variable", &[("name", json!("x")), ("value", json!(5))]);
        let answer = client
            .call_tool(CallRequest {
                session: session.clone(),
                ..set
            })
            .await
            .unwrap()
            .value;
        assert_eq!(answer.outcome, Ok(json!(1)));
        for other in cluster.ids() {
            let x = cluster
                .client_of(other)
                .get_variable(&session, "x")
                .await
                .unwrap()
                .value;
            assert_eq!(x.value, json!(5));
        }
        let events = audit::session_events(&cluster.client_of(id), &session).await;
        let registered = events
            .iter()
            .find(|event| matches!(event.payload, Payload::VariableRegistered(_)));
        let registered = registered.expect("the variable's event");
        assert_eq!(registered.cause.tool, "set_variable");
        assert_eq!(registered.cause.call_id, answer.call_id);
        assert_eq!(registered.cause.worker, answer.worker_id);
        assert_eq!(registered.cause.node, answer.node_id);
        assert_eq!(registered.principal.name, "alice");
        assert!(!registered.principal.verified);
    }
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_by_tools_take_effect_once() {
    let cluster = Cluster::start(Spec::nodes(3).workers(1)).await;
    let client = cluster.client();
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    let zero = call("set_variable", &[("name", json!("n")), ("value", json!(0))]);
    client
        .call_tool(CallRequest {
            session: "s".into(),
            ..zero
        })
        .await
        .unwrap();
    let mut calls = tokio::task::JoinSet::new();
    for number in 0..30 {
        let client = cluster.client_from(1 + number % 3, ClientOptions::default());
        let add = CallRequest {
            session: "s".into(),
            ..call("increment", &[("name", json!("n"))])
        };
        calls.spawn(async move { client.call_tool(add).await });
    }
    while let Some(result) = calls.join_next().await {
        result.unwrap().unwrap().value.outcome.unwrap();
    }
    assert_eq!(
        client.get_variable("s", "n").await.unwrap().value.value,
        json!(30)
    );
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_is_killed_while_it_runs_a_call() {
    let cluster = Cluster::start(Spec::nodes(1).workers(1).adapter("stubborn")).await;
    let client = cluster.client_of(1);
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    let mut node = cluster.bridge(1).await;
    let parameters = [
        ("name".to_owned(), raw::any("string", "\"x\"")),
        ("value".to_owned(), raw::integer(1)),
        ("ms".to_owned(), raw::any("float", LONG_MS.to_string())),
    ];
    let request = ExecuteToolRequest {
        session_id: "s".into(),
        tool_name: "set_and_hold".into(),
        parameters: BTreeMap::from(parameters),
        ..ExecuteToolRequest::default()
    };
    let running = tokio::spawn(async move { node.execute_tool(request).await });
    eventually("the tool is running", || client.get_variable("s", "x")).await;
    let worker = busy_worker(&cluster, 1).await;
    assert!(processes::signal(worker.pid, Signal::KILL));

    let lost = running.await.unwrap().unwrap_err();
    assert_eq!(lost.code(), Code::Unknown, "{lost:?}");
    assert_eq!(raw::header_of(&lost, headers::DONE), "maybe", "{lost:?}");
    assert!(lost.message().contains(&worker.id), "{lost:?}");
    // A new worker replaces it, and the value that the tool has written still exists.
    let replaced = |workers: &[Worker]| {
        workers
            .iter()
            .any(|now| now.pid != worker.pid && now.state == "ready")
    };
    workers(&cluster, 1, "the worker is replaced", replaced).await;
    let echo = client
        .call_tool(call("echo", &[("value", json!("here"))]))
        .await
        .unwrap()
        .value;
    assert_eq!(echo.outcome, Ok(json!("here")));
    assert_eq!(
        client.get_variable("s", "x").await.unwrap().value.value,
        json!(1)
    );
}

/// Block both workers of a node with a tool, kill the node, and check that all of its processes end.
async fn check_processes_end_with_node(tool: &'static str) {
    let mut cluster = Cluster::start(Spec::nodes(1).workers(2).adapter("stubborn")).await;
    let calls = [
        hold(cluster.client_of(1), tool),
        hold(cluster.client_of(1), tool),
    ];
    let both_are_busy =
        |workers: &[Worker]| workers.iter().filter(|worker| worker.running > 0).count() == 2;
    let busy_workers = workers(&cluster, 1, "both workers are busy", both_are_busy).await;
    let node = cluster.node(1).pid();
    assert!(
        busy_workers
            .iter()
            .all(|worker| processes::is_alive(worker.pid))
    );
    // The processes of the node include at least its workers.
    let before = processes::with_mark(cluster.mark(), &[node]);
    assert!(
        busy_workers
            .iter()
            .all(|worker| before.iter().any(|process| process.pid == worker.pid)),
        "{before:?}"
    );

    cluster.kill(&[1]);
    let mark = cluster.mark().to_owned();
    let remaining = tokio::task::spawn_blocking(move || {
        processes::wait_until_ended(&mark, &[], CLEANUP_TIMEOUT)
    })
    .await
    .unwrap();
    assert!(
        remaining.is_empty(),
        "still running {CLEANUP_TIMEOUT:?} after their node: {remaining:?}"
    );
    for call in calls {
        let lost = call.await.unwrap().unwrap_err();
        assert!(lost.maybe_done(), "{lost:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sleeping_workers_end_with_their_node() {
    check_processes_end_with_node("hold").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_that_run_c_code_end_with_their_node() {
    check_processes_end_with_node("hold_lock").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn processes_started_by_workers_end_with_their_node() {
    check_processes_end_with_node("nest").await;
}

/// Let a worker start a process with its own session and environment. Returns the process id.
async fn start_detached(cluster: &Cluster, daemon: bool) -> u32 {
    let request = call("detach", &[("daemon", json!(daemon))]);
    let answer = cluster.client_of(1).call_tool(request).await.unwrap();
    let pid = answer.value.outcome.unwrap().as_u64().unwrap();
    let pid = u32::try_from(pid).unwrap();
    assert!(processes::is_alive(pid));
    pid
}

async fn wait_until_ended(pid: u32) {
    eventually("the detached process has ended", || async {
        match processes::is_alive(pid) {
            true => Err("it is running"),
            false => Ok(()),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn detached_processes_end_with_their_worker_and_with_their_node() {
    let mut cluster = Cluster::start(Spec::nodes(1).workers(1).adapter("stubborn")).await;
    let pid = start_detached(&cluster, false).await;
    let worker = workers(&cluster, 1, "a worker is ready", |workers| {
        !workers.is_empty()
    })
    .await;
    assert!(processes::signal(worker[0].pid, Signal::KILL));
    wait_until_ended(pid).await;
    let replaced = |workers: &[Worker]| {
        workers
            .iter()
            .any(|current| current.pid != worker[0].pid && current.state == "ready")
    };
    workers(&cluster, 1, "the worker is replaced", replaced).await;

    let child = start_detached(&cluster, false).await;
    let daemon = start_detached(&cluster, true).await;
    // The node searches for daemons once per second, and reports them to its guard process in the second round. On a
    // busy machine, the rounds take longer, and nothing shows when they have ended.
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert!(processes::is_alive(daemon), "its worker is still running");
    cluster.kill(&[1]);
    wait_until_ended(child).await;
    wait_until_ended(daemon).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zombies_are_removed() {
    let mut cluster = Cluster::start(Spec::nodes(1).workers(1).adapter("stubborn")).await;
    for _ in 0..5 {
        let answer = cluster
            .client_of(1)
            .call_tool(call("orphan", &[]))
            .await
            .unwrap();
        answer.value.outcome.unwrap();
    }
    let node = cluster.node(1).pid();
    eventually("the node has no dead children", || async {
        match processes::dead_children(node) {
            0 => Ok(()),
            count => Err(format!("{count} zombies")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_runs_on_another_node_if_its_own_has_no_free_slot() {
    let spec = Spec::nodes(2).workers(1).adapter("stubborn");
    let cluster = Cluster::start(spec.pool("queue_timeout_ms", 500)).await;
    let running = hold(cluster.client_of(1), "hold");
    let worker = busy_worker(&cluster, 1).await;
    for _ in 0..3 {
        // Node 1 polls node 2 for free slots. If it has no current information, the call waits and can time out.
        let answer = eventually("node 2 runs the call", || async {
            match cluster.client_of(1).call_tool(call("pid", &[])).await {
                Ok(answer) => Ok(answer.value),
                Err(ClientError::Exhausted(message)) => Err(message.text),
                Err(other) => panic!("{other:?}"),
            }
        })
        .await;
        assert_eq!(answer.node_id, 2);
    }
    assert!(processes::is_alive(worker.pid) && !running.is_finished());
    running.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_workers_forwards_calls() {
    let cluster = Cluster::start(Spec::nodes(3).workers_on(2, 1)).await;
    let client = cluster.client_of(1);
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    let set = call(
        "set_variable",
        &[("name", json!("x")), ("value", json!("v"))],
    );
    let set = CallRequest {
        session: "s".into(),
        ..set
    };
    let answer = eventually("node 1 knows the tools of node 2", || {
        client.call_tool(set.clone())
    })
    .await;
    assert_eq!(answer.node_id, 2);
    assert_eq!(
        client.get_variable("s", "x").await.unwrap().value.value,
        json!("v")
    );
    // Exceptions and crashes are reported to the caller in the same way.
    let failed = client.call_tool(call("fail", &[])).await.unwrap().value;
    assert_eq!(failed.outcome.unwrap_err().r#type, "ValueError");
    let killed = client.call_tool(call("kill_self", &[])).await.unwrap_err();
    assert!(killed.maybe_done(), "{killed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_dies_while_it_runs_a_forwarded_call() {
    let mut cluster = Cluster::start(Spec::nodes(3).workers_on(2, 1).adapter("stubborn")).await;
    let client = cluster.client_of(1);
    eventually("node 1 knows the tools of node 2", || {
        client.call_tool(call("echo", &[]))
    })
    .await;
    let running = hold(client, "hold");
    busy_worker(&cluster, 2).await;
    cluster.kill(&[2]);
    let lost = running.await.unwrap().unwrap_err();
    assert!(lost.maybe_done(), "{lost:?}");
}
