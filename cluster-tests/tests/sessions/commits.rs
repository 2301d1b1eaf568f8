//! Several changes in one step, and conflicts.

use serde_json::{Value as Json, json};
use snakepit_client::{Client, ClientError, Commit, ListChange, NewSession, Rollback};
use snakepit_cluster_tests::calls::{commit, create, get, register, set_access};
use snakepit_cluster_tests::raw::{assert_refused, integer, with_metadata};
use snakepit_cluster_tests::{Cluster, Spec};
use snakepit_machine::Payload;
use snakepit_proto::bridge::{BatchGetVariablesRequest, InitializeSessionRequest, SessionState};
use snakepit_proto::headers::PRINCIPAL;
use snakepit_proto::session::{Change, CommitRequest, Seen, change};
use tonic::Code;

const CALLERS: u64 = 6;
const TRANSFERS: u64 = 5;

/// Callers on all nodes move amounts between two variables, and read the sum meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_of_many_callers_keep_the_sum() {
    let cluster = Cluster::start(Spec::nodes(3)).await;
    let client = cluster.client();
    client.open_session("s", Default::default()).await.unwrap();
    let first = Commit::default()
        .set("purse", &json!(1_000))
        .set("bank", &json!(0))
        .if_missing("purse");
    let changed = client.commit("s", first.clone()).await.unwrap();
    assert_eq!(changed["bank"].version, 1);
    let error = client.commit("s", first).await.unwrap_err();
    assert!(matches!(error, ClientError::Conflict(_)), "{error}");

    let callers = (0..CALLERS).map(|caller| {
        let client = cluster.client_of(caller % 3 + 1);
        tokio::spawn(async move {
            let mut conflicts = 0;
            for _ in 0..TRANSFERS {
                while !transfer(&client).await {
                    conflicts += 1;
                }
            }
            conflicts
        })
    });
    let mut conflicts = 0;
    for caller in callers.collect::<Vec<_>>() {
        conflicts += caller.await.unwrap();
    }
    assert!(conflicts > 0, "the callers did not disturb each other");
    let bank = client.get_variable("s", "bank").await.unwrap();
    assert_eq!(bank.value.value, json!(CALLERS * TRANSFERS));

    // Additions need no read, so they never conflict.
    let callers = (0..CALLERS).map(|caller| {
        let client = cluster.client_of(caller % 3 + 1);
        tokio::spawn(async move {
            for _ in 0..TRANSFERS {
                let add = Commit::default().add("visits", &json!(1));
                client.commit("s", add).await.unwrap();
            }
        })
    });
    for caller in callers.collect::<Vec<_>>() {
        caller.await.unwrap();
    }
    let add = Commit::default().add("visits", &json!(0.5));
    let changed = client.commit("s", add).await.unwrap();
    let visits = CALLERS * TRANSFERS;
    assert_eq!(changed["visits"].sum, Some(json!(visits as f64 + 0.5)));
    cluster.verify().await;
}

