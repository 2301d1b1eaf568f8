//! The journal: what the log records about calls.

use std::time::Duration;

use serde_json::json;
use snakepit_client::{CallAnswer, CallRequest, ClientOptions, Deletion};
use snakepit_cluster_tests::tools::{Lines, call, definition, in_pool, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, audit, eventually};
use snakepit_machine::{CallRecord, Event, Payload, stored};

/// A cluster with a pool on each node. `journal` is its name and its journal setting.
async fn start(nodes: u64, journal: &str) -> Cluster {
    let cluster = Cluster::start(Spec::nodes(nodes)).await;
    let settings = json!({"journal": journal, "breaker_failures": 0, "cancel_grace_ms": 100});
    cluster
        .put_pool(journal, &definition("busy", 1, settings), &cluster.ids())
        .await;
    cluster.session("s").await;
    cluster
}

/// The events that record calls, of all sessions.
fn call_events(events: &[Event]) -> Vec<&Event> {
    let is_call_event = |event: &&Event| {
        matches!(
            event.payload,
            Payload::CallStarted(_)
                | Payload::CallEnded(_)
                | Payload::CallChunksPut(_)
                | Payload::CallsRecorded(_)
        )
    };
    events.iter().filter(is_call_event).collect()
}

fn records(events: &[Event]) -> Vec<CallRecord> {
    let records_of = |event: &Event| match &event.payload {
        Payload::CallsRecorded(stored::CallsRecorded { calls }) => calls.clone(),
        _ => Vec::new(),
    };
    events.iter().flat_map(records_of).collect()
}

/// A call that sets a variable and then runs for `ms`.
fn set(journal: &str, name: &str, ms: u64) -> CallRequest {
    let set = call("set_and_hold", json!({"name": name, "value": 1, "ms": ms}));
    in_pool(in_session(set, "s"), journal)
}

/// Start a call, and abandon it while it runs.
async fn abandon_call(cluster: &Cluster, journal: &str, name: &str) {
    let (client, set) = (cluster.client_of(1), set(journal, name, 60_000));
    let running = tokio::spawn(async move { client.call_tool(set).await });
    let client = cluster.client_of(1);
    eventually("the tool runs", || client.get_variable("s", name)).await;
    running.abort();
}

/// The event that registered a variable of the session.
async fn event_of_variable(cluster: &Cluster, name: &str) -> Event {
    let events = audit::session_events(&cluster.client_of(1), "s").await;
    let registers = |event: &Event| match &event.payload {
        Payload::VariableRegistered(stored::VariableRegistered { name: variable, .. }) => {
            variable == name
        }
        _ => false,
    };
    events
        .into_iter()
        .find(registers)
        .expect("the variable's event")
}

