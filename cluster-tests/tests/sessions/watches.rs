//! Watches send every change once and in order, from any node, and can be resumed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_cluster_tests::calls::{
    Calls, add_dependency, clean_up, create, delete, get, on_any_node, register, remove_dependency,
    roll_back, set, set_access, start_optimization, stop_optimization,
};
use snakepit_cluster_tests::raw::{any, assert_refused, header_of, index, with_metadata};
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_proto::bridge::*;
use snakepit_proto::headers::{AFTER_POSITION, ERROR_KIND, PRINCIPAL, REQUEST_ID};
use tonic::{Code, Status, Streaming};

const TIMEOUT: Duration = Duration::from_secs(25);

fn watch(session: &str, names: &[&str]) -> WatchVariablesRequest {
    WatchVariablesRequest {
        session_id: session.into(),
        variable_identifiers: names.iter().map(|name| (*name).to_owned()).collect(),
        ..Default::default()
    }
}

async fn open_as(
    node: &Calls,
    principal: &str,
    request: WatchVariablesRequest,
) -> Streaming<VariableUpdate> {
    let response = node
        .bridge
        .clone()
        .watch_variables(with_metadata(request, &[(PRINCIPAL, principal)]))
        .await;
    response
        .unwrap_or_else(|status| panic!("node {}: {status:?}", node.node))
        .into_inner()
}

/// The next update, or the error that ended the watch.
async fn next(updates: &mut Streaming<VariableUpdate>) -> Result<VariableUpdate, Status> {
    let message = tokio::time::timeout(TIMEOUT, updates.message())
        .await
        .expect("an update arrives");
    message.map(|update| update.expect("a watch does not end without an error"))
}

fn number(update: &VariableUpdate) -> i64 {
    let value = update
        .variable
        .as_ref()
        .and_then(|variable| variable.value.as_ref());
    serde_json::from_slice(&value.expect("it has a value").value).unwrap()
}

/// Type, name and version of an update.
fn summary(update: &VariableUpdate) -> (String, String, i32) {
    let variable = update.variable.as_ref().unwrap();
    (
        update.update_type.clone(),
        variable.name.clone(),
        variable.version,
    )
}

/// The values that were written, by name and version.
type Record = BTreeMap<(String, i32), i64>;

/// Running writers, and the values that they have written.
struct Writers {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    record: Arc<Mutex<Record>>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Writers {
    fn begin(nodes: &[Calls], names: &'static [&'static str]) -> Self {
        let (stop, done) = <(Arc<AtomicBool>, Arc<AtomicU64>)>::default();
        let record: Arc<Mutex<Record>> = Arc::default();
        let tasks = (0..6_usize).map(|writer| {
            let (nodes, stop, done, record) =
                (nodes.to_vec(), stop.clone(), done.clone(), record.clone());
            tokio::spawn(async move {
                for count in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let name = names[(writer + count) % names.len()];
                    let value = i64::try_from(writer * 1_000_000 + count).unwrap();
                    let request_id = format!("{writer}-{count}");
                    let response = on_any_node(&nodes, writer, |mut node| {
                        let message =
                            with_metadata(set("s", name, value), &[(REQUEST_ID, &request_id)]);
                        async move { node.bridge.set_variable(message).await }
                    });
                    let version = response.await.unwrap().into_inner().new_version;
                    let duplicate = record
                        .lock()
                        .unwrap()
                        .insert((name.to_owned(), version), value);
                    assert_eq!(
                        duplicate, None,
                        "version {version} of {name} was given twice"
                    );
                    done.fetch_add(1, Ordering::Relaxed);
                }
            })
        });
        let tasks = tasks.collect();
        Self {
            stop,
            done,
            record,
            tasks,
        }
    }

    /// Wait until this number of further writes is done.
    async fn progress(&self, writes: u64) {
        let goal = self.done.load(Ordering::Relaxed) + writes;
        eventually("writes are done", || async {
            let done = self.done.load(Ordering::Relaxed);
            if done >= goal {
                Ok(())
            } else {
                Err(format!("{done} of {goal}"))
            }
        })
        .await;
    }

    async fn end(self) -> Record {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.unwrap();
        }
        Arc::try_unwrap(self.record).unwrap().into_inner().unwrap()
    }
}

/// How a client resumes a watch that has ended.
#[derive(Clone, Copy, PartialEq)]
enum Resume {
    Position,
    Index,
}

