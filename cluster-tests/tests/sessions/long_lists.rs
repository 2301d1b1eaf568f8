//! Lists that are longer than a value, and responses that would be longer than a message.

use futures_util::StreamExt as _;
use rand::RngExt as _;
use serde_json::{Value as Json, json};
use snakepit_client::{
    Client, Commit, ListChange, Moment, NewSession, ViewSessionRequest, WatchQuery, any_to_json,
};
use snakepit_cluster_tests::calls::{
    Calls, create, get, history, start_optimization, stop_optimization,
};
use snakepit_cluster_tests::raw::assert_refused;
use snakepit_cluster_tests::{Cluster, Spec, seed};
use snakepit_proto::bridge::{
    BatchGetVariablesRequest, GetVariableRequest, ListVariablesRequest, Variable,
};
use snakepit_proto::session::ReadListRequest;
use tonic::Code;

fn small_limits(nodes: u64) -> Spec {
    Spec::nodes(nodes)
        .set("limits.value_bytes_max", 1_024)
        .set("limits.message_bytes_max", 1 << 16)
}

async fn open(client: &Client, session: &str) {
    let subject = if session.starts_with("sealed:") {
        "ada"
    } else {
        ""
    };
    let new = NewSession {
        subject: subject.into(),
        ..NewSession::default()
    };
    client.open_session(session, new).await.unwrap();
}

async fn append(client: &Client, session: &str, items: Vec<Json>) {
    let change = ListChange {
        items,
        ..ListChange::default()
    };
    client
        .commit(session, Commit::default().change_list("l", change))
        .await
        .unwrap();
}

/// The variable `l`, without its items if they are many.
async fn described(node: &mut Calls, session: &str) -> Variable {
    let request = GetVariableRequest {
        allow_unsent: true,
        ..get(session, "l")
    };
    let response = node.bridge.get_variable(request).await.unwrap();
    response.into_inner().variable.unwrap()
}

fn parts_of(session: &str, variable: &Variable) -> ReadListRequest {
    ReadListRequest {
        session_id: session.into(),
        variable_identifier: variable.id.clone(),
        newest_first: true,
        at_position: variable.unsent_position,
        ..ReadListRequest::default()
    }
}

/// A reader of one version, and what it must get.
struct Reader {
    request: ReadListRequest,
    items: Vec<Json>,
    expected: Vec<Json>,
}

