//! Nodes as services of the system: signals, limits and volumes.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use serde_json::json;
use snakepit_client::Registration;
use snakepit_cluster_tests::{Cluster, Spec, eventually, processes, programs};
use tokio::net::TcpStream;

/// A user without any rights.
const NOBODY: u32 = 65_534;

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

#[tokio::test]
async fn sighup_does_no_harm() {
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    processes::signal(cluster.node(1).pid(), Signal::HUP);
    eventually("the node notices the signal", || async {
        let log = cluster.node_ref(1).log();
        if log.contains("SIGHUP") {
            Ok(())
        } else {
            Err(log)
        }
    })
    .await;
    let client = cluster.client();
    let created = client.create_session("s", None, BTreeMap::new()).await;
    assert!(created.unwrap().value);
    assert!(cluster.node(1).stop().success());
}

#[tokio::test]
async fn a_node_that_cannot_write_its_log_serves_and_stops_cleanly() {
    let mut cluster = Cluster::prepare(Spec::nodes(1));
    cluster.node(1).launcher = ["sh", "-c", r#"exec "$0" "$@" 2>/dev/full"#]
        .map(str::to_owned)
        .into();
    cluster.restart(&[1]).await;
    assert!(cluster.node(1).stop().success());
}

#[tokio::test]
async fn a_flag_sets_the_number_of_threads() {
    let mut cluster = Cluster::prepare(Spec::nodes(1));
    cluster.node(1).launcher = ["sh", "-c", r#"exec "$0" "$@" --threads 200"#]
        .map(str::to_owned)
        .into();
    cluster.restart(&[1]).await;
    let threads = fs::read_dir(format!("/proc/{}/task", cluster.node(1).pid()));
    assert!(threads.unwrap().count() > 200);
}

#[tokio::test]
async fn connections_leave_files_for_the_node() {
    // This process needs more files than the node.
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    setrlimit(Resource::Nofile, raised).unwrap();
    let mut cluster = Cluster::prepare(Spec::nodes(1).set("limits.disk_reserve_bytes", 0));
    cluster.node(1).launcher = words("prlimit --nofile=256:1024");
    cluster.restart(&[1]).await;
    let limits = fs::read_to_string(format!("/proc/{}/limits", cluster.node(1).pid())).unwrap();
    let files = limits
        .lines()
        .find(|line| line.starts_with("Max open files"));
    let files: Vec<_> = files.unwrap().split_whitespace().skip(3).take(2).collect();
    assert_eq!(files, ["1024", "1024"], "the soft limit is raised");

    let client = cluster.client();
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    let text = Registration {
        name: "text".into(),
        type_name: "string".into(),
        value: json!(""),
        ..Registration::default()
    };
    client.register_variable("s", text).await.unwrap();
    let addresses = cluster.node_ref(1).addresses.clone();
    let mut connections = Vec::new();
    for address in [&addresses.client, &addresses.peer, &addresses.http] {
        for _ in 0..1_100 {
            connections.push(TcpStream::connect(address).await.unwrap());
        }
    }
    let (code, response) = cluster.http(1, "/livez").await;
    assert_eq!(code, "200", "{response}");
    // More than the stores keep in memory, so they need new files.
    for number in 10..50 {
        let value = json!(number.to_string().repeat(1 << 19));
        client
            .set_variable("s", "text", &value, None)
            .await
            .unwrap();
    }
    assert!(cluster.node(1).is_running());
    drop(connections);
    // New clients can connect when the node has closed the old connections.
    cluster.status(1).await;
    cluster.verify().await;
}

/// Kubernetes mounts volumes as root, with a group to which the container belongs. Other systems use group 0.
#[tokio::test]
async fn a_volume_may_belong_to_root() {
    if !rustix::process::geteuid().is_root() {
        return snakepit_cluster_tests::skip("only root can run programs as another user");
    }
    for (group, mode) in [(0, 0o770), (NOBODY, 0o2775)] {
        let mut cluster = Cluster::prepare(Spec::nodes(1).set("node.same_user_only", false));
        let node = cluster.node(1);
        let root = node.dir.parent().unwrap();
        for folder in [root, &node.dir] {
            fs::set_permissions(folder, Permissions::from_mode(0o755)).unwrap();
        }
        // Other users can only run a copy of the program in a readable folder.
        let program = root.join("snakepit");
        fs::copy(programs::snakepit(), &program).unwrap();
        let data = node.data();
        fs::create_dir(&data).unwrap();
        chown(&data, Some(0), Some(group)).unwrap();
        fs::set_permissions(&data, Permissions::from_mode(mode)).unwrap();
        node.launcher = words(&format!(
            "setpriv --reuid={NOBODY} --regid={group} --clear-groups sh -c"
        ));
        let script = format!("shift; exec {} \"$@\"", program.display());
        node.launcher.extend([script, "sh".into()]);
        cluster.restart(&[1]).await;
        let client = cluster.client();
        client
            .create_session("s", None, BTreeMap::new())
            .await
            .unwrap();
        assert_private(&data);

        // Kubernetes gives the group access to everything in the volume whenever it mounts it.
        assert!(cluster.node(1).stop().success());
        for folder in ["raft", "state"] {
            fs::set_permissions(data.join(folder), Permissions::from_mode(0o2770)).unwrap();
        }
        cluster.restart(&[1]).await;
        assert!(cluster.client().get_session("s").await.is_ok());
        assert_private(&data);
    }
}

/// All folders in a data directory are private.
fn assert_private(data: &Path) {
    for entry in fs::read_dir(data).unwrap() {
        let entry = entry.unwrap();
        let metadata = entry.metadata().unwrap();
        let is_private = metadata.mode() & 0o077 == 0;
        assert!(!metadata.is_dir() || is_private, "{:?}", entry.path());
    }
}
