//! Nodes refuse to start with invalid settings, with addresses that are in use, and with data folders of other nodes.
//! The message names the problem and a remedy.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;

use serde_json::{Value as Json, json};
use snakepit_cluster_tests::{Cluster, Spec};

/// Check that a node refuses to start, with exit code 1 and a message that contains these texts and a remedy.
fn assert_refuses_to_start(cluster: &Cluster, id: u64, texts: &[&str]) {
    let (status, output) = cluster.node_ref(id).run_until_exit();
    assert_eq!(status.code(), Some(1), "{output}");
    for text in texts {
        assert!(output.contains(text), "{text:?} is not in:\n{output}");
    }
    // Errors about pools say "use …" instead of a hint.
    let remedy = output.contains("hint: ") || output.contains("; use ");
    assert!(remedy, "there is no remedy in:\n{output}");
    assert!(!output.contains("panicked"), "{output}");
}

/// Change the settings file of node 1.
fn change_settings(cluster: &Cluster, change: impl FnOnce(String) -> String) {
    let node = cluster.node_ref(1);
    let text = cluster.spec.toml(1, cluster.address(), &node.data());
    node.write_settings(&change(text));
}

#[tokio::test]
async fn invalid_settings_are_refused() {
    let mut cluster = Cluster::prepare(Spec::nodes(1).set("raft.snapshot_entries", 7_777));
    let check = |from: &str, to: &str, texts: &[&str]| {
        change_settings(&cluster, |text| {
            assert!(text.contains(from), "{text}");
            text.replacen(from, to, 1)
        });
        assert_refuses_to_start(&cluster, 1, texts);
    };
    let unknown = [
        "unknown setting raft.snapshot_entrys",
        "node.toml",
        "did you mean snapshot_entries?",
    ];
    check("snapshot_entries", "snapshot_entrys", &unknown);
    let unknown = ["unknown setting rafts", "node.toml", "raft"];
    check("[raft]", "[rafts]", &unknown);
    check("[raft]", "[raft", &["node.toml", "line"]);
    let wrong_kind = ["raft.snapshot_entries", "node.toml", "\"many\"", "100000"];
    check("7777", "\"many\"", &wrong_kind);
    check("7777", "5", &["raft.snapshot_entries: 5 ", "use 100 to"]);
    check("\"tested\"", "\"\"", &["node.cluster_id", "1 to 128 bytes"]);
    check(
        "id = 1\n",
        "id = 1\njoin = \"a\"\n",
        &["node.join is \"a\""],
    );
    check(
        "[raft]",
        "[[pool]]\nname = \"p\"\n[raft]",
        &["pool[0]", "adapter"],
    );
    assert!(
        !cluster.node_ref(1).data().exists(),
        "nothing is written before the settings are valid"
    );
    change_settings(&cluster, |text| text);
    cluster.restart(&[1]).await;
}

#[tokio::test]
async fn addresses_that_cannot_be_bound_are_refused() {
    let mut cluster = Cluster::prepare(Spec::nodes(1));
    let addresses = cluster.node_ref(1).addresses.clone();
    let addresses_by_kind = [
        ("client", addresses.client),
        ("peer", addresses.peer),
        ("http", addresses.http),
    ];
    for (kind, address) in &addresses_by_kind {
        let listener = TcpListener::bind(address).unwrap();
        assert_refuses_to_start(
            &cluster,
            1,
            &[
                &format!("listen.{kind}"),
                address,
                "in use",
                "a different port",
            ],
        );
        drop(listener);
        change_settings(&cluster, |text| text.replacen(address, "0.0.0.0:0", 1));
        assert_refuses_to_start(
            &cluster,
            1,
            &[
                &format!("listen.{kind}"),
                "0.0.0.0:0",
                "loopback",
                "--insecure",
            ],
        );
        change_settings(&cluster, |text| text);
    }
    assert!(
        !cluster.node_ref(1).data().exists(),
        "nothing is written before the addresses are bound"
    );
    cluster.restart(&[1]).await;
}

#[tokio::test]
async fn data_folders_of_other_nodes_are_refused() {
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    let client = cluster.client();
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    let before = cluster.agree().await;

    // The folder is in use by a process with other addresses.
    let address = cluster.address().to_string();
    let other = snakepit_cluster_tests::ports::own_address().to_string();
    change_settings(&cluster, |text| text.replace(&address, &other));
    assert_refuses_to_start(
        &cluster,
        1,
        &["in use by another process", "stop that node first"],
    );
    change_settings(&cluster, |text| text);
    cluster.kill(&[1]);

    change_settings(&cluster, |text| text.replace("\"tested\"", "\"another\""));
    assert_refuses_to_start(
        &cluster,
        1,
        &[
            "belongs to cluster tested",
            "configured for another",
            "cluster_id",
        ],
    );
    change_settings(&cluster, |text| text.replace("id = 1\n", "id = 2\n"));
    assert_refuses_to_start(&cluster, 1, &["belongs to node 1", "configured as 2"]);
    change_settings(&cluster, |text| text);

    let identity = cluster.node_ref(1).data().join("identity.json");
    let text = fs::read_to_string(&identity).unwrap();
    let mut json: Json = serde_json::from_str(&text).unwrap();
    json["format_version"] = json!(99);
    fs::write(&identity, json.to_string()).unwrap();
    assert_refuses_to_start(
        &cluster,
        1,
        &["format version 99", "supports 2", "a newer one"],
    );
    fs::write(&identity, "{").unwrap();
    assert_refuses_to_start(&cluster, 1, &["identity.json", "restore"]);
    fs::remove_file(&identity).unwrap();
    assert_refuses_to_start(&cluster, 1, &["identity.json", "missing"]);

    fs::write(&identity, text).unwrap();
    cluster.restart(&[1]).await;
    assert_eq!(cluster.agree().await.chain_head, before.chain_head);
}
