//! Archiving: old events move from the stores of all nodes to files, and all commands can still read them.

use std::collections::BTreeMap;
use std::process::Command;

use futures_util::{StreamExt as _, stream};
use serde_json::{Value as Json, json};
use snakepit_client::{EventQuery, Moment, Registration};
use snakepit_cluster_tests::command::{fail, output_of, succeed};
use snakepit_cluster_tests::{Cluster, Spec, audit, eventually};
use snakepit_storage::StateStore;

const CONCURRENT_WRITES: usize = 20;

/// A command that knows only one node.
fn command(cluster: &Cluster, arguments: &[&str]) -> Command {
    cluster.command_on(&cluster.up()[..1], arguments)
}

fn json_output(cluster: &Cluster, arguments: &[&str]) -> Json {
    succeed(command(cluster, arguments)).0
}

async fn write_values(cluster: &Cluster, session: &str, count: i64) {
    let client = &cluster.client();
    client
        .create_session(session, None, BTreeMap::new())
        .await
        .unwrap();
    let registration = Registration {
        name: "x".into(),
        type_name: "integer".into(),
        value: json!(0),
        ..Registration::default()
    };
    client
        .register_variable(session, registration)
        .await
        .unwrap();
    let write = |value: i64| async move {
        client
            .set_variable(session, "x", &json!(value), None)
            .await
            .unwrap();
    };
    stream::iter(0..count)
        .for_each_concurrent(CONCURRENT_WRITES, write)
        .await;
}