/// Move 1 from one variable to the other. Returns false after a conflict.
async fn transfer(client: &Client) -> bool {
    let read = client.get_variables("s", &["purse", "bank"]).await.unwrap();
    let [purse, bank] = ["purse", "bank"].map(|name| &read.value[name]);
    let number = |value: &Json| value.as_i64().unwrap();
    let (purse_value, bank_value) = (number(&purse.value), number(&bank.value));
    assert_eq!(purse_value + bank_value, 1_000);
    let changes = Commit::default()
        .set("purse", &json!(purse_value - 1))
        .set("bank", &json!(bank_value + 1));
    let depends_on_both = changes
        .if_unchanged(purse)
        .and_then(|commit| commit.if_unchanged(bank));
    match client.commit("s", depends_on_both.unwrap()).await {
        Ok(_) => true,
        Err(ClientError::Conflict(_)) => false,
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn errors_name_the_line_and_the_other_caller() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let node = cluster.calls(1);
    let (mut bridge, mut sessions) = (node.bridge, node.sessions);
    bridge.initialize_session(create("s")).await.unwrap();
    let request = register("s", "word", "string", "\"a\"");
    bridge.register_variable(request).await.unwrap();
    let request = commit("s", &[("n", 1), ("word", 2)]);
    assert_refused(
        sessions.commit(request).await,
        Code::InvalidArgument,
        "my_tools.py:12: variable word has type string: must be a string",
    );
    let names = vec!["n".to_owned(), "word".to_owned()];
    let read = BatchGetVariablesRequest {
        session_id: "s".into(),
        variable_identifiers: names,
        ..Default::default()
    };
    let response = bridge
        .get_variables(read.clone())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(response.missing_variables, ["n"], "all or nothing");
    let state = response.state.unwrap();
    assert_eq!((state.variables, state.updates), (1, 1));

    let request = commit("s", &[("n", 1)]);
    let by_bo = with_metadata(request.clone(), &[(PRINCIPAL, "bo")]);
    let answer = sessions.commit(by_bo).await.unwrap().into_inner();
    let response = bridge.get_variables(read).await.unwrap().into_inner();
    assert_eq!(response.variables["n"].id, answer.changed["n"].variable_id);
    let after = SessionState {
        variables: 2,
        updates: 2,
        ..state
    };
    assert_eq!(response.state, Some(after));

    let missing = Seen {
        name: "n".into(),
        ..Default::default()
    };
    let depends = CommitRequest {
        seen: vec![missing],
        ..request.clone()
    };
    let author = "variable n was created since it was read, by bo; hint:";
    assert_refused(
        sessions.commit(depends.clone()).await,
        Code::Aborted,
        author,
    );
    // Who may not read the variable learns only that there is a conflict.
    let rules = r#"{"read":{"principals":["bo"]},"write":{"principals":["bo"]}}"#;
    sessions
        .set_access(set_access("s", "n", rules))
        .await
        .unwrap();
    assert_refused(
        sessions.commit(depends).await,
        Code::Aborted,
        "variable n was created since it was read; hint:",
    );
    let whole = CommitRequest {
        whole: true,
        state: Some(state),
        ..request
    };
    assert_refused(sessions.commit(whole).await, Code::Aborted, "session s");
}

#[tokio::test]
async fn commits_encrypt_the_values_of_sealed_sessions() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let node = cluster.calls(1);
    let (mut bridge, mut sessions) = (node.bridge, node.sessions);
    let request = InitializeSessionRequest {
        subject: "ada".into(),
        ..create("sealed:s")
    };
    bridge.initialize_session(request).await.unwrap();
    let request = commit("sealed:s", &[("a", 424_242), ("b", 434_343)]);
    sessions.commit(request).await.unwrap();
    let request = commit("sealed:s", &[("a", 444_444)]);
    sessions.commit(request).await.unwrap();
    let read = bridge.get_variable(get("sealed:s", "a")).await.unwrap();
    let variable = read.into_inner().variable.unwrap();
    assert_eq!(variable.value.unwrap().value, b"444444");
    assert_eq!((variable.version, &*variable.r#type), (2, "integer"));

    // The log has no plain text, but the caller gets the whole error.
    let request = register("sealed:s", "word", "string", "\"a\"");
    bridge.register_variable(request).await.unwrap();
    let mut addition = commit("sealed:s", &[]);
    addition.changes.push(Change {
        name: "a".into(),
        change: Some(change::Change::Add(integer(1))),
        ..Default::default()
    });
    let changed = sessions
        .commit(addition)
        .await
        .unwrap()
        .into_inner()
        .changed;
    assert_eq!(changed["a"].sum.as_ref().unwrap().value, b"444445");
    let request = commit("sealed:s", &[("a", 1), ("word", 2)]);
    assert_refused(
        sessions.commit(request).await,
        Code::InvalidArgument,
        "my_tools.py:12: variable word has type string: must be a string",
    );
    for event in cluster.verify().await {
        let value = match &event.payload {
            Payload::VariableRegistered(body) => &body.value,
            Payload::VariableSet(body) => &body.value,
            _ => continue,
        };
        let value = format!("{value:?}");
        assert!(value.contains("Sealed"), "{value}");
    }
}

#[tokio::test]
async fn the_end_of_a_list_is_changed_and_read_in_parts() {
    let spec = Spec::nodes(1).set("limits.value_bytes_max", 1_024);
    let cluster = Cluster::start(spec).await;
    let client = cluster.client();
    for session in ["s", "sealed:s"] {
        let subject = if session == "s" { "" } else { "ada" };
        let new = NewSession {
            subject: subject.to_owned(),
            ..NewSession::default()
        };
        client.open_session(session, new).await.unwrap();
        check_list(&client, session).await;
    }
    cluster.verify().await;
}

async fn check_list(client: &Client, session: &str) {
    let change = async |change: ListChange| {
        let commit = Commit::default().change_list("chat", change);
        let changed = client.commit(session, commit).await?;
        Ok::<_, ClientError>(changed.value.get("chat").cloned())
    };
    let append = |items: Vec<Json>| ListChange {
        items,
        ..ListChange::default()
    };
    // The first value is a whole list, which gets rows with its first change.
    let whole = Commit::default().set("chat", &json!([{"n": 0}, 1]));
    client.commit(session, whole).await.unwrap();
    let changed = change(append(vec![json!(2), json!("three")]))
        .await
        .unwrap();
    assert_eq!(changed.unwrap().length, 4);
    let chat = client.get_variable(session, "chat").await.unwrap();
    assert_eq!(chat.value.value, json!([{"n": 0}, 1, 2, "three"]));
    let popped = change(ListChange {
        remove_last: 2,
        expected_length: Some(4),
        ..ListChange::default()
    });
    assert_eq!(
        popped.await.unwrap().unwrap().removed,
        [json!(2), json!("three")]
    );
    let late = ListChange {
        expected_length: Some(4),
        ..append(vec![json!(9)])
    };
    let error = change(late).await.unwrap_err();
    assert!(matches!(error, ClientError::Conflict(_)), "{error}");

    let item = json!("x".repeat(900));
    change(append(vec![item.clone()])).await.unwrap();
    change(append(vec![item.clone()])).await.unwrap();
    // It is too large for one value now.
    let whole = json!([{"n": 0}, 1, item, item]);
    let chat = client.get_variable(session, "chat").await.unwrap();
    assert_eq!(chat.value.value, whole);
    let listed = client.list_variables(session, "", 0, "").await.unwrap();
    assert_eq!(listed.items[0].value, whole);
    let part = client
        .read_list(session, "chat", 1, 2, false)
        .await
        .unwrap();
    assert_eq!(
        (&part.items[..], part.length),
        (&[json!(1), item.clone()][..], 4)
    );
    let part = client.read_list(session, "chat", 0, 1, true).await.unwrap();
    assert_eq!(part.items, [item]);

    // Earlier versions can be restored, even those that are too large for one value.
    let rollback = |target_version| Rollback {
        target_version,
        ..Rollback::default()
    };
    let restored = client.rollback_variable(session, "chat", rollback(2)).await;
    assert_eq!(
        restored.unwrap().value.value,
        json!([{"n": 0}, 1, 2, "three"])
    );
    let history = client
        .variable_history(session, "chat", 10, None)
        .await
        .unwrap();
    let added = &history.entries[4];
    // A sealed list is encrypted as a whole, until its first change encrypts each item.
    let new = match session {
        "s" => json!([2, "three"]),
        _ => json!([{"n": 0}, 1, 2, "three"]),
    };
    assert_eq!((&*added.kind, &added.value), ("list_change", &new));

    let restored = client.rollback_variable(session, "chat", rollback(5)).await;
    assert_eq!(restored.unwrap().value.value, whole);
    change(append(vec![json!("bad")])).await.unwrap();
    let outdated = Rollback {
        expected_version: Some(7),
        ..rollback(7)
    };
    let error = client.rollback_variable(session, "chat", outdated).await;
    assert!(matches!(error, Err(ClientError::Conflict(_))), "{error:?}");
    // Only the end changes, if the start is untouched. A list that equals the target still gets a new version.
    for (target, version, written) in [(7, 9, 0), (9, 10, 1)] {
        let restored = client.rollback_variable(session, "chat", rollback(target));
        let restored = restored.await.unwrap().value;
        assert_eq!((restored.version, &restored.value), (version, &whole));
        let history = client.variable_history(session, "chat", 1, None).await;
        let newest = &history.unwrap().entries[0];
        assert_eq!(newest.value.as_array().unwrap().len(), written);
    }
}
