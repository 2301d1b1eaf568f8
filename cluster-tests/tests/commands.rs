//! Commands in scripts: files, pipes, long lists, moved directories, and the recorded interface.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Stdio};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value as Json, json};
use snakepit_client::{Client, ClientOptions};
use snakepit_cluster_tests::command::{printed, run, snakepit, succeed};
use snakepit_cluster_tests::{Cluster, Sandbox, Spec, interface, programs};

/// Time limit for a command that ends by itself.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster of one node.
fn cluster(options: &[&str]) -> Sandbox {
    let sandbox = Sandbox::for_nodes(1);
    let port = sandbox.base_port.to_string();
    let up = ["cluster", "up", "--detach", "--nodes", "1", "--base-port"];
    sandbox.succeed(&[&up[..], &[&port], options].concat());
    sandbox
}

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
    let sandbox = cluster(&["--workers", "0"]);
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
    assert!(message.contains("there are more"), "{message}");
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
    assert!(error.contains("the lock ends at 2"), "{error}");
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
    let sandbox = cluster(&["--workers", "0"]);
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

/// Fields whose keys are chosen by users, or depend on the value, the event or the tool.
const FREE: [&str; 16] = [
    "arguments",
    "metadata",
    "definition",
    "change",
    "value",
    "constraints",
    "access",
    "config",
    "recorded",
    "replayed",
    "from",
    "to",
    "default",
    "labels",
    "result",
    "error",
];

/// Add the paths of all fields, such as `nodes[].role`.
fn add_fields(command: &str, path: &str, json: &Json, lines: &mut BTreeSet<String>) {
    match json {
        Json::Object(fields) => {
            for (name, value) in fields {
                let path = match path {
                    "" => name.clone(),
                    path => format!("{path}.{name}"),
                };
                lines.insert(format!("{command} prints {path}"));
                if !FREE.contains(&name.as_str()) {
                    add_fields(command, &path, value, lines);
                }
            }
        }
        Json::Array(items) => {
            let path = format!("{path}[]");
            let items = items.iter();
            items.for_each(|item| add_fields(command, &path, item, lines));
        }
        _ => {}
    }
}

#[test]
fn no_part_of_the_interface_disappears() {
    let python = programs::python();
    let python = python.to_str().unwrap();
    let sandbox = cluster(&["--workers", "1", "--python", python]);
    let commands = sandbox.command(&["gen", "commands"]).output().unwrap();
    let commands = String::from_utf8(commands.stdout).unwrap();
    let mut lines: BTreeSet<String> = commands.lines().map(str::to_owned).collect();
    let file = |name: &str| sandbox.dir.path().join(name).to_str().unwrap().to_owned();
    let (session, events, head) = (file("session.json"), file("events.jsonl"), file("head"));
    let key = file("cluster.pub");
    let (backup, node) = (file("backup"), file("node-1/node.toml"));
    let (restored, data) = (file("restored.toml"), file("node-1/data"));
    let settings = format!(
        "[node]\nid = 1\ncluster_id = \"copy\"\ndata_dir = {:?}\n",
        file("restored")
    );
    std::fs::write(&restored, settings).unwrap();
    // The name of a command is its words before the first `|`.
    let script = format!(
        "session create|s --ttl 1h --meta a=b
         session create|sealed:s --subject ada
         session ls|
         session show|s
         var register|x 1 -s s --constraints {{\"min\":0}} --access {{\"watch\":{{\"principals\":[\"a\"]}}}}
         var set|y 2 -s s --meta unit=m
         var set|y 3 -s s
         var rollback|y 1 -s s
         var depend|x y -s s
         var lock|x --optimizer o --config a=b --lease 1h -s s
         var add|n 1 -s s
         var append|items 1 -s s
         session rollback|s --at 9 --dry-run
         var get|x -s s
         var show|x -s s
         var show|y -s s
         var ls|-s s
         var history|y -s s
         var blame|y -s s
         var unlock|x --force -s s
         var undepend|x y -s s
         var access|x --clear -s s
         var rm|x -s s
         program put|p {{\"a\":1}} -s s
         program get|p -s s
         program ls|-s s
         program rm|p -s s
         pool add|full --adapter snakepit.demo.showcase --size 1 --set journal=full --python {python} --wait 60s
         pool set|full queue_max=7
         pool resize|full 1
         pool ls|
         pool show|full
         pool stats|full
         worker ls|--wide
         tool ls|
         tool show|add
         call|increment name=y -s s --pool full --idempotency-key k
         log replay|
         log state|--at 2 -s s
         log diff|1 9 -s s
         log checkpoint|--out {head}
         log prove|1
         log prove|--old 1
         log verify|--checkpoint {head} --key {key}
         log export|--out {events}
         log archive|--through 2
         log segments|
         log keygen|{session}.key
         backup|{backup} --keys {backup}.keys --config {node}
         cluster keygen|{session}.node
         cluster certificate|--node-key {session}.node
         log blame|s
         subject ls|
         subject erase|ada
         session export|s --out {session}
         session import|{session} --as copy
         session fork|s --at 9 --as fork
         session rm|copy fork
         worker restart|--pool full
         pool rm|full
         cluster status|
         cluster transfer|1
         doctor|
         cluster kill|1
         cluster start|1
         cluster down|
         restore|{data} --config {restored}
         cluster up|--detach"
    );
    for line in script.lines() {
        let (command, rest) = line.trim().split_once('|').unwrap();
        let words: Vec<_> = command.split(' ').chain(rest.split_whitespace()).collect();
        let output = sandbox.run(&words);
        // `doctor` fails if something is missing on this machine.
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() || command == "doctor",
            "{line}: {error}"
        );
        let command = format!("snakepit {command}");
        let values = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Json>();
        for value in values {
            add_fields(&command, "", &value.unwrap(), &mut lines);
        }
    }
    sandbox.succeed(&["cluster", "down"]);
    interface::check("commands", &lines);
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

/// A leader without a majority cannot serve, whatever its role says.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_majority_is_reported_and_the_rest_can_be_saved() {
    let mut cluster = Cluster::start(Spec::nodes(3)).await;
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
    assert!(text.contains("do not serve reads and writes"), "{text}");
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