/// Watch until `x` has the value `last`. Start at one node, and resume at the next one when a watch ends. Returns all
/// updates in the order in which they arrived.
async fn follow(
    nodes: Vec<Calls>,
    first: usize,
    resume: Resume,
    names: &[&str],
    last: i64,
) -> Vec<VariableUpdate> {
    let initial = WatchVariablesRequest {
        include_initial_values: true,
        ..watch("s", names)
    };
    let mut updates = open_as(&nodes[first], "", initial).await;
    let mut received: Vec<VariableUpdate> = Vec::new();
    let mut node_index = first;
    loop {
        match next(&mut updates).await {
            Ok(update) => {
                let is_last = update.update_type != "initial_value"
                    && summary(&update).1 == "x"
                    && number(&update) == last;
                received.push(update);
                if is_last {
                    return received;
                }
            }
            Err(status) => {
                assert!(
                    matches!(
                        status.code(),
                        Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled
                    ),
                    "{status:?}"
                );
                node_index += 1;
                let request = match resume {
                    Resume::Position => {
                        let position = received.last().expect("the initial values came").position;
                        WatchVariablesRequest {
                            after_position: position,
                            ..watch("s", names)
                        }
                    }
                    Resume::Index => {
                        // Read the variable, and resume from the index of the response. Updates can include changes
                        // that the read has already returned.
                        let read = on_any_node(&nodes, node_index, |mut node| async move {
                            node.bridge.get_variable(get("s", "x")).await
                        });
                        let read = read.await.unwrap();
                        let (read_index, x) = (index(&read), read.into_inner().variable.unwrap());
                        received.clear();
                        received.push(VariableUpdate {
                            update_type: "initial_value".into(),
                            variable_id: x.id.clone(),
                            variable: Some(x),
                            ..Default::default()
                        });
                        WatchVariablesRequest {
                            after_index: read_index,
                            ..watch("s", &["x"])
                        }
                    }
                };
                let response = on_any_node(&nodes, node_index, |mut node| {
                    let request = request.clone();
                    async move { node.bridge.watch_variables(request).await }
                });
                updates = response.await.unwrap().into_inner();
            }
        }
    }
}

/// Check that versions have no gaps or duplicates, positions increase, and values are those that were written. Returns
/// the number of changes.
fn check(updates: &[VariableUpdate], resume: Resume, record: &Record) -> usize {
    let mut versions: BTreeMap<String, i32> = BTreeMap::new();
    let (mut position, mut changes) = (0, 0);
    for update in updates {
        let (kind, name, version) = summary(update);
        if let Some(value) = record.get(&(name.clone(), version)) {
            assert_eq!(number(update), *value, "{update:?}");
        } else {
            assert!(version == 1, "nobody wrote {update:?}");
        }
        let before = versions.insert(name, version);
        if kind == "initial_value" {
            assert_eq!(before, None, "{update:?}");
            position = position.max(update.position);
            continue;
        }
        assert!(
            update.position > position && update.raft_index > 0,
            "{update:?} after {position}"
        );
        position = update.position;
        changes += 1;
        match before {
            // A read can be newer than its index. Then the watch repeats the changes after the index.
            Some(before) if resume == Resume::Index && version <= before => {}
            Some(before) => {
                assert_eq!(
                    version,
                    before + 1,
                    "a gap or a duplicate before {update:?}"
                );
            }
            None => assert_eq!((kind.as_str(), version), ("registered", 1), "{update:?}"),
        }
    }
    changes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_change_arrives_once_also_after_a_crash() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let nodes = cluster.all_calls();
    nodes[0]
        .bridge
        .clone()
        .initialize_session(create("s"))
        .await
        .unwrap();
    for name in ["x", "y", "z"] {
        nodes[0]
            .bridge
            .clone()
            .register_variable(register("s", name, "integer", "0"))
            .await
            .unwrap();
    }
    let writers = Writers::begin(&nodes, &["x", "y", "z"]);
    writers.progress(50).await;
    const LAST: i64 = -7;
    let mut watchers = Vec::new();
    for first in 0..3 {
        for (resume, names) in [
            (Resume::Position, &[][..]),
            (Resume::Position, &["x", "z"]),
            (Resume::Index, &["x"]),
        ] {
            let nodes = nodes.clone();
            watchers.push((
                resume,
                names,
                tokio::spawn(async move { follow(nodes, first, resume, names, LAST).await }),
            ));
        }
    }
    writers.progress(100).await;
    // Only watches of the whole session see a variable that is registered later.
    nodes[1]
        .bridge
        .clone()
        .register_variable(register("s", "later", "integer", "1"))
        .await
        .unwrap();
    for killed in [cluster.leader().await, cluster.follower().await] {
        cluster.kill(&[killed]);
        writers.progress(100).await;
        cluster.restart(&[killed]).await;
        writers.progress(100).await;
    }
    let mut record = writers.end().await;
    let response = nodes[2]
        .bridge
        .clone()
        .set_variable(set("s", "x", LAST))
        .await
        .unwrap();
    record.insert(("x".into(), response.into_inner().new_version), LAST);
    assert!(record.len() > 500, "{}", record.len());
    let newest = |name: &str| {
        record
            .keys()
            .filter(|key| key.0 == name)
            .map(|key| key.1)
            .max()
            .unwrap()
    };
    for (resume, names, watcher) in watchers {
        let updates = watcher.await.unwrap();
        let changes = check(&updates, resume, &record);
        let last = |name: &str| {
            updates
                .iter()
                .rev()
                .map(summary)
                .find(|each| each.1 == name)
                .map(|each| each.2)
        };
        assert_eq!(last("x"), Some(newest("x")));
        let is_watched =
            |name: &str| resume == Resume::Position && (names.is_empty() || names.contains(&name));
        for name in ["y", "z"] {
            assert_eq!(
                last(name),
                is_watched(name).then(|| newest(name)),
                "{names:?} {name}"
            );
        }
        assert_eq!(last("later").is_some(), names.is_empty());
        assert!(changes > 0);
        println!("{changes} changes of {names:?}");
    }
    cluster.verify().await;
}

