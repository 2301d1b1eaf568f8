//! Workers whose Python package is too old: they are told what to install, `doctor` names them, and their jobs wait.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value as Json, json};
use snakepit_cluster_tests::command::{output_of, printed, run};
use snakepit_cluster_tests::tools::definition;
use snakepit_cluster_tests::{Cluster, Spec, programs};

const MESSAGE: &str = concat!(
    "the worker has version 0.9.0 of Snakepit's Python package, but nodes need 0.10.0 or later; hint: install snakepit-cluster ",
    env!("CARGO_PKG_VERSION")
);
/// Python imports this module when it starts, so it changes the version in a zygote too.
const DOWNGRADE: &str = "import snakepit._version\nsnakepit._version.__version__ = '0.9.0'\n";
const TOOLS: &str = "
import snakepit

@snakepit.tool
def greet() -> str:
    return 'hello'
";
/// Serves an offer until its job has ended.
const SERVE: &str = "
import subprocess, sys, greeter, snakepit

with snakepit.serve([greeter.greet], sys.argv[1], name='guest'):
    subprocess.run([sys.argv[2], '--endpoints', sys.argv[1], 'job', 'wait', 'job@guest'], check=True)
";

fn serve(cluster: &Cluster, folder: &Path) -> Command {
    let mut command = Command::new(programs::python());
    command.args(["-c", SERVE, &cluster.endpoints(&[1])]);
    command.arg(programs::snakepit()).env("PYTHONPATH", folder);
    command
}

/// What the failed checks of the cluster have found, with their remedies.
fn failures(cluster: &Cluster) -> Vec<String> {
    let (output, _) = cluster.run(&["doctor", "--python", "false"]);
    let checks: Vec<Json> = serde_json::from_slice(&output.stdout).unwrap();
    let failed = checks
        .iter()
        .filter(|it| it["group"] == "cluster" && it["verdict"] == "fail");
    let describe = |it: &Json| format!("{} {} {}", it["name"], it["found"], it["remedy"]);
    failed.map(describe).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_wait_until_refused_workers_are_upgraded() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, downgrade) = (folder.path(), folder.path().join("sitecustomize.py"));
    fs::write(folder.join("greeter.py"), TOOLS).unwrap();
    fs::write(&downgrade, DOWNGRADE).unwrap();
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let output = printed(&run(serve(&cluster, folder)).0);
    assert!(output.contains(MESSAGE), "{output}");
    assert_eq!(failures(&cluster).len(), 1, "even without any pool");

    let settings = json!({"env": {"PYTHONPATH": folder}, "backoff_max_ms": 1_000});
    let settings = definition("greeter", 1, settings);
    cluster.put_pool("own", &settings, &[]).await;
    // Jobs of an unknown tool run one at a time per session.
    for pool in ["own", "guest"] {
        cluster.session(pool).await;
        cluster.succeed(&[
            "job", "submit", "greet", "-s", pool, "--name", "job", "--pool", pool,
        ]);
    }

    let has_problem = |pool: &snakepit_client::Pool| !pool.problem.is_empty();
    let pool = cluster
        .pool_when(1, "own", "a worker is refused", has_problem)
        .await;
    assert!(pool.problem.starts_with(MESSAGE), "{pool:?}");
    assert!(pool.problem_log.contains(MESSAGE), "{pool:?}");
    let found = failures(&cluster);
    let [own, guest] = &found[..] else {
        panic!("there are not two failed checks: {found:?}");
    };
    assert!(own.contains("pool own") && own.contains(MESSAGE), "{own}");
    assert!(guest.contains("offer guest are refused"), "{guest}");
    for job in ["job@own", "job@guest"] {
        assert_eq!(cluster.succeed(&["job", "show", job]).0["state"], "ready");
    }

    fs::remove_file(downgrade).unwrap();
    output_of(serve(&cluster, folder));
    for job in ["job@own", "job@guest"] {
        assert_eq!(cluster.succeed(&["job", "wait", job]).0, "hello");
        assert_eq!(cluster.succeed(&["job", "show", job]).0["attempt"], 1);
    }
    assert_eq!(failures(&cluster), [""; 0]);
}
