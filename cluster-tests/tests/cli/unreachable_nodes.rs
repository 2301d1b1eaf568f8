//! Commands whose cluster does not run yet, has no majority, or names addresses that they cannot reach.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;
use snakepit_cluster_tests::command::{printed, run, snakepit, succeed};
use snakepit_cluster_tests::processes::signal;
use snakepit_cluster_tests::{Cluster, Sandbox, Spec};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

#[test]
fn a_script_waits_for_its_cluster() {
    let sandbox = Sandbox::for_nodes(1);
    let mut command = sandbox.command(&["session", "create", "late"]);
    let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let (mut messages, mut first) = (BufReader::new(child.stderr.take().unwrap()), String::new());
    messages.read_line(&mut first).unwrap();
    assert!(first.contains("this command waits"), "{first}");
    let port = sandbox.base_port.to_string();
    let up = [
        "cluster",
        "up",
        "--detach",
        "--nodes",
        "1",
        "--workers",
        "0",
    ];
    sandbox.succeed(&[&up[..], &["--base-port", &port]].concat());
    assert_eq!(printed(&child.wait_with_output().unwrap()), "late\n");
}

#[test]
fn a_missing_cluster_is_reported_at_once() {
    let sandbox = Sandbox::for_nodes(3);
    for line in ["session ls", "call show text=a", "tool ls"] {
        let began = Instant::now();
        let (code, error) = sandbox.in_terminal(line);
        assert_eq!(code, Some(3), "{error}");
        assert!(error.contains("no cluster runs here"), "{error}");
        assert!(error.contains("`snakepit cluster up`"), "{error}");
        // The time limit of commands is 30 s.
        assert!(began.elapsed() < Duration::from_secs(20), "{line:?}");
    }
    let began = Instant::now();
    let (code, _) = sandbox.fail(&["session", "ls", "--timeout", "3s"]);
    assert_eq!(code, Some(3));
    assert!(
        began.elapsed() > Duration::from_secs(2),
        "the user asked to wait"
    );
}

#[test]
fn init_says_how_long_it_has_waited() {
    let sandbox = Sandbox::for_nodes(1);
    let endpoint = format!("127.0.0.1:{}", sandbox.base_port);
    let (code, error) = sandbox.fail(&[
        "cluster",
        "init",
        "--endpoints",
        &endpoint,
        "--timeout",
        "300ms",
    ]);
    assert_eq!(code, Some(3));
    assert!(
        error.contains(&format!("within 0.3 s: {endpoint}")),
        "{error}"
    );
    assert!(error.contains("wait longer with --timeout"), "{error}");
}

/// Nodes in containers name addresses that only other containers know.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_unknown_addresses_are_managed_through_the_given_ones() {
    let advertised = |id: u64| format!("\"127.0.0.1:{id}\"");
    let spec = (1..=3).fold(Spec::nodes(3).workers(1), |spec, id| {
        spec.set_on(id, "advertise.client", advertised(id))
    });
    let cluster = Cluster::start(spec).await;
    let endpoints = cluster.endpoints(&[1, 2, 3]);
    let run =
        |line: &[&str]| succeed(snakepit(line).args(["-o", "json", "--endpoints", &endpoints])).0;
    let status = run(&["cluster", "status"]);
    let nodes = status.as_array().unwrap();
    assert_eq!(nodes.len(), 3, "{status:#}");
    assert!(nodes.iter().all(|node| node["up"] == true), "{status:#}");
    assert_eq!(
        run(&["pool", "ls"])[0]["nodes"].as_array().unwrap().len(),
        3
    );
    assert_eq!(run(&["worker", "ls"]).as_array().unwrap().len(), 3);
    assert_eq!(
        run(&["worker", "restart", "--all"])["workers"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
    let follower = cluster.follower().await;
    let transferred = run(&["cluster", "transfer", &follower.to_string()]);
    assert_eq!(transferred["leader"], json!(follower));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_of_the_machine_is_no_outage() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut command = snakepit(&["cluster", "status", "--endpoints", &address]);
    let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().unwrap();
    // The command stands still while it waits for its first answer.
    let (mut client, _) = listener.accept().await.unwrap();
    signal(child.id(), Signal::STOP);
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    signal(child.id(), Signal::CONT);
    let endpoint = cluster.endpoint(1).to_string();
    tokio::spawn(async move {
        loop {
            let mut node = TcpStream::connect(&endpoint).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut node).await });
            (client, _) = listener.accept().await.unwrap();
        }
    });
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", printed(&output));
}

/// A leader without a majority cannot serve, whatever its role says.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_majority_is_reported_and_the_rest_can_be_saved() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let leader = cluster.leader().await;
    let client = cluster.client();
    client
        .create_session("precious", None, Default::default())
        .await
        .unwrap();
    let others = cluster.others(leader);
    cluster.kill(&others);
    let endpoint = cluster.endpoint(leader).to_string();
    let run = |line: &[&str]| {
        let (output, _) = run(snakepit(line).args(["--endpoints", &endpoint]));
        (output.status.code(), printed(&output))
    };
    let (code, text) = run(&["cluster", "status"]);
    assert_eq!(code, Some(3), "{text}");
    assert!(text.contains("not serving reads and writes"), "{text}");
    assert!(text.contains("--heartbeat-ms"), "{text}");
    let (code, text) = run(&["session", "export", "precious", "--timeout", "3s"]);
    assert_eq!(code, Some(3), "{text}");
    assert!(text.contains("use --consistency stale"), "{text}");
    let (code, text) = run(&["session", "export", "precious", "--consistency", "stale"]);
    assert_eq!(code, Some(0), "{text}");
    cluster.kill(&[leader]);
    let began = std::time::Instant::now();
    let (code, text) = run(&["cluster", "status"]);
    assert_eq!(code, Some(3), "{text}");
    // This is less than the default of --timeout.
    assert!(began.elapsed() < Duration::from_secs(25), "{text}");
}