fn assert_cause(event: &Event, tool: &str, answer: &CallAnswer) {
    assert_eq!(event.cause.tool, tool);
    assert_eq!(event.cause.call_id, answer.call_id);
    assert_eq!(event.cause.worker, answer.worker_id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn off_records_only_changes_by_calls() {
    let cluster = start(1, "off").await;
    let answer = run_tool(&cluster.client_of(1), set("off", "x", 0)).await;
    assert_cause(
        &event_of_variable(&cluster, "x").await,
        "set_and_hold",
        &answer,
    );
    let failing = call("set_and_fail", json!({"name": "y", "value": 2}));
    let failing = in_pool(in_session(failing, "s"), "off");
    let failed = cluster.client_of(1).call_tool(failing).await.unwrap().value;
    assert_eq!(failed.outcome.clone().unwrap_err().r#type, "ValueError");
    assert_cause(
        &event_of_variable(&cluster, "y").await,
        "set_and_fail",
        &failed,
    );
    abandon_call(&cluster, "off", "z").await;
    cluster
        .pool_when(1, "off", "the worker is ready again", |pool| {
            pool.ready == 1 && pool.running == 0
        })
        .await;
    let events = cluster.verify().await;
    assert!(
        call_events(&events).is_empty(),
        "{:#?}",
        call_events(&events)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outcome_records_each_call() {
    let cluster = start(2, "outcome").await;
    let options = ClientOptions {
        principal: "alice".into(),
        ..ClientOptions::default()
    };
    let mut answers = Vec::new();
    for id in cluster.ids() {
        let client = cluster.client_from(id, options.clone());
        answers.push((
            run_tool(&client, set("outcome", &format!("x{id}"), 0)).await,
            "ok",
        ));
        let failing = call("set_and_fail", json!({"name": "y", "value": id}));
        let failing = in_pool(in_session(failing, "s"), "outcome");
        answers.push((client.call_tool(failing).await.unwrap().value, "raised"));
    }
    abandon_call(&cluster, "outcome", "z").await;
    let crash_file = Lines::default();
    std::fs::write(crash_file.path(), "").unwrap();
    let crash = in_pool(call("crash", json!({"path": crash_file.path()})), "outcome");
    cluster.client_of(2).call_tool(crash).await.unwrap_err();
    let records = eventually("all calls are recorded", || async {
        let records = records(&cluster.events(2).await);
        if records.len() >= answers.len() + 2 {
            Ok(records)
        } else {
            Err(records)
        }
    })
    .await;
    assert_eq!(records.len(), answers.len() + 2, "{records:#?}");
    for (answer, outcome) in &answers {
        let record = records
            .iter()
            .find(|record| record.call_id == answer.call_id);
        let record = record.expect("each call is recorded");
        assert_eq!(record.outcome, *outcome);
        assert_eq!(
            (record.session_id.as_str(), record.pool.as_str()),
            ("s", "outcome")
        );
        assert_eq!(
            (&record.worker, record.node),
            (&answer.worker_id, answer.node_id)
        );
        assert_eq!(
            (record.arguments_digest.len(), record.result_digest.len()),
            (32, 32)
        );
        assert_eq!(record.principal, "alice");
        assert!(record.started_ms > 1_600_000_000_000);
        assert_eq!(record.error_type.is_empty(), *outcome == "ok", "{record:?}");
        if *outcome == "ok" {
            let value = answer.outcome.clone().unwrap();
            assert_eq!(value, json!(0), "the value that the digest covers");
        }
    }
    // Different arguments have different digests.
    let digests: Vec<_> = records
        .iter()
        .filter(|record| record.tool == "set_and_hold")
        .map(|record| &record.arguments_digest)
        .collect();
    assert!(
        digests
            .iter()
            .enumerate()
            .all(|(index, digest)| !digests[..index].contains(digest))
    );
    let outcome_of = |tool: &str, outcome: &str| {
        records
            .iter()
            .filter(|digest| digest.tool == tool && digest.outcome == outcome)
            .count()
    };
    assert_eq!(outcome_of("set_and_hold", "cancelled"), 1, "{records:#?}");
    assert_eq!(outcome_of("crash", "lost"), 1, "{records:#?}");
    let events = cluster.verify().await;
    let only_records = |event: &&Event| matches!(event.payload, Payload::CallsRecorded(_));
    assert!(call_events(&events).iter().all(only_records));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_logs_a_call_before_it_starts_and_before_its_response() {
    let cluster = start(2, "full").await;
    for id in cluster.ids() {
        let name = format!("x{id}");
        let answer = run_tool(&cluster.client_of(id), set("full", &name, 0)).await;
        let events = cluster.verify().await;
        let started = events.iter().find(|event| match &event.payload {
            Payload::CallStarted(stored::CallStarted { call_id, .. }) => *call_id == answer.call_id,
            _ => false,
        });
        let started = started.expect("its start is logged");
        let ended = events.iter().find(|event| match &event.payload {
            Payload::CallEnded(stored::CallEnded { call_id, .. }) => *call_id == answer.call_id,
            _ => false,
        });
        let ended = ended.expect("its end is logged");
        let changed = event_of_variable(&cluster, &name).await;
        assert_cause(&changed, "set_and_hold", &answer);
        assert!(started.position < changed.position && changed.position < ended.position);
        let Payload::CallStarted(stored::CallStarted {
            of_session,
            tool,
            arguments,
            arguments_digest,
            attempt,
            pool,
            ..
        }) = &started.payload
        else {
            unreachable!()
        };
        assert_eq!(
            (of_session.as_str(), tool.as_str(), *attempt),
            ("s", "set_and_hold", 1)
        );
        assert_eq!(pool, "full");
        assert!(!arguments.is_empty());
        assert_eq!(arguments_digest.len(), 32);
        let Payload::CallEnded(stored::CallEnded {
            outcome,
            worker,
            node,
            result,
            result_digest,
            ..
        }) = &ended.payload
        else {
            unreachable!()
        };
        assert_eq!(
            (outcome.as_str(), worker, *node),
            ("ok", &answer.worker_id, answer.node_id)
        );
        assert_eq!(
            blake3::hash(result).as_bytes().as_slice(),
            result_digest.as_slice()
        );
    }
    // Calls without a session and failed calls are logged, too.
    let without_session = in_pool(call("echo", json!({"value": "here"})), "full");
    let without_session = run_tool(&cluster.client_of(1), without_session).await;
    let failing = call("set_and_fail", json!({"name": "y", "value": 2}));
    let failing = in_pool(in_session(failing, "s"), "full");
    let failing = cluster.client_of(2).call_tool(failing).await.unwrap().value;
    let ends = |events: &[Event]| -> Vec<(String, String)> {
        let ended_call = |event: &Event| match &event.payload {
            Payload::CallEnded(stored::CallEnded {
                call_id, outcome, ..
            }) => Some((call_id.clone(), outcome.clone())),
            _ => None,
        };
        events.iter().filter_map(ended_call).collect()
    };
    // Events reach the other nodes with a delay.
    eventually("their ends are logged", || async {
        let ended_calls = ends(&cluster.events(2).await);
        let expected = [
            (&without_session.call_id, "ok"),
            (&failing.call_id, "raised"),
        ];
        let is_logged = |(id, outcome): &(&String, &str)| {
            let matches_call =
                |(ended_call, end): &&(String, String)| ended_call == *id && end == outcome;
            ended_calls.iter().any(|one| matches_call(&one))
        };
        if expected.iter().all(is_logged) {
            Ok(())
        } else {
            Err(ended_calls)
        }
    })
    .await;

    abandon_call(&cluster, "full", "z").await;
    eventually("its end is logged as cancelled", || async {
        let ended_calls = ends(&cluster.events(2).await);
        if ended_calls
            .iter()
            .any(|(_, outcome)| outcome == "cancelled")
        {
            Ok(())
        } else {
            Err(ended_calls)
        }
    })
    .await;
    let events = cluster.verify().await;
    let (mut started, mut ended) = (0, 0);
    for event in call_events(&events) {
        match &event.payload {
            Payload::CallStarted(_) => started += 1,
            Payload::CallEnded(_) => ended += 1,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!((started, ended), (5, 5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_a_call_is_logged_after_its_session_has_ended() {
    let cluster = start(1, "full").await;
    let (client, hold) = (cluster.client_of(1), set("full", "x", 1_500));
    let running = tokio::spawn(async move { client.call_tool(hold).await });
    let reader = cluster.client_of(1);
    eventually("the tool runs", || reader.get_variable("s", "x")).await;
    cluster
        .client()
        .end_session("s", Deletion::FORCED)
        .await
        .unwrap();
    let answer = tokio::time::timeout(Duration::from_secs(30), running).await;
    let answer = answer.expect("the call ends").unwrap().unwrap().value;
    assert_eq!(answer.outcome, Ok(json!(1_500)));
    let events = cluster.verify().await;
    let end = events.iter().find_map(|event| match &event.payload {
        Payload::CallEnded(stored::CallEnded {
            call_id,
            of_session,
            outcome,
            ..
        }) if *call_id == answer.call_id => Some((of_session.as_str(), outcome.as_str())),
        _ => None,
    });
    assert_eq!(end, Some(("s", "ok")));
}

#[tokio::test]
async fn only_the_digest_of_a_too_large_result_is_logged() {
    let cluster = Cluster::start(Spec::nodes(1).set("limits.value_bytes_max", "1024")).await;
    let settings = json!({"journal": "full"});
    cluster
        .put_pool("full", &definition("busy", 1, settings), &cluster.ids())
        .await;
    let large = in_pool(call("letters", json!({"count": 100_000})), "full");
    let answer = run_tool(&cluster.client_of(1), large).await;
    assert_eq!(answer.outcome.unwrap().as_str().unwrap().len(), 100_000);
    let events = cluster.verify().await;
    let [started, ended] = call_events(&events)[..] else {
        panic!("{events:#?}");
    };
    assert!(
        matches!(&started.payload, Payload::CallStarted(stored::CallStarted { arguments, .. }) if !arguments.is_empty())
    );
    let Payload::CallEnded(stored::CallEnded {
        outcome,
        result,
        result_digest,
        duration_us,
        ..
    }) = &ended.payload
    else {
        panic!("{ended:?}");
    };
    assert_eq!(
        (outcome.as_str(), result.len(), result_digest.len()),
        ("ok", 0, 32)
    );
    assert!(*duration_us > 0);
}
