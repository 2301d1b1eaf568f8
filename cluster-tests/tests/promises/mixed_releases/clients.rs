//! The command and the Python package of the previous release, with today's nodes.

use std::process::Command;

use serde_json::json;
use snakepit_cluster_tests::command::{output_of, succeed};
use snakepit_cluster_tests::{Cluster, Spec};

use super::Release;
use crate::promises::recorded_programs::run_basic_guides;

#[test]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
fn previous_python_clients_and_workers_run_their_guides() {
    run_basic_guides(&Release::previous().python);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn the_previous_command_operates_todays_nodes() {
    let old = Release::previous();
    let spec = Spec::nodes(3).workers(1).adapter("busy");
    let cluster = Cluster::start(spec.python(&old.python)).await;
    let folder = tempfile::tempdir().unwrap();
    let command = |line: &str| {
        let mut command = Command::new(&old.program);
        command
            .args(line.split(' '))
            .args(["-o", "json"])
            .current_dir(folder.path())
            .env("SNAKEPIT_ENDPOINTS", cluster.endpoints(&cluster.ids()))
            .env("SNAKEPIT_PYTHON", &old.python);
        command
    };
    for line in [
        "session create s",
        "var set n 1 -s s",
        "call set_and_hold name=n value=2 -s s",
        "job submit set_and_hold name=n value=3 -s s --name j --wait",
        "job show j@s",
        "session export s --out session.json",
        "session import session.json --as copy",
        "pool ls",
        "worker ls",
        "cluster status",
        "log replay",
        "log export --out events.jsonl",
        "log verify",
        "backup backup",
    ] {
        let (_, warnings) = output_of(command(line));
        // A client reads a missing capability as the sign of an older node.
        assert!(!warnings.contains("upgrade"), "{line}: {warnings}");
    }
    assert_eq!(succeed(command("var get n -s copy")).0["value"], json!(3));
    let (jobs, _) = succeed(command("job ls --tool set_and_hold --state succeeded"));
    assert_eq!(jobs[0]["id"], "j@s");
}
