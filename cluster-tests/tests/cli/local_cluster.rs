//! A local cluster, from `snakepit cluster up` to `snakepit cluster down`.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;
use snakepit_cluster_tests::cluster::CLEANUP_TIMEOUT;
use snakepit_cluster_tests::processes::{self};
use snakepit_cluster_tests::{Sandbox, programs};

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[test]
fn a_cluster_is_started_used_and_stopped() {
    let sandbox = Sandbox::for_nodes(3);
    let (port, python) = (sandbox.base_port.to_string(), text(&programs::python()));
    let up = [
        "cluster",
        "up",
        "--detach",
        "--nodes",
        "3",
        "--base-port",
        &port,
        "--workers",
        "1",
        "--python",
        &python,
    ];
    sandbox.succeed(&up);

    let status = sandbox.succeed(&["cluster", "status"]);
    let nodes = status.as_array().unwrap();
    assert_eq!(nodes.len(), 3, "{status:#}");
    let leaders = nodes
        .iter()
        .filter(|node| node["role"] == json!("leader"))
        .count();
    assert_eq!(leaders, 1, "{status:#}");
    assert!(
        nodes
            .iter()
            .all(|node| node["up"] == json!(true) && node["workers_ready"] == json!(1)),
        "{status:#}"
    );

    assert_eq!(
        sandbox.succeed(&["session", "create", "s", "--ttl", "1h"])["created"],
        json!(true)
    );
    assert_eq!(
        sandbox.succeed(&["var", "set", "x", "41", "-s", "s"])["version"],
        json!(1)
    );
    assert_eq!(
        sandbox.succeed(&["var", "set", "x", "42", "-s", "s"])["version"],
        json!(2)
    );
    assert_eq!(
        sandbox.succeed(&["var", "get", "x", "-s", "s"])["value"],
        json!(42)
    );
    assert_eq!(sandbox.succeed(&["call", "add", "a=1", "b=2"]), json!(3));
    assert_eq!(
        sandbox.succeed(&["call", "increment", "name=x", "-s", "s"]),
        json!(43)
    );

    let first = sandbox.succeed(&["cluster", "kill", "2"]);
    assert_eq!(first["node"], json!(2));
    assert_eq!(
        sandbox.succeed(&["var", "get", "x", "-s", "s"])["value"],
        json!(43)
    );
    sandbox.succeed(&["var", "set", "x", "44", "-s", "s"]);
    let started = sandbox.succeed(&["cluster", "start", "2"]);
    assert_ne!(started["pid"], first["pid"]);
    assert_eq!(
        sandbox.succeed(&["var", "get", "x", "-s", "s"])["value"],
        json!(44)
    );

    let events = sandbox.run(&["log", "replay"]);
    assert!(events.status.success());
    let events = String::from_utf8_lossy(&events.stdout).into_owned();
    assert!(
        events.contains("increment") && events.contains("somebody"),
        "{events}"
    );
    sandbox.succeed(&["log", "verify"]);

    // Errors have exit codes and hints.
    let (code, error) = sandbox.fail(&["session", "show", "nobody"]);
    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("nobody"), "{error}");
    assert_eq!(sandbox.fail(&["session", "shew"]).0, Some(2));
    let (code, error) = sandbox.fail(&["cluster", "start", "2"]);
    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("is already running"), "{error}");
    let (code, error) = sandbox.fail(&["cluster", "kill", "9"]);
    assert_eq!(
        (code, error.contains("nodes 1, 2, 3")),
        (Some(1), true),
        "{error}"
    );

    sandbox.succeed(&["cluster", "down"]);
    let remaining = processes::wait_until_ended(&sandbox.mark, &[], CLEANUP_TIMEOUT);
    assert!(remaining.is_empty(), "{remaining:?}");
    // The data on the disks is valid, and no node responds.
    sandbox.succeed(&["log", "verify", "--dir", &text(sandbox.dir.path())]);
    assert_eq!(sandbox.fail(&["cluster", "status"]).0, Some(3));
    assert_eq!(
        sandbox
            .fail(&["var", "get", "x", "-s", "s", "--timeout", "1s"])
            .0,
        Some(3)
    );

    // The same cluster again.
    sandbox.succeed(&["cluster", "up", "--detach"]);
    assert_eq!(
        sandbox.succeed(&["var", "get", "x", "-s", "s"])["value"],
        json!(44)
    );
    let log_of = |id| std::fs::read_to_string(sandbox.dir.path().join(format!("node-{id}/log")));
    let earlier = [1, 2, 3].map(|id| (id, log_of(id).unwrap().len()));
    sandbox.succeed(&["cluster", "down"]);
    for (id, offset) in earlier {
        let shutdown = &log_of(id).unwrap()[offset..];
        assert!(shutdown.contains("the node has stopped"), "{shutdown}");
        assert!(!shutdown.contains("ERROR"), "{shutdown}");
    }
    let remaining = processes::wait_until_ended(&sandbox.mark, &[], CLEANUP_TIMEOUT);
    assert!(remaining.is_empty(), "{remaining:?}");
}