#[tokio::test]
async fn a_slow_watcher_can_resume() {
    let cluster = Cluster::start(Spec::nodes(1).set("limits.watch_updates_max", 16)).await;
    let node = cluster.calls(1);
    node.bridge
        .clone()
        .initialize_session(create("s"))
        .await
        .unwrap();
    node.bridge
        .clone()
        .register_variable(register("s", "x", "string", "\"\""))
        .await
        .unwrap();
    let mut updates = open_as(&node, "", watch("s", &["x"])).await;
    let large = "v".repeat(200_000);
    const WRITES: i32 = 100;
    for number in 0..WRITES {
        let message = SetVariableRequest {
            value: Some(any("string", format!("\"{number} {large}\""))),
            ..set("s", "x", 0)
        };
        node.bridge.clone().set_variable(message).await.unwrap();
    }
    let (mut version, mut resumed) = (1, 0);
    while version <= WRITES {
        match next(&mut updates).await {
            Ok(update) => {
                version += 1;
                assert_eq!(
                    summary(&update),
                    ("value_change".into(), "x".into(), version)
                );
            }
            Err(status) => {
                assert_eq!(
                    (status.code(), header_of(&status, ERROR_KIND)),
                    (Code::Aborted, "fell_behind"),
                    "{status:?}"
                );
                let message = status.message();
                let position = message
                    .rsplit_once("after_position=")
                    .expect("it names a position")
                    .1;
                assert_eq!(header_of(&status, AFTER_POSITION), position);
                let after_position = position.parse().expect("it is a number");
                updates = open_as(
                    &node,
                    "",
                    WatchVariablesRequest {
                        after_position,
                        ..watch("s", &["x"])
                    },
                )
                .await;
                resumed += 1;
            }
        }
    }
    assert!(resumed > 0, "the watcher was never too slow");
    cluster.verify().await;
}

/// Make one change of each kind to `x`.
async fn make_each_kind_of_change(nodes: &[Calls]) {
    let node = |number: usize| nodes[number % 3].clone();
    let alice = [(PRINCIPAL, "alice")];
    node(0)
        .bridge
        .register_variable(register("s", "x", "integer", "1"))
        .await
        .unwrap();
    node(1)
        .bridge
        .set_variable(with_metadata(set("s", "x", 2), &alice))
        .await
        .unwrap();
    node(2)
        .bridge
        .rollback_variable(roll_back("s", "x", 1))
        .await
        .unwrap();
    node(0)
        .bridge
        .register_variable(register("s", "x", "integer", "4"))
        .await
        .unwrap();
    node(1)
        .bridge
        .add_dependency(add_dependency("s", "x", "base", "derives"))
        .await
        .unwrap();
    node(2)
        .sessions
        .remove_dependency(remove_dependency("s", "x", "base"))
        .await
        .unwrap();
    let optimization_id = node(0)
        .bridge
        .start_optimization(with_metadata(start_optimization("s", "x", "opt"), &alice))
        .await
        .unwrap();
    let optimization_id = optimization_id.into_inner().optimization_id;
    // Watches send no update for a renewal.
    node(1)
        .bridge
        .start_optimization(with_metadata(start_optimization("s", "x", "opt"), &alice))
        .await
        .unwrap();
    node(1)
        .bridge
        .stop_optimization(stop_optimization("s", "x", &optimization_id))
        .await
        .unwrap();
    node(2)
        .sessions
        .set_access(set_access(
            "s",
            "x",
            r#"{"write": {}, "watch": {"principals": ["a*"]}}"#,
        ))
        .await
        .unwrap();
    node(0)
        .sessions
        .set_access(set_access("s", "x", ""))
        .await
        .unwrap_err();
    node(0)
        .bridge
        .register_variable(register("s", "end", "integer", "0"))
        .await
        .unwrap();
}

