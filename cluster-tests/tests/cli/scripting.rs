//! Commands in scripts: files, pipes, long lists, and moved directories.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Stdio};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use snakepit_client::{Client, ClientOptions};
use snakepit_cluster_tests::{Sandbox, programs};

/// Time limit for a command that ends by itself.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Run a command with this standard input, and return its standard output.
fn with_input(sandbox: &Sandbox, line: &[&str], input: &[u8]) -> String {
    let mut command = sandbox.command(line);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{line:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Create sessions, many at the same time.
fn create_sessions(port: u16, names: &[String]) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let endpoint = format!("127.0.0.1:{port}").parse().unwrap();
        let client = Client::new([endpoint], ClientOptions::default()).unwrap();
        let create = |name| client.create_session(name, None, Default::default());
        for created in join_all(names.iter().map(|name| create(name))).await {
            created.unwrap();
        }
    });
}

/// Wait until a command ends. Returns whether it succeeded.
fn ends(mut child: Child) -> bool {
    let end = std::time::Instant::now() + EXIT_TIMEOUT;
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return status.success();
        }
        if std::time::Instant::now() > end {
            child.kill().unwrap();
            child.wait().unwrap();
            panic!("the command does not end");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn scripts_get_whole_lists_values_from_files_and_an_end() {
    let sandbox = Sandbox::with_node(&["--workers", "0"]);
    let s = ["-s", "s"];
    let succeed = |line: &[&str]| sandbox.succeed(line);
    succeed(&["session", "create", "s"]);

    // Values from files and pipes.
    let big = json!("x".repeat(300_000)).to_string();
    with_input(
        &sandbox,
        &["var", "set", "big", "-", "-s", "s"],
        big.as_bytes(),
    );
    let got = &succeed(&["var", "get", "big", "-s", "s"])["value"];
    assert_eq!(got.as_str().map(str::len), Some(300_000));
    let file = sandbox.dir.path().join("value.json");
    let path = file.to_str().unwrap();
    std::fs::write(&file, "{\"a\": [1, 2]}\n").unwrap();
    succeed(&[&["var", "set", "config", "--file", path], &s[..]].concat());
    let got = &succeed(&["var", "get", "config", "-s", "s"])["value"];
    assert_eq!(*got, json!({"a": [1, 2]}));
    with_input(&sandbox, &["program", "put", "p", "--file", "-"], b"text");
    assert_eq!(succeed(&["program", "get", "p"])["value"], json!("text"));
    // Without an input, a dash is a text.
    succeed(&["var", "set", "dash", "-", "-s", "s"]);
    assert_eq!(
        succeed(&["var", "get", "dash", "-s", "s"])["value"],
        json!("-")
    );
    let export = sandbox.command(&["session", "export", "s", "--out", "-"]);
    let export = { export }.output().unwrap().stdout;
    with_input(
        &sandbox,
        &["session", "import", "-", "--as", "copy"],
        &export,
    );

    // Followers end when nobody reads them.
    for line in [
        &["var", "watch", "config", "--initial", "-s", "s"][..],
        &["log", "tail"],
        &["log", "tail", "-o", "json"],
    ] {
        let mut follower = sandbox.command(line);
        let mut follower = follower.stdout(Stdio::piped()).spawn().unwrap();
        let mut out = BufReader::new(follower.stdout.take().unwrap());
        let mut first = String::new();
        out.read_line(&mut first).unwrap();
        assert!(!first.is_empty(), "{line:?}");
        drop(out);
        assert!(ends(follower), "{line:?}");
    }

    // Lists are complete, and many objects are deleted at once.
    let names: Vec<_> = (0..1_050).map(|number| format!("job-{number}")).collect();
    create_sessions(sandbox.base_port, &names);
    let listed = succeed(&["session", "ls", "job-*"]);
    assert_eq!(listed.as_array().unwrap().len(), names.len());
    let limited = sandbox.run(&["session", "ls", "--limit", "7"]);
    let message = String::from_utf8(limited.stderr).unwrap();
    assert!(message.contains("showing only"), "{message}");
    let (_, message) = sandbox.fail(&["session", "rm", "job-*"]);
    assert!(message.contains("--matching"), "{message}");
    let deleted = succeed(&["session", "rm", "copy", "--matching", "job-*"]);
    assert_eq!(
        deleted["deleted"].as_array().unwrap().len(),
        names.len() + 1
    );
    assert_eq!(succeed(&["session", "ls"]).as_array().unwrap().len(), 1);

    // The caller's name is no filter. Here, SNAKEPIT_PRINCIPAL is "somebody".
    let events = |line: &[&str]| {
        let output = sandbox.run(line).stdout;
        output.split(|byte| *byte == b'\n').count() - 1
    };
    let all = events(&["log", "replay"]);
    assert!(all > 2_000);
    succeed(&["session", "create", "other", "--principal", "Zoë"]);
    assert!(events(&["log", "replay"]) > all);
    assert_eq!(events(&["log", "replay", "--principal", "Zoë"]), 1);

    // Errors name the end of a lock. An expired lock does not count.
    let lock = |name, lease| {
        let line = ["var", "lock", name, "--optimizer", "o", "--lease", lease];
        succeed(&[&line[..], &s].concat());
    };
    lock("config", "1h");
    let (_, error) = sandbox.fail(&["var", "set", "config", "1", "-s", "s"]);
    assert!(error.contains("the lock expires at 2"), "{error}");
    succeed(&["var", "unlock", "config", "--force", "-s", "s"]);
    lock("dash", "1s");
    while !succeed(&["var", "show", "dash", "-s", "s"])["lock"].is_null() {}
    assert_eq!(succeed(&["session", "show", "s"])["locks"], json!(0));
    assert_eq!(succeed(&["session", "ls", "s"])[0]["locks"], json!(0));

    // Exports in all forms can be verified, and changes are found.
    let path = |name: &str| sandbox.dir.path().join(name).to_str().unwrap().to_owned();
    let is_valid = |file: &str| {
        let mut verify = sandbox.command(&["log", "verify", file, "--key", &path("cluster.pub")]);
        let output = verify.env("SNAKEPIT_PYTHON", programs::python()).output();
        output.unwrap().status.success()
    };
    for form in ["jsonl", "cloudevents", "parquet"] {
        let file = path(form);
        succeed(&["log", "export", "--out", &file, "--form", form]);
        assert!(is_valid(&file), "{form}");
        let mut bytes = std::fs::read(&file).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&file, bytes).unwrap();
        assert!(!is_valid(&file), "{form}");
    }
    succeed(&["cluster", "down"]);
}