#[test]
fn a_broken_pool_is_reported_and_the_cluster_runs() {
    let sandbox = Sandbox::for_nodes(3);
    let (port, python) = (sandbox.base_port.to_string(), text(&programs::python()));
    let endpoint = format!("127.0.0.1:{port}");
    let write =
        |name: &str, source: &str| std::fs::write(sandbox.dir.path().join(name), source).unwrap();
    write("broken.py", "import no_such_library\n");
    let reason = "ModuleNotFoundError: No module named 'no_such_library'";
    let up = [
        "cluster",
        "up",
        "--detach",
        "--nodes",
        "1",
        "--base-port",
        &port,
    ];
    let workers = ["--workers", "1", "--python", &python, "--adapter", "broken"];
    let began = Instant::now();
    let (code, message) = sandbox.fail(&[&up[..], &workers].concat());
    assert_eq!(code, Some(1), "{message}");
    let error = format!("error: pool default has no worker: {reason}\nhint: install");
    assert!(message.contains(&error), "{message}");
    assert!(
        began.elapsed() < Duration::from_secs(50),
        "it does not wait for workers that cannot start"
    );

    // The cluster runs, and other commands report the same reason.
    let at = ["--endpoints", endpoint.as_str()];
    let succeed = |line: &[&str]| sandbox.succeed(&[line, &at].concat());
    let fail = |line: &[&str]| sandbox.fail(&[line, &at].concat());
    succeed(&["session", "create", "precious"]);
    let (code, message) = fail(&["call", "echo"]);
    assert!(code == Some(1) && message.contains(reason), "{message}");
    let add = [
        "pool",
        "add",
        "typo",
        "--adapter",
        "my_tolls",
        "--size",
        "1",
        "--python",
        &python,
    ];
    let (code, message) = fail(&[&add[..], &["--wait", "30s"]].concat());
    assert_eq!(code, Some(1), "{message}");
    assert!(
        message.contains("pool typo has no worker: there is no module my_tolls\n"),
        "{message}"
    );
    assert!(message.contains("snakepit pool rm typo"), "{message}");
    succeed(&["pool", "rm", "typo"]);
    succeed(&[&add[..], &["--wait", "0"]].concat());
    let pool = succeed(&["pool", "show", "default"]);
    let share = &pool["nodes"][0];
    assert!(
        share["problem"].as_str().unwrap().starts_with(reason),
        "{pool:#}"
    );
    assert!(
        share["problem_log"].as_str().unwrap().contains("broken.py"),
        "{pool:#}"
    );
    let show = sandbox
        .command(&[&["pool", "show", "default"], &at[..]].concat())
        .output();
    let text_output = String::from_utf8_lossy(&show.unwrap().stdout).into_owned();
    assert!(
        text_output.contains("Traceback (most recent call last):\n"),
        "{text_output}"
    );

    // This command does not name the pools, so their problems are only warnings.
    sandbox.succeed(&["cluster", "down"]);
    let again = sandbox.run(&["cluster", "up", "--detach"]);
    let message = String::from_utf8_lossy(&again.stderr).into_owned();
    assert!(again.status.success(), "{message}");
    for warning in [
        format!("warning: pool default has no worker: {reason}\n"),
        "warning: pool typo has no worker: there is no module my_tolls\n".to_owned(),
    ] {
        assert!(message.contains(&warning), "{message}");
    }
    succeed(&["session", "show", "precious"]);

    // After the correction, the pool works at once.
    write(
        "broken.py",
        "from snakepit import tool\n\n@tool\ndef one() -> int:\n    return 1\n",
    );
    succeed(&["worker", "restart", "--pool", "default"]);
    assert_eq!(succeed(&["call", "one"]), json!(1));
    succeed(&["pool", "rm", "typo"]);
    sandbox.succeed(&["cluster", "down"]);
}

#[test]
fn a_lost_node_is_replaced() {
    let sandbox = Sandbox::for_nodes(3);
    let port = sandbox.base_port.to_string();
    let up = ["cluster", "up", "--detach", "--nodes", "3", "--base-port"];
    sandbox.succeed(&[&up[..], &[&port, "--workers", "0"]].concat());
    sandbox.succeed(&["session", "create", "s"]);
    sandbox.succeed(&["var", "set", "x", "1", "-s", "s"]);
    sandbox.succeed(&["cluster", "kill", "3"]);
    std::fs::remove_dir_all(sandbox.dir.path().join("node-3/data")).unwrap();
    sandbox.succeed(&["cluster", "start", "3", "--wait", "0"]);
    let is_waiting = || {
        let status = sandbox.succeed(&["cluster", "status"]);
        let mut nodes = status.as_array().unwrap().iter();
        nodes.any(|node| node["role"] == json!("waiting"))
    };
    while !is_waiting() {}

    // Commands use the other nodes, even if they ask the one without data first.
    let address = |node: u16| format!("127.0.0.1:{}", sandbox.base_port + node - 1);
    let endpoints = format!("{},{}", address(3), address(1));
    let output = sandbox.run(&["log", "replay", "--endpoints", &endpoints]);
    assert!(!output.stdout.is_empty(), "{output:?}");
    let output = sandbox.run(&["doctor"]).stdout;
    let output = String::from_utf8_lossy(&output);
    assert!(output.contains("empty and not a voter: node 3"), "{output}");
    sandbox.succeed(&["cluster", "replace", "3"]);

    let ids = || {
        let status = sandbox.succeed(&["cluster", "status"]);
        let nodes = status.as_array().unwrap().clone();
        assert!(
            nodes.iter().all(|node| node["up"] == json!(true)),
            "{status:#}"
        );
        let ids = nodes.iter().map(|node| node["node"].as_u64().unwrap());
        ids.collect::<Vec<_>>()
    };
    // The new node has a new id.
    assert_eq!(ids(), [1, 2, 4]);
    sandbox.succeed(&["cluster", "down"]);
    sandbox.succeed(&["cluster", "up", "--detach"]);
    assert_eq!(ids(), [1, 2, 4]);
    // The new node has a vote, so the cluster works without one of the old nodes.
    sandbox.succeed(&["cluster", "kill", "1"]);
    sandbox.succeed(&["var", "set", "x", "2", "-s", "s"]);
    sandbox.succeed(&["cluster", "down"]);
}