#[tokio::test]
async fn kinds_of_changes_and_access_rules() {
    let cluster = Cluster::start(Spec::nodes(3)).await;
    let nodes = cluster.all_calls();
    for session in ["s", "short"] {
        nodes[0]
            .bridge
            .clone()
            .initialize_session(create(session))
            .await
            .unwrap();
        nodes[0]
            .bridge
            .clone()
            .register_variable(register(session, "base", "integer", "0"))
            .await
            .unwrap();
    }
    let secret = RegisterVariableRequest {
        access_control_json: r#"{"read": {"principals": ["alice"]}}"#.into(),
        ..register("s", "secret", "integer", "0")
    };
    nodes[1]
        .bridge
        .clone()
        .register_variable(secret)
        .await
        .unwrap();
    let mut streams = Vec::new();
    for node in &nodes {
        let mut streams_of_node = Vec::new();
        for principal in ["alice", "bob"] {
            let request = WatchVariablesRequest {
                include_initial_values: true,
                ..watch("s", &[])
            };
            streams_of_node.push(open_as(node, principal, request).await);
        }
        streams_of_node.push(open_as(node, "", watch("short", &[])).await);
        streams.push(streams_of_node);
        let request = with_metadata(watch("s", &["secret"]), &[(PRINCIPAL, "bob")]);
        assert_refused(
            node.bridge.clone().watch_variables(request).await,
            Code::PermissionDenied,
            "secret",
        );
        assert_refused(
            node.bridge
                .clone()
                .watch_variables(watch("s", &["none"]))
                .await,
            Code::NotFound,
            "Variable not found: none",
        );
        assert_refused(
            node.bridge
                .clone()
                .watch_variables(watch("none", &[]))
                .await,
            Code::NotFound,
            "Session not found: none",
        );
        let future = WatchVariablesRequest {
            after_position: 1 << 40,
            ..watch("s", &[])
        };
        assert_refused(
            node.bridge.clone().watch_variables(future).await,
            Code::InvalidArgument,
            "after_position",
        );
    }
    nodes[2]
        .bridge
        .clone()
        .set_variable(set("s", "secret", 1))
        .await
        .unwrap();
    make_each_kind_of_change(&nodes).await;

    let kinds = [
        ("initial_value", "base", 1),
        ("initial_value", "secret", 1),
        ("value_change", "secret", 2),
        ("registered", "x", 1),
        ("value_change", "x", 2),
        ("rollback", "x", 3),
        ("constraint_change", "x", 4),
        ("dependency_change", "x", 4),
        ("dependency_change", "x", 4),
        ("optimization_started", "x", 4),
        ("optimization_stopped", "x", 4),
        ("access_change", "x", 4),
        ("registered", "end", 1),
    ];
    let kinds = kinds.map(|(kind, name, version)| (kind.to_owned(), name.to_owned(), version));
    let mut positions = Vec::new();
    for streams_of_node in &mut streams {
        let mut updates = Vec::new();
        while updates.last().is_none_or(|last| summary(last).1 != "end") {
            updates.push(next(&mut streams_of_node[0]).await.unwrap());
        }
        assert_eq!(updates.iter().map(summary).collect::<Vec<_>>(), kinds);
        let write = &updates[4];
        let cause = write.cause.as_ref().unwrap();
        assert_eq!(
            (cause.principal.as_str(), cause.node, number(write)),
            ("alice", 2, 2)
        );
        assert_eq!(
            (
                number(&updates[5]),
                updates[5].update_metadata["rolled_back_to"].as_str()
            ),
            (1, "1")
        );
        positions.push(
            updates
                .iter()
                .map(|update| (update.position, update.raft_index))
                .collect::<Vec<_>>(),
        );
        // Bob gets no updates of variables that he may not watch. He may get updates of `x` from before its rules were
        // set.
        let mut names = Vec::new();
        while names.last().is_none_or(|last| last != "end") {
            let update = next(&mut streams_of_node[1]).await.unwrap();
            assert_ne!(update.update_type, "access_change", "{update:?}");
            names.push(summary(&update).1);
        }
        assert!(
            names.first().unwrap() == "base" && !names.contains(&"secret".to_owned()),
            "{names:?}"
        );
    }
    assert!(
        positions[0][2..] == positions[1][2..] && positions[1][2..] == positions[2][2..],
        "{positions:?}"
    );

    // All watches end when their session is deleted or expires, on all nodes.
    let shorten = HeartbeatRequest {
        session_id: "short".into(),
        ttl_seconds: 1,
        ..Default::default()
    };
    nodes[0].bridge.clone().heartbeat(shorten).await.unwrap();
    let principal = [(PRINCIPAL, "alice")];
    nodes[0]
        .bridge
        .clone()
        .cleanup_session(with_metadata(clean_up("s", false), &principal))
        .await
        .unwrap();
    for streams_of_node in &mut streams {
        for (updates, session) in streams_of_node.iter_mut().zip(["s", "s", "short"]) {
            let error = next(updates).await.unwrap_err();
            assert_eq!(error.code(), Code::NotFound, "{error:?}");
            assert!(
                error
                    .message()
                    .contains(&format!("Session not found: {session}")),
                "{error:?}"
            );
        }
    }
    cluster.verify().await;
}