#[test]
fn a_cluster_can_be_moved_and_copied() {
    let sandbox = Sandbox::with_node(&["--workers", "0"]);
    let dir = sandbox.dir.path();
    let [first, moved, copied] = ["first", "moved", "copied"].map(|name| dir.join(name));
    let path = |dir: &std::path::Path| dir.to_str().unwrap().to_owned();
    let set = |value: &str| sandbox.succeed(&["var", "set", "x", value, "-s", "s"]);
    let get = || sandbox.succeed(&["var", "get", "x", "-s", "s"])["value"].clone();
    sandbox.succeed(&["session", "create", "s"]);
    set("1");
    sandbox.succeed(&["cluster", "down"]);
    std::fs::create_dir(&first).unwrap();
    for name in ["cluster.json", "cluster.key", "cluster.pub", "node-1"] {
        std::fs::rename(dir.join(name), first.join(name)).unwrap();
    }
    let up = |dir: &std::path::Path| {
        sandbox.succeed(&["cluster", "up", "--detach", "--dir", &path(dir)]);
    };
    let down = |dir: &std::path::Path| {
        sandbox.succeed(&["cluster", "down", "--dir", &path(dir)]);
    };
    up(&first);
    assert_eq!(get(), json!(1));
    down(&first);
    std::fs::rename(&first, &moved).unwrap();
    let copy = std::process::Command::new("cp")
        .arg("-a")
        .args([&moved, &copied])
        .status();
    assert!(copy.unwrap().success());
    up(&copied);
    set("2");
    // The copy does not need the original.
    std::fs::rename(&moved, &first).unwrap();
    assert_eq!(get(), json!(2));
    down(&copied);
    up(&first);
    assert_eq!(get(), json!(1));
    down(&first);
}
