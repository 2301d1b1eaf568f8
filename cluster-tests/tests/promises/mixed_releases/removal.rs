//! The previous release refuses whatever a removal has rewritten, and still reads everything else.

use std::path::Path;
use std::process::Command;

use serde_json::{Value as Json, json};
use snakepit_cluster_tests::command::{fail, output_of, run, snakepit, succeed, text};
use snakepit_cluster_tests::{Cluster, Spec, programs};

use super::{Release, file_in};

/// What the previous verifier says about an export and about a receipt.
fn verdicts(cluster: &Cluster, folder: &Path, key: &str) -> [Json; 2] {
    let python = file_in("SNAKEPIT_PREVIOUS_PYTHON").expect("SNAKEPIT_PREVIOUS_PYTHON is set");
    // It runs without its package, so today's Python can lend it `cryptography`.
    let find = "import snakepit.verify as it; print(it.__path__[0], end='')";
    let (verifier, _) = output_of(Command::new(python).args(["-c", find]));
    [&[][..], &["--session", "kept"]].map(|filter| {
        let folder = tempfile::tempdir_in(folder).unwrap();
        let file = folder.path().join("events.jsonl");
        cluster.succeed(&[&["log", "export", "--out", text(&file)], filter].concat());
        let mut verify = Command::new(programs::python());
        verify.args([&verifier, text(&file), "--key", key, "--json"]);
        serde_json::from_slice(&run(verify).0.stdout).unwrap()
    })
}

/// The previous release's commands that verify and restore a directory or a backup.
fn readers(source: &Path, target: &Path) -> [Command; 2] {
    let (program, source) = (Release::previous().program, text(source));
    let verify = ["log", "verify", "--dir", source];
    [&verify[..], &["restore", source, "--copy"]].map(|words| {
        let mut command = Command::new(&program);
        command.args(words);
        command.env("SNAKEPIT_NODE__CLUSTER_ID", "copy");
        command.env("SNAKEPIT_NODE__DATA_DIR", target);
        command
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn the_previous_release_refuses_only_a_rewritten_history() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let signing = path("signing.key");
    let keygen = ["log", "keygen", text(&signing), "--name", "n", "-o", "json"];
    let key = succeed(snakepit(&keygen)).0["key"].clone();
    let key = key.as_str().unwrap();
    let spec = Spec::nodes(1).set("audit.signing_key", json!(text(&signing)));
    let mut cluster = Cluster::start(spec.faulty()).await;
    let (data, settings) = (cluster.node_ref(1).data(), cluster.node_ref(1).settings());
    for session in ["gone", "kept"] {
        cluster.succeed(&["session", "create", session, "--ttl", "1d"]);
    }
    cluster.succeed(&["session", "rm", "gone"]);

    for verdict in verdicts(&cluster, dir.path(), key) {
        assert_eq!(verdict["verified"], true, "{verdict}");
    }
    cluster.succeed(&["backup", text(&path("old-backup"))]);
    cluster.node(1).stop();
    std::fs::rename(&data, path("old")).unwrap();
    for source in ["old", "old-backup"] {
        for command in readers(&path(source), &path(&format!("copy-of-{source}"))) {
            output_of(command);
        }
    }

    let mut restore = snakepit(&["restore", text(&path("old")), "--remove-before", "30m"]);
    restore.args(["--config", text(&settings)]);
    let faults = cluster.node_ref(1).faults();
    faults.clock_ahead_s(3_600);
    faults.load_into(&mut restore);
    output_of(restore);
    cluster.restart(&[1]).await;

    for verdict in verdicts(&cluster, dir.path(), key) {
        assert_eq!(verdict["needs_newer_verifier"], true, "{verdict}");
    }
    for backup in ["old-backup", "new-backup"] {
        let mut command = Command::new(Release::previous().program);
        command.args(["backup", text(&path(backup))]);
        command.args(["--endpoints", &cluster.endpoints(&[1])]);
        let refusal = fail(command, 1);
        assert!(refusal.contains("was removed"), "{refusal}");
    }
    cluster.succeed(&["backup", text(&path("new-backup"))]);
    cluster.node(1).stop();
    for source in [data, path("new-backup")] {
        for command in readers(&source, &path("refused")) {
            println!("{}", fail(command, 1));
        }
    }
    cluster.node(1).program = Some(Release::previous().program);
    let (status, refusal) = cluster.node_ref(1).run_until_exit();
    assert!(
        !status.success() && refusal.contains("version"),
        "{refusal}"
    );

    // The refusals have harmed nothing.
    cluster.node(1).program = None;
    cluster.restart(&[1]).await;
    cluster.succeed(&["log", "verify"]);
}
