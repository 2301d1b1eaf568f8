//! Nodes whose data was changed on disk: they detect it, refuse requests, and recover from the other nodes.

use std::collections::BTreeMap;
use std::process::Command;

use futures_util::{StreamExt as _, stream};
use serde_json::json;
use snakepit_client::{JobRequest, Moment, Registration};
use snakepit_cluster_tests::deadline::TIMEOUT;
use snakepit_cluster_tests::{Cluster, Spec, eventually, programs};

const CONCURRENT_WRITES: usize = 20;

fn spec() -> Spec {
    nodes(3)
}

fn nodes(count: u64) -> Spec {
    Spec::nodes(count)
        .set("audit.compare_interval_ms", 100)
        .set("raft.snapshot_entries", 200)
        .set("raft.log_entries_kept", 50)
        // Then each write is an entry of its own, also if many arrive at the same time.
        .set("raft.proposal_commands_max", 1)
        .set("raft.proposals_in_flight_max", 16)
}

/// Change the data of a stopped node with `storage/examples/tamper.rs`.
fn tamper(cluster: &Cluster, id: u64, change: &[&str]) {
    let output = Command::new(programs::example("tamper"))
        .arg(cluster.node_ref(id).data())
        .args(change)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

async fn write_values(cluster: &Cluster, from: u64, values: std::ops::Range<i64>) {
    let client = &cluster.client_from(from, Default::default());
    let write = |value: i64| async move {
        client
            .set_variable("s", "x", &json!(value), None)
            .await
            .unwrap();
    };
    stream::iter(values)
        .for_each_concurrent(CONCURRENT_WRITES, write)
        .await;
}

async fn start(spec: Spec) -> Cluster {
    let cluster = Cluster::start(spec).await;
    let client = cluster.client();
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    for name in ["x", "a"] {
        let registration = Registration {
            name: name.into(),
            type_name: "integer".into(),
            value: json!(0),
            ..Registration::default()
        };
        client.register_variable("s", registration).await.unwrap();
    }
    write_values(&cluster, 1, 0..300).await;
    cluster
}

/// Wait until the node has logged that its data is wrong, the reason, and that it has healed.
async fn wait_until_healed(cluster: &Cluster, id: u64, reason: &str) {
    eventually("the node has healed", || async {
        let log = cluster.node_ref(id).log();
        let logged = |text: &str| {
            log.contains(text)
                .then_some(())
                .ok_or_else(|| format!("the log does not contain {text:?}"))
        };
        logged("this node is taking itself out of service")?;
        logged(reason)?;
        logged("replaced the state of this node")
    })
    .await;
}

#[tokio::test]
async fn a_changed_event_is_detected_and_healed() {
    let mut cluster = start(spec()).await;
    let id = cluster.follower().await;
    let pid = cluster.node(id).pid();
    cluster.node(id).stop();
    tamper(&cluster, id, &["event", "150"]);
    cluster.restart(&[id]).await;
    assert_ne!(cluster.node(id).pid(), pid);
    let pid = cluster.node(id).pid();
    wait_until_healed(&cluster, id, "event 150 is not the one that was logged").await;
    cluster.wait_ready().await;
    assert_eq!(
        cluster.node(id).pid(),
        pid,
        "it restarts in the same process"
    );
    write_values(&cluster, id, 1_000..1_010).await;
    cluster.verify().await;
    // After another start, the node does not heal again.
    cluster.kill(&[id]);
    cluster.restart(&[id]).await;
    cluster.verify().await;
    let log = cluster.node_ref(id).log();
    assert_eq!(log.matches("replaced the state of this node").count(), 1);
}

#[tokio::test]
async fn a_leader_with_changed_rows_steps_down_and_heals() {
    let mut cluster = start(spec()).await;
    let id = cluster.leader().await;
    cluster.node(id).stop();
    // Delete its variable `a`. Then it refuses a write that the others accept.
    tamper(&cluster, id, &["variable"]);
    cluster.restart(&[id]).await;
    let other = *cluster.others(id).first().unwrap();
    let client = cluster.client_from(other, Default::default());
    client
        .set_variable("s", "a", &json!(5), None)
        .await
        .unwrap();
    write_values(&cluster, other, 500..510).await;
    wait_until_healed(&cluster, id, "its log differs from that of nodes").await;
    cluster.wait_ready().await;
    write_values(&cluster, id, 1_000..1_010).await;
    cluster.verify().await;
    let value = cluster
        .client_of(id)
        .get_variable("s", "a")
        .await
        .unwrap()
        .value
        .value;
    assert_eq!(value, json!(5));
}

/// The leader still hears from such a node, and so would wait for its attempt for ever.
#[tokio::test]
async fn a_job_leaves_a_node_that_stays_out_of_service() {
    let spec = spec().workers(1).adapter("private_jobs");
    let mut cluster = start(spec.set("jobs.node_timeout_ms", 600_000)).await;
    let id = cluster.follower().await;
    // It must have the variable that it will lose.
    cluster.verify().await;
    cluster.node(id).stop();
    tamper(&cluster, id, &["variable"]);
    // A node that has just healed does not try it again.
    let data = cluster.node_ref(id).data();
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    std::fs::write(
        data.join("heal.json"),
        json!({"healed_ms": now_ms}).to_string(),
    )
    .unwrap();
    let gate = data.with_file_name("gate");
    cluster.restart(&[id]).await;
    let others = cluster.others(id);
    let client = cluster.client_of(others[0]);
    for other in others {
        client.pause_jobs(other).await.unwrap();
    }
    let request = JobRequest {
        tool: "hold".into(),
        parameters: [("text".into(), json!("t")), ("gate".into(), json!(gate))].into(),
        idempotent: Some(true),
        ..JobRequest::default()
    };
    let job = client.submit_job(request).await.unwrap();
    eventually("the job runs", || async {
        let job = client.job_status(&job).await.unwrap();
        job.progress
            .as_ref()
            .map(drop)
            .ok_or_else(|| format!("{job:?}"))
    })
    .await;

    client
        .set_variable("s", "a", &json!(5), None)
        .await
        .unwrap();
    client.resume_jobs(0).await.unwrap();
    eventually("the node is out of service", || async {
        let log = cluster.node_ref(id).log();
        log.contains("stays out of service")
            .then_some(())
            .ok_or(log)
    })
    .await;
    std::fs::write(gate, "").unwrap();
    let ended = client.wait_for_job(&job, Some(TIMEOUT)).await.unwrap();
    assert_eq!(
        (&*ended.state, ended.attempt),
        ("succeeded", 2),
        "{ended:?}"
    );
    assert_ne!(ended.node, id);
}

#[tokio::test]
async fn a_changed_segment_is_replaced() {
    let mut cluster = start(spec()).await;
    let archived = cluster
        .client()
        .archive_events(Moment::Position(200))
        .await
        .unwrap();
    assert_eq!(archived.len(), 1);
    let id = cluster.follower().await;
    let moved = || async {
        let (_, segments) = cluster
            .client_of(id)
            .segments()
            .await
            .map_err(|e| e.to_string())?;
        let moved = segments.iter().find(|segment| segment.standing == "moved");
        moved.cloned().ok_or_else(|| format!("{segments:?}"))
    };
    let segment = eventually("its events are moved", moved).await;
    let original = std::fs::read(&segment.file).unwrap();
    cluster.kill(&[id]);
    let mut changed = original.clone();
    changed[100] ^= 1;
    std::fs::write(&segment.file, changed).unwrap();
    cluster.restart(&[id]).await;
    eventually(
        "the file is replaced by a copy from another node",
        || async {
            (std::fs::read(&segment.file).ok().as_ref() == Some(&original))
                .then_some(())
                .ok_or("it is not replaced")
        },
    )
    .await;
    let log = cluster.node_ref(id).log();
    assert!(log.contains("a segment is damaged"));
    assert!(!log.contains("is taking itself out of service"));
    cluster.verify().await;
}

/// Two nodes have the same damage while the third one is down. They heal as soon as it is back.
#[tokio::test]
async fn damaged_nodes_serve_reads_until_another_node_has_an_intact_copy() {
    let mut cluster = start(spec().quick_elections()).await;
    let intact = cluster.follower().await;
    let damaged = cluster.others(intact);
    for id in cluster.ids() {
        cluster.node(id).stop();
    }
    for id in &damaged {
        tamper(&cluster, *id, &["event", "150"]);
    }
    cluster.restart(&damaged).await;
    for id in &damaged {
        let client = cluster.client_of(*id);
        eventually("writes are refused", || async {
            let written = client.set_variable("s", "x", &json!(-1), None).await;
            match written {
                Err(error) if error.to_string().contains("not accepting writes") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        client.get_variable("s", "x").await.unwrap();
    }
    cluster.node(intact).start();
    for id in &damaged {
        wait_until_healed(&cluster, *id, "event 150 is not the one that was logged").await;
    }
    cluster.wait_ready().await;
    write_values(&cluster, damaged[0], 1_000..1_010).await;
    cluster.verify().await;
}

/// The response of `/readyz` after the node has logged a text.
async fn ready_after(cluster: &Cluster, id: u64, text: &str) -> (String, String) {
    eventually("the log says it", || async {
        let log = cluster.node_ref(id).log();
        log.contains(text).then_some(()).ok_or(log)
    })
    .await;
    cluster.http(id, "/readyz").await
}

/// A node must heal, but the other nodes are down. It says what to do, and continues when they are back.
#[tokio::test]
async fn a_node_that_waits_for_an_intact_copy_reports_it() {
    let mut cluster = start(spec().quick_elections()).await;
    let id = cluster.follower().await;
    let others = cluster.others(id);
    for id in cluster.ids() {
        cluster.node(id).stop();
    }
    let record = cluster.node_ref(id).data().join("heal.json");
    std::fs::write(record, r#"{"version":1,"reason":"event 7 is damaged"}"#).unwrap();
    cluster.node(id).start();
    let (code, page) = ready_after(&cluster, id, "no other node sends an intact copy").await;
    assert_eq!(code, "503", "{page}");
    for text in [
        "[-]log failed: event 7 is damaged; no other node sends an intact copy: node ",
        "hint: start all other nodes",
    ] {
        assert!(page.contains(text), "{page}");
    }
    cluster.restart(&others).await;
    let (code, page) = ready_after(&cluster, id, "replaced the state of this node").await;
    assert_eq!(code, "200", "{page}");
    cluster.verify().await;
}

/// The node cannot heal without another copy. It still serves reads, also after a restart.
#[tokio::test]
async fn a_damaged_cluster_of_one_serves_only_reads() {
    let mut cluster = start(nodes(1)).await;
    cluster.node(1).stop();
    tamper(&cluster, 1, &["event", "150"]);
    for _ in 0..2 {
        cluster.restart(&[1]).await;
        let client = cluster.client();
        eventually("writes are refused", || async {
            let written = client.set_variable("s", "x", &json!(-1), None).await;
            match written {
                Err(error) if error.to_string().contains("not accepting writes") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        assert!(client.get_variable("s", "x").await.is_ok());
        cluster.kill(&[1]);
    }
}
