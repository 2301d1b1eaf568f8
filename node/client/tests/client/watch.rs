//! Watches that continue after failures, with fake nodes.

use futures_util::StreamExt as _;
use snakepit_client::{Client, ClientOptions, UpdateStream, WatchQuery};
use snakepit_proto::bridge::{Variable, VariableUpdate, WatchVariablesRequest};
use tonic::Status;

use crate::fake::{Fake, Script};

fn update(kind: &str, id: &str, version: i32, position: u64) -> Result<VariableUpdate, Status> {
    Ok(VariableUpdate {
        variable_id: id.into(),
        variable: Some(Variable {
            version,
            ..Default::default()
        }),
        update_type: kind.into(),
        position,
        ..Default::default()
    })
}

fn set(version: i32, position: u64) -> Result<VariableUpdate, Status> {
    update("value_change", "x", version, position)
}

fn disconnected() -> Result<VariableUpdate, Status> {
    Err(Status::unavailable("this node hears no leader"))
}

/// Start two nodes with the updates of their streams.
async fn nodes(a: Vec<Script>, b: Vec<Script>) -> ([Fake; 2], Client) {
    let (first, first_endpoint) = Fake::start([]).await;
    let (second, second_endpoint) = Fake::start([]).await;
    first.streams.lock().unwrap().extend(a);
    second.streams.lock().unwrap().extend(b);
    let client = Client::new([first_endpoint, second_endpoint], ClientOptions::default()).unwrap();
    ([first, second], client)
}

fn watch(client: &Client, initial: bool) -> UpdateStream {
    client.watch_variables(WatchQuery {
        session: "s".into(),
        initial,
        ..Default::default()
    })
}

async fn versions(updates: UpdateStream, count: usize) -> Vec<u64> {
    let updates = updates.take(count);
    updates
        .map(|update| update.unwrap().variable.version)
        .collect()
        .await
}

fn watches(fake: &Fake) -> Vec<WatchVariablesRequest> {
    fake.watches.lock().unwrap().clone()
}

#[tokio::test]
async fn a_watch_continues_on_a_different_node_after_its_last_update() {
    let ([a, b], client) = nodes(
        vec![
            vec![set(1, 10), set(2, 12), disconnected()],
            vec![set(5, 20)],
        ],
        vec![vec![set(3, 15), set(4, 17)]],
    )
    .await;
    // The second stream ends without an error, like the streams of a stopping node.
    assert_eq!(versions(watch(&client, false), 5).await, [1, 2, 3, 4, 5]);
    let positions = |fake| {
        watches(fake)
            .iter()
            .map(|r| r.after_position)
            .collect::<Vec<_>>()
    };
    assert_eq!((positions(&a), positions(&b)), (vec![0, 17], vec![12]));
}

#[tokio::test]
async fn a_watch_without_updates_continues_after_its_start() {
    let ([a, b], client) = nodes(vec![vec![disconnected()]], vec![vec![set(1, 9)]]).await;
    assert_eq!(versions(watch(&client, false), 1).await, [1]);
    assert_eq!(watches(&a)[0].after_index, 0);
    assert_eq!(watches(&b)[0].after_index, 42);
}

#[tokio::test]
async fn interrupted_initial_values_are_returned_once() {
    let initial = |id, version, position| update("initial_value", id, version, position);
    let ([_, b], client) = nodes(
        vec![vec![initial("x", 1, 0), disconnected()]],
        vec![vec![initial("x", 1, 0), initial("y", 7, 30), set(2, 31)]],
    )
    .await;
    assert_eq!(versions(watch(&client, true), 3).await, [1, 7, 2]);
    assert!(watches(&b)[0].include_initial_values);
}

#[tokio::test]
async fn a_deleted_session_or_a_slow_client_ends_the_watch() {
    let ends = [
        (Status::not_found("over"), "not_found"),
        (Status::aborted("over"), "conflict"),
    ];
    for (status, kind) in ends {
        let (_, client) = nodes(vec![vec![set(1, 1), Err(status)]], vec![]).await;
        let mut updates = watch(&client, false);
        assert!(updates.next().await.unwrap().is_ok());
        let error = updates.next().await.unwrap().unwrap_err();
        assert_eq!((error.kind(), error.message()), (kind, "over"));
        assert!(updates.next().await.is_none());
    }
}