/// Wait until all running nodes have moved this number of segments to files.
async fn wait_until_moved(cluster: &Cluster, count: usize) {
    eventually("all nodes have moved their events", || async {
        for id in cluster.up() {
            let response = cluster.client_of(id).segments().await;
            let (node, segments) = response.map_err(|error| error.to_string())?;
            assert_eq!(node, id);
            let all_moved = segments.iter().all(|segment| segment.standing == "moved");
            if segments.len() != count || !all_moved {
                return Err(format!("node {id}: {segments:?}"));
            }
        }
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn archived_events_stay_readable() {
    let spec = Spec::nodes(3)
        .set("raft.snapshot_entries", 200)
        .set("raft.log_entries_kept", 20)
        // Then each write is an entry of its own, also if many arrive at the same time.
        .set("raft.proposal_commands_max", 1)
        .set("raft.proposals_in_flight_max", 16);
    let mut cluster = Cluster::start(spec).await;
    write_values(&cluster, "s", 300).await;
    let before = audit::events(&cluster.client(), EventQuery::default()).await;
    let checkpoint = cluster.client().checkpoint(250).await.unwrap();
    let client = cluster.client();
    let past = client
        .export_session_at("s", Moment::Position(100))
        .await
        .unwrap();

    let archived = json_output(&cluster, &["log", "archive", "--through", "200"]);
    assert_eq!(
        (&archived[0]["first"], &archived[0]["last"]),
        (&json!(1), &json!(200))
    );
    wait_until_moved(&cluster, 1).await;
    assert_eq!(
        json_output(&cluster, &["log", "archive", "--through", "150"]),
        json!([])
    );
    let archive = command(&cluster, &["log", "archive", "--through", "100000"]);
    let error = fail(archive, 1);
    assert!(error.contains("cannot be archived, the log has"), "{error}");

    let after = audit::events(&client, EventQuery::default()).await;
    assert_eq!(after[..before.len()], before);
    let new_checkpoint = client.checkpoint(250).await.unwrap();
    assert_eq!(
        (new_checkpoint.root, new_checkpoint.peaks),
        (checkpoint.root, checkpoint.peaks)
    );
    client.prove_inclusion(7, 0).await.unwrap();
    let same_past = client
        .export_session_at("s", Moment::Position(100))
        .await
        .unwrap();
    assert_eq!(same_past.value, past.value);
    json_output(&cluster, &["log", "verify"]);
    let blamed = json_output(&cluster, &["var", "blame", "x", "--session", "s"]);
    assert_eq!(blamed.as_array().unwrap().len(), 301);

    // A node that was down gets a snapshot, which does not contain archived events. It copies their segments from
    // another node.
    let stopped = cluster.follower().await;
    let last = cluster.status(stopped).await.last_log_index;
    cluster.kill(&[stopped]);
    json_output(&cluster, &["log", "archive", "--through", "300"]);
    wait_until_moved(&cluster, 2).await;
    write_values(&cluster, "t", 300).await;
    let leader = cluster.leader().await;
    eventually("the log is purged", || async {
        let purged = cluster.try_status(leader).await?.purged_index;
        (purged > last)
            .then_some(())
            .ok_or_else(|| purged.to_string())
    })
    .await;
    cluster.restart(&[stopped]).await;
    wait_until_moved(&cluster, 2).await;
    let segment = cluster.node_ref(stopped).data().join("archive");
    assert_eq!(std::fs::read_dir(&segment).unwrap().count(), 2);
    let events = audit::events(&cluster.client_of(stopped), EventQuery::default()).await;
    assert_eq!(events[..before.len()], before);
    // The same happens if its archive is lost.
    cluster.kill(&[stopped]);
    std::fs::remove_dir_all(&segment).unwrap();
    cluster.restart(&[stopped]).await;
    wait_until_moved(&cluster, 2).await;
    let events = audit::events(&cluster.client_of(stopped), EventQuery::default()).await;
    assert_eq!(events[..before.len()], before);
    cluster.verify().await;

    // The commands also read the directory of a stopped node, although its store has no archived events.
    let id = cluster.leader().await;
    let data = cluster.node_ref(id).data();
    cluster.node(id).stop();
    let folder = data.to_str().unwrap().to_owned();
    json_output(&cluster, &["log", "verify", "--dir", &folder]);
    let replay = command(&cluster, &["log", "replay", "--dir", &folder, "--to", "10"]);
    let (text, _) = output_of(replay);
    assert_eq!(text.lines().count(), 10, "{text}");
    let state = StateStore::open_read_only(&data).unwrap();
    assert_eq!(state.head().archived, 300);
    let event = snakepit_proto::events::decode(&state.event(5).unwrap().bytes).unwrap();
    assert_eq!(event, before[4]);
}

/// On a quiet cluster, a segment ends directly before the event that records the previous segment.
#[tokio::test]
async fn a_nightly_job_that_archives_everything_loses_no_event() {
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    write_values(&cluster, "s", 60).await;
    let all = cluster.ids();
    cluster.kill(&all);
    cluster.restart(&all).await;
    for night in 1..=20 {
        let end = cluster.agree().await.position;
        let archived = cluster.client().archive_events(Moment::Position(end)).await;
        assert_eq!(archived.unwrap().len(), 1);
        // Every second job begins before the events of the previous one have moved.
        if night % 2 == 0 {
            wait_until_moved(&cluster, night).await;
        }
        if night % 5 == 0 {
            write_values(&cluster, &format!("s{night}"), 60).await;
        }
    }
    let events = cluster.verify().await;
    assert!(events.len() > 300, "{}", events.len());
}

#[tokio::test]
async fn a_node_joins_although_a_segment_is_lost() {
    let mut cluster = Cluster::start(Spec::nodes(1).set("raft.log_entries_kept", 0)).await;
    write_values(&cluster, "s", 30).await;
    let client = cluster.client();
    let lost = client.archive_events(Moment::Position(10)).await.unwrap();
    client.archive_events(Moment::Position(20)).await.unwrap();
    wait_until_moved(&cluster, 2).await;
    let snapshot = client.take_snapshot().await.unwrap();
    eventually("the log is purged", || async {
        let purged = cluster.try_status(1).await?.purged_index;
        (purged >= snapshot).then_some(()).ok_or(purged.to_string())
    })
    .await;
    std::fs::remove_file(&lost[0].file).unwrap();

    let new = cluster.add();
    cluster.node(new).start();
    let mut member = cluster.status(new).await.own.unwrap();
    member.voter = true;
    client.change_nodes(vec![member], Vec::new()).await.unwrap();
    eventually("the new node votes", || async {
        let status = cluster.try_status(new).await?;
        let voters = status.members.iter().filter(|member| member.voter);
        (voters.count() == 2)
            .then_some(())
            .ok_or(format!("{status:?}"))
    })
    .await;
    let (_, segments) = cluster.client_of(new).segments().await.unwrap();
    let standings: Vec<_> = segments.iter().map(|segment| &segment.standing).collect();
    assert_eq!(standings, ["missing", "moved"]);
}