/// After a variable is deleted, its access rules still apply to its past values.
#[tokio::test]
async fn rules_of_a_deleted_variable_still_apply() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let mut node = cluster.calls(1);
    node.bridge.initialize_session(create("s")).await.unwrap();
    let secret = RegisterVariableRequest {
        access_control_json: r#"{"read": {"principals": ["alice"]}}"#.into(),
        ..register("s", "secret", "integer", "4711")
    };
    node.bridge.register_variable(secret).await.unwrap();
    node.bridge
        .set_variable(set("s", "secret", 4712))
        .await
        .unwrap();
    node.bridge
        .delete_variable(delete("s", "secret"))
        .await
        .unwrap();
    node.bridge
        .register_variable(register("s", "end", "integer", "0"))
        .await
        .unwrap();
    let request = WatchVariablesRequest {
        after_position: 1,
        ..watch("s", &[])
    };
    let mut updates = open_as(&node, "bob", request).await;
    let mut received = Vec::new();
    while received.last().is_none_or(|last| summary(last).1 != "end") {
        received.push(next(&mut updates).await.unwrap());
    }
    let values: Vec<_> = received
        .iter()
        .filter(|update| summary(update).1 == "secret")
        .map(summary)
        .collect();
    assert!(values.is_empty(), "bob sees {received:#?}");
}

/// Updates of a deleted variable have its type at that time, even if its name has a different type now.
#[tokio::test]
async fn changes_of_a_deleted_variable_have_its_type() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let mut node = cluster.calls(1);
    node.bridge.initialize_session(create("s")).await.unwrap();
    node.bridge
        .register_variable(register("s", "gone", "integer", "1"))
        .await
        .unwrap();
    node.bridge
        .delete_variable(delete("s", "gone"))
        .await
        .unwrap();
    node.bridge
        .register_variable(register("s", "again", "integer", "1"))
        .await
        .unwrap();
    node.bridge
        .delete_variable(delete("s", "again"))
        .await
        .unwrap();
    node.bridge
        .register_variable(register("s", "again", "string", "\"1\""))
        .await
        .unwrap();
    let mut updates = open_as(
        &node,
        "",
        WatchVariablesRequest {
            after_position: 1,
            ..watch("s", &[])
        },
    )
    .await;
    for (name, type_name) in [
        ("gone", "integer"),
        ("gone", ""),
        ("again", "integer"),
        ("again", ""),
        ("again", "string"),
    ] {
        let update = next(&mut updates).await.unwrap();
        let variable = update.variable.unwrap();
        assert_eq!(variable.name, name);
        if type_name.is_empty() {
            assert_eq!(update.update_type, "deleted");
            continue;
        }
        assert_eq!(
            variable.value.unwrap().type_url,
            any(type_name, "").type_url,
            "{name}"
        );
        assert_eq!(variable.r#type, type_name, "{name}");
    }
}