impl Reader {
    /// Read the next part. Returns whether another one follows.
    async fn advance(&mut self, node: &mut Calls) -> bool {
        let part = node
            .sessions
            .read_list(self.request.clone())
            .await
            .unwrap()
            .into_inner();
        assert_eq!(part.length, self.expected.len() as u64);
        self.items.extend(
            part.items
                .iter()
                .map(|item| any_to_json(Some(item), &[]).unwrap()),
        );
        self.request.page_token = part.next_page_token;
        if self.request.page_token.is_empty() {
            self.items.reverse();
            assert_eq!(self.items, self.expected);
        }
        !self.request.page_token.is_empty()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_version_is_read_exactly_while_the_list_changes() {
    let mut random = seed::random(seed::choose(), 0);
    let cluster = Cluster::start(small_limits(2)).await;
    let (client, mut nodes) = (cluster.client(), cluster.all_calls());
    for session in ["s", "sealed:s"] {
        open(&client, session).await;
        let (mut model, mut readers, mut moments) = (Vec::new(), Vec::<Reader>::new(), Vec::new());
        for step in 0..seed::rounds(40) {
            let count = random.random_range(if step == 0 { 20..21 } else { 0..20 });
            let items: Vec<_> = (0..count)
                .map(|number| json!({"n": format!("{step}.{number}"), "x": "x".repeat(80)}))
                .collect();
            let mut change = ListChange {
                items: items.clone(),
                ..ListChange::default()
            };
            let mut commit = Commit::default();
            match if step == 0 {
                9
            } else {
                random.random_range(0..10)
            } {
                0 => {
                    model = vec![json!(step), json!([step])];
                    let set = Commit::default().set("l", &json!(model));
                    client.commit(session, set).await.unwrap();
                }
                1 if count > 0 => (commit, model) = (commit.delete("l"), Vec::new()),
                2 | 3 => change.remove_last = random.random_range(1..4),
                4 | 5 => change.keep_last = Some(random.random_range(0..60)),
                _ => {}
            }
            model.truncate(model.len().saturating_sub(change.remove_last as usize));
            model.extend(items);
            model.drain(
                ..model
                    .len()
                    .saturating_sub(change.keep_last.unwrap_or(u64::MAX) as usize),
            );
            client
                .commit(session, commit.change_list("l", change))
                .await
                .unwrap();

            let whole = client.get_variable(session, "l").await.unwrap();
            assert_eq!(whole.value.value, json!(model));
            let variable = described(&mut nodes[step % 2], session).await;
            if variable.unsent_items > 0 {
                moments.push((variable.unsent_position, json!(model)));
                let request = ReadListRequest {
                    limit: 7,
                    ..parts_of(session, &variable)
                };
                readers.push(Reader {
                    request,
                    items: Vec::new(),
                    expected: model.clone(),
                });
            }
            for mut reader in std::mem::take(&mut readers) {
                if reader.advance(&mut nodes[random.random_range(0..2)]).await {
                    readers.push(reader);
                }
            }
        }
        client.delete_variable(session, "l").await.unwrap();
        for mut reader in readers {
            while reader.advance(&mut nodes[0]).await {}
        }
        assert!(!moments.is_empty());
        for (position, expected) in moments {
            let export = client
                .export_session_at(session, Moment::Position(position))
                .await
                .unwrap();
            assert_eq!(
                any_to_json(export.variables[0].value.as_ref(), &[]).unwrap(),
                expected
            );
        }
    }
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_above_a_message_works_everywhere() {
    let cluster = Cluster::start(small_limits(1)).await;
    let (client, mut node) = (cluster.client(), cluster.calls(1));
    open(&client, "s").await;
    // More events than lie between two stored copies of a session.
    let items: Vec<_> = (0..300)
        .map(|number| json!(format!("{number:0500}")))
        .collect();
    for item in &items {
        append(&client, "s", vec![item.clone()]).await;
    }
    let all = json!(items);
    assert_eq!(
        client.list_variables("s", "", 0, "").await.unwrap().items[0].value,
        all
    );
    assert_eq!(
        client.get_variables("s", &["l"]).await.unwrap()["l"].value,
        all
    );
    assert_refused(
        node.bridge.get_variable(get("s", "l")).await,
        Code::ResourceExhausted,
        "ReadList",
    );

    let (mut versions, mut before) = (Vec::new(), 0);
    while versions.len() < items.len() {
        let page = node
            .bridge
            .get_variable_history(history("s", "l", 1_000, before))
            .await;
        let page = page.unwrap().into_inner();
        versions.extend(page.entries.iter().map(|entry| entry.version));
        before = page.next_before_version;
    }
    assert!(before == 0 && versions.into_iter().eq((1..=300).rev()));

    let query = WatchQuery {
        session: "s".into(),
        initial: true,
        ..WatchQuery::default()
    };
    let mut updates = client.watch_variables(query);
    assert_eq!(updates.next().await.unwrap().unwrap().variable.value, all);
    let then = described(&mut node, "s").await;
    let trim = ListChange {
        keep_last: Some(200),
        ..ListChange::default()
    };
    client
        .commit("s", Commit::default().change_list("l", trim))
        .await
        .unwrap();
    assert_eq!(
        updates.next().await.unwrap().unwrap().variable.value,
        json!(items[100..])
    );

    for (moment, expected) in [
        (Moment::Now, json!(items[100..])),
        (Moment::Position(then.unsent_position), all),
    ] {
        let export = client.export_session_at("s", moment).await.unwrap().value;
        client.import_session("fork", export).await.unwrap();
        assert_eq!(
            client.get_variable("fork", "l").await.unwrap().value.value,
            expected
        );
        client.delete_session("fork").await.unwrap();
    }
    let view = ViewSessionRequest {
        session_id: "s".into(),
        at_position: then.unsent_position,
        ..Default::default()
    };
    let shown = client.view_session(view).await.unwrap().variables.remove(0);
    assert_eq!((shown.length, shown.is_shortened), (Some(300), true));
    assert!(shown.value_json.starts_with("[…,") && shown.value_json.ends_with("0299\"]"));

    node.bridge
        .start_optimization(start_optimization("s", "l", "o"))
        .await
        .unwrap();
    let stopped = node
        .bridge
        .stop_optimization(stop_optimization("s", "l", ""))
        .await;
    let stopped = stopped.unwrap().into_inner();
    assert!(stopped.success && stopped.final_value.is_none());

    // Positions and tokens of other variables and sessions open nothing.
    let forked = then.unsent_position + 3;
    for (at_position, page_token) in [
        (1, String::new()),
        (forked, String::new()),
        (0, "x".into()),
        (0, format!("{}.{forked}.0.5", then.unsent_position)),
    ] {
        let request = ReadListRequest {
            at_position,
            page_token,
            ..parts_of("s", &then)
        };
        assert_refused(
            node.sessions.read_list(request).await,
            Code::InvalidArgument,
            "hint",
        );
    }
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_with_many_variables_say_what_they_lack() {
    let cluster = Cluster::start(small_limits(1)).await;
    let (client, mut node) = (cluster.client(), cluster.calls(1));
    open(&client, "s").await;
    let names: Vec<_> = (0..100).map(|number| format!("v{number:02}")).collect();
    for names in names.chunks(50) {
        let commit = names.iter().fold(Commit::default(), |commit, name| {
            commit.set(name, &json!("x".repeat(900)))
        });
        client.commit("s", commit).await.unwrap();
    }
    let opened = node
        .bridge
        .initialize_session(create("s"))
        .await
        .unwrap()
        .into_inner();
    assert!(opened.variables_left_out > 0);
    assert_eq!(
        opened.initial_variables.len() as u64 + opened.variables_left_out,
        100
    );

    let mut batch = BatchGetVariablesRequest {
        session_id: "s".into(),
        variable_identifiers: names.clone(),
        ..Default::default()
    };
    assert_refused(
        node.bridge.get_variables(batch.clone()).await,
        Code::ResourceExhausted,
        "message_bytes_max",
    );
    batch.allow_unsent = true;
    let got = node.bridge.get_variables(batch).await.unwrap().into_inner();
    assert!(!got.unsent_variables.is_empty());
    assert!(got.variables.keys().chain(&got.unsent_variables).eq(&names));

    let first = client.list_variables("s", "", 0, "").await.unwrap().value;
    let second = client
        .list_variables("s", "", 0, &first.next)
        .await
        .unwrap()
        .value;
    assert!(!first.next.is_empty() && second.next.is_empty());
    assert!(
        first
            .items
            .iter()
            .chain(&second.items)
            .map(|variable| &variable.name)
            .eq(&names)
    );
    let request = ListVariablesRequest {
        session_id: "s".into(),
        pattern: "v4**".into(),
        without_values: true,
        ..Default::default()
    };
    let listed = node
        .bridge
        .list_variables(request)
        .await
        .unwrap()
        .into_inner()
        .variables;
    assert!(
        listed
            .iter()
            .map(|variable| &variable.name)
            .eq(&names[40..50])
    );
    assert!(listed.iter().all(|variable| variable.value.is_none()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_gets_all_initial_values_of_a_large_session() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let client = cluster.client();
    open(&client, "s").await;
    let values = ["a", "b", "c", "d"].map(|name| (name, json!(name.repeat(3 << 20))));
    for (name, value) in &values {
        client
            .commit("s", Commit::default().set(name, value))
            .await
            .unwrap();
    }
    append(&client, "s", vec![json!(1)]).await;
    let query = WatchQuery {
        session: "s".into(),
        initial: true,
        ..WatchQuery::default()
    };
    let mut updates = client.watch_variables(query);
    for (name, value) in values.into_iter().chain([("l", json!([1]))]) {
        let variable = updates.next().await.unwrap().unwrap().variable;
        assert!(variable.name == name && variable.value == value, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_deepest_item_can_be_read_and_forked() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let client = cluster.client();
    open(&client, "s").await;
    let item = (0..100).fold(json!(1), |inner, _| json!([inner]));
    append(&client, "s", vec![item.clone()]).await;
    let export = client.export_session("s").await.unwrap().value;
    client.import_session("fork", export).await.unwrap();
    assert_eq!(
        client.get_variable("fork", "l").await.unwrap().value.value,
        json!([item])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sealed_sessions_change_values_as_others_do() {
    let cluster = Cluster::start(Spec::nodes(3).set("limits.subjects_max", 1)).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (writer, client) = (cluster.client_of(leader), cluster.client_of(follower));
    for session in ["s", "sealed:s"] {
        open(&client, session).await;
        let value = async |name| {
            client
                .get_variable(session, name)
                .await
                .unwrap()
                .value
                .value
        };
        client
            .commit(session, Commit::default().set("n", &json!(0.5)))
            .await
            .unwrap();
        client
            .set_variable(session, "n", &json!(5), None)
            .await
            .unwrap();
        assert_eq!(value("n").await.to_string(), "5");

        let one = || ListChange {
            items: vec![json!(1)],
            ..ListChange::default()
        };
        client
            .commit(
                session,
                Commit::default().delete("n").change_list("n", one()),
            )
            .await
            .unwrap();
        assert_eq!(value("n").await, json!([1]));
        // The follower often still has the number.
        for _ in 0..10 {
            client
                .commit(session, Commit::default().set("l", &json!(0)))
                .await
                .unwrap();
            writer
                .commit(session, Commit::default().set("l", &json!([0])))
                .await
                .unwrap();
            append(&client, session, vec![json!(1)]).await;

            client
                .commit(session, Commit::default().set("v", &json!("text")))
                .await
                .unwrap();
            writer
                .set_variable(session, "v", &Json::Null, None)
                .await
                .unwrap();
            client
                .set_variable(session, "v", &json!(true), None)
                .await
                .unwrap();
            assert_eq!(value("v").await, json!(true));
        }
        assert_eq!(value("l").await, json!([0, 1]));
    }

    let keys = || {
        std::fs::read_dir(cluster.node_ref(follower).data().join("keys"))
            .unwrap()
            .count()
    };
    let before = keys();
    let new = NewSession {
        subject: "bob".into(),
        ..NewSession::default()
    };
    let refused = client.open_session("sealed:b", new).await.unwrap_err();
    assert!(refused.to_string().contains("subjects_max"), "{refused}");
    assert_eq!(keys(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_gets_long_lists_without_the_right_to_read_and_after_the_end() {
    let cluster = Cluster::start(small_limits(1)).await;
    let client = cluster.client();
    open(&client, "s").await;
    append(&client, "s", vec![json!(0)]).await;
    let rules = r#"{"read": {"principals": ["ann"]}, "watch": {"principals": ["*"]}}"#;
    client.set_access("s", "l", rules).await.unwrap();
    let query = WatchQuery {
        session: "s".into(),
        initial: true,
        ..WatchQuery::default()
    };
    let mut updates = client.watch_variables(query);
    updates.next().await.unwrap().unwrap();
    let item = json!("x".repeat(900));
    append(&client, "s", vec![item.clone(); 2]).await;
    client.delete_session("s").await.unwrap();
    assert_eq!(
        updates.next().await.unwrap().unwrap().variable.value,
        json!([0, item, item])
    );
    assert!(updates.next().await.unwrap().is_err());
}
