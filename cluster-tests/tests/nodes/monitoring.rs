//! The alerts and the dashboard in `packaging/monitoring` get the metrics that they need.

use std::collections::BTreeSet;
use std::fs;

use serde_json::json;
use snakepit_client::WorkerAction;
use snakepit_cluster_tests::command::text;
use snakepit_cluster_tests::settings::quoted;
use snakepit_cluster_tests::{Cluster, Spec, eventually, programs, tools};

/// The names of all metrics in a text.
fn metrics_in(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("snakepit_")).collect()
}

async fn wait_for(cluster: &Cluster, id: u64, metric: &str, expected: f64) {
    eventually(metric, || async {
        match cluster.metric(id, metric).await? {
            value if value == expected => Ok(()),
            value => Err(format!("{value} instead of {expected}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_serve_the_metrics_of_alerts_and_dashboard() {
    let archive = tempfile::tempdir().unwrap();
    let spec = Spec::nodes(3).set("archive.url", quoted(text(archive.path())));
    let spec = spec.set("archive.local_bytes_max", 1 << 30);
    let cluster = Cluster::start(spec.workers_on(1, 1)).await;
    let echo = tools::call("echo", json!({"value": 1}));
    tools::run_tool(&cluster.client_of(1), echo).await;
    // The ends of workers are counted from the first one on.
    let client = cluster.client_of(1);
    let killed = client.control_workers(WorkerAction::Kill, "", "default");
    killed.await.unwrap();
    let schedules = json!({"rare": {"tool": "echo", "cron": "0 0 29 2 *"}});
    let pool = json!({"adapter": "none", "size": 0, "schedules": schedules}).to_string();
    client.put_pool("scheduled", &pool, 0, false).await.unwrap();
    let folder = programs::crate_dir().join("../packaging/monitoring");
    for file in ["alerts.yaml", "dashboard.json"] {
        let text = fs::read_to_string(folder.join(file)).unwrap();
        let needed = metrics_in(&text);
        assert!(needed.len() > 10, "{file}: {needed:?}");
        eventually(file, || async {
            let mut missing = needed.clone();
            for id in cluster.ids() {
                let (_, page) = cluster.http(id, "/metrics").await;
                let served = metrics_in(&page);
                missing.retain(|name| !served.contains(name));
            }
            match missing.is_empty() {
                true => Ok(()),
                false => Err(format!("no node serves {missing:?}")),
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_reports_lost_nodes() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    wait_for(&cluster, leader, "snakepit_voters", 3.0).await;
    wait_for(&cluster, leader, "snakepit_voters_spare", 1.0).await;
    wait_for(&cluster, others[0], "snakepit_voters_spare", 0.0).await;

    cluster.kill(&others[..1]);
    wait_for(&cluster, leader, "snakepit_voters_spare", 0.0).await;
    let client = cluster.client_of(leader);
    let created = client.create_session("s", None, Default::default()).await;
    created.unwrap();
    let behind = format!("snakepit_member_behind{{node=\"{}\"}}", others[0]);
    eventually("the lost node is behind", || async {
        let entries = cluster.metric(leader, &behind).await?;
        (entries > 0.0)
            .then_some(())
            .ok_or_else(|| format!("{entries} entries"))
    })
    .await;
    cluster.restart(&others[..1]).await;
    wait_for(&cluster, leader, &behind, 0.0).await;

    cluster.kill(&others);
    wait_for(&cluster, leader, "snakepit_voters_spare", -1.0).await;
}
