//! What operators do about running and failing work: read the output of workers, change many jobs, and stop nodes.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value as Json, json};
use snakepit_cluster_tests::command::{fail, output_of, snakepit, succeed, text};
use snakepit_cluster_tests::tools::{WORKERS, call, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, eventually, processes, within};
use tempfile::TempDir;

/// A cluster with the session `s`, and a folder for the files of its tools.
struct Operated {
    cluster: Cluster,
    files: TempDir,
}

impl Operated {
    async fn start(spec: Spec) -> Self {
        let cluster = Cluster::start(spec.adapter("operated")).await;
        cluster.session("s").await;
        for id in cluster.ids() {
            let say = call("say", json!({"text": ""}));
            cluster.wait_for_tool(id, &say).await;
        }
        let files = tempfile::tempdir().unwrap();
        Self { cluster, files }
    }

    /// `@/` in the line stands for the folder.
    fn command(&self, line: &str) -> Command {
        let line = line.replace("@/", &format!("{}/", text(self.files.path())));
        self.cluster.command(&Vec::from_iter(line.split(' ')))
    }

    #[track_caller]
    fn json(&self, line: &str) -> Json {
        succeed(self.command(line)).0
    }

    #[track_caller]
    fn names(&self, line: &str) -> Json {
        let jobs = self.json(line);
        let jobs = jobs.as_array().unwrap().iter();
        jobs.map(|job| job["name"].clone()).collect()
    }

    fn create(&self, file: &str) {
        std::fs::write(self.files.path().join(file), "").unwrap();
    }

    async fn until_begun(&self, gate: &str) {
        let file = self.files.path().join(format!("{gate}.begun"));
        within(WORKERS, gate, || async { file.metadata() }).await;
    }

    /// Start a job that runs until the file with its name exists.
    async fn hold(&self, name: &str) {
        self.json(&format!("job submit hold gate=@/{name} -s s --name {name}"));
        self.until_begun(name).await;
    }

    /// The node and the text of each line of worker output, and the warnings.
    fn logs(&self, node: u64) -> (Vec<(u64, String)>, String) {
        let (out, warnings) = output_of(self.cluster.command_on(&[node], &["worker", "logs"]));
        let lines = out.lines().map(|line| {
            let line: Json = serde_json::from_str(line).unwrap();
            assert!(line["worker"].as_str().unwrap().starts_with("default-"));
            let text = line["text"].as_str().unwrap().to_owned();
            (line["node"].as_u64().unwrap(), text)
        });
        (lines.collect(), warnings)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_logs_come_from_all_nodes_without_sealed_sessions() {
    let mut it = Operated::start(Spec::nodes(3).workers_on(2, 1)).await;
    it.json("session create sealed:a --subject ada");
    it.json("call say text=lovelace -s sealed:a");
    it.json("call say text=\x1b[31mred -s s");
    fail(it.command("call crash text=farewell"), 1);
    let lines = eventually("the last output of the worker", || async {
        let (lines, _) = it.logs(1);
        let is_last = |(node, text): &(u64, String)| *node == 2 && text.ends_with("]: farewell");
        match lines.iter().any(is_last) {
            true => Ok(lines),
            false => Err(lines),
        }
    })
    .await;
    assert!(lines.iter().all(|(_, text)| !text.contains("lovelace")));

    let endpoint = it.cluster.endpoints(&[1]);
    let mut follow = snakepit(&["worker", "logs", "-f", "--endpoints", &endpoint]);
    let mut follow = follow.stdout(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(follow.stdout.take().unwrap()).lines();
    let mut until = |end: &str| {
        let mut lines = out.by_ref().map(Result::unwrap);
        lines.find(|line| line.ends_with(end)).expect(end)
    };
    assert!(until("\\u001b[31mred").contains(" node 2 default-"));
    until("farewell");
    it.json("call say text=later");
    until("later");
    // The command ends when nobody reads its output.
    drop(out);
    assert!(follow.wait().unwrap().success());

    it.cluster.kill(&[3]);
    let (lines, warnings) = it.logs(1);
    assert!(!lines.is_empty());
    assert!(warnings.contains("node 3: it is unreachable"), "{warnings}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_jobs_are_reported_and_changed_in_bulk() {
    let it = Operated::start(Spec::nodes(1).workers(1).encrypted()).await;
    let ann = it.json("user add ann")["connection_string"].clone();
    let as_ann = |line: &str| {
        let line = line.replace("@/", &format!("{}/", text(it.files.path())));
        let mut command = snakepit(&Vec::from_iter(line.split(' ')));
        command.env("SNAKEPIT_ENDPOINTS", ann.as_str().unwrap());
        command.args(["-o", "json"]);
        command
    };
    assert!(fail(as_ann("worker logs"), 1).contains("admin"));
    for name in ["z", "y", "x"] {
        let submit = format!("job submit needs path=@/data -s s --name {name} --wait");
        fail(it.command(&submit), 1);
    }
    for options in ["--name sum --when-ended z", "--name own"] {
        let submit = format!("job submit needs path=@/data -s s {options} --wait");
        fail(as_ann(&submit), 1);
    }

    // The command fails if something is missing on this machine.
    let checks: Vec<Json> = serde_json::from_slice(&it.cluster.run(&["doctor"]).0.stdout).unwrap();
    for (name, found) in [
        (
            "failing tools",
            "tool needs failed in 5 of its last 5 calls",
        ),
        ("failed jobs", "5 jobs of tool needs failed"),
    ] {
        let check = checks.iter().find(|check| check["name"] == name).unwrap();
        assert_eq!(check["verdict"], "warn", "{check}");
        assert!(check["found"].as_str().unwrap().contains(found), "{check}");
    }

    // After this, `z` is younger than the job that waits for it.
    it.json("job retry z@s --force");
    fail(it.command("job wait z@s"), 1);
    let order = it.names("job retry --all --force --dry-run");
    assert_eq!(order, json!(["y", "x", "z", "sum", "own"]));
    assert_eq!(it.names("job retry --all --tool say --dry-run"), json!([]));
    fail(it.command("job retry --all --state running"), 2);
    fail(it.command("job cancel --all --session="), 2);
    it.create("data");
    // Ann may retry only her own jobs, and one of them depends on another user's.
    let partial = as_ann("job retry --all --force").output().unwrap();
    let report: Json = serde_json::from_slice(&partial.stdout).unwrap();
    assert_eq!(partial.status.code(), Some(1), "{report}");
    assert_eq!(report["changed"], json!(["own@s"]));
    assert_eq!(report["failed"][3]["id"], "sum@s");
    let rest = it.json("job retry --all --force -s s --tool needs");
    assert_eq!(rest["changed"], json!(["y@s", "x@s", "z@s", "sum@s"]));
    it.json("job wait sum@s");

    succeed(as_ann("job submit hold gate=@/head -s s --name head"));
    it.until_begun("head").await;
    it.json("job submit say text=a -s s --name ready");
    it.json("job submit say text=a -s s --name second --when-ended head");
    it.json("job submit say text=a -s s --name third --when-ended second");
    assert_eq!(it.json("user rm ann")["running_jobs"], json!(["head@s"]));
    let cancelled = it.json("job cancel --all");
    let order = json!(["third@s", "second@s", "ready@s", "head@s"]);
    assert_eq!(cancelled["changed"], order);

    it.json("job submit say text=a -s s --name later --delay 1h");
    assert_eq!(
        it.json("session rm s")["cancelled_jobs"],
        json!(["later@s"])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_nodes_give_calls_and_jobs_their_drain_timeout() {
    let spec = Spec::nodes(3).workers(1).workers_on(1, 2);
    let mut it = Operated::start(spec.pool("drain_timeout_ms", 240_000)).await;
    for id in [2, 3] {
        it.json(&format!("job pause --node {id}"));
    }
    it.hold("job").await;
    it.json("job resume");
    let (client, gate) = (it.cluster.client_of(1), it.files.path().join("call"));
    let held = in_session(call("hold", json!({"gate": gate})), "s");
    let held = tokio::spawn(async move { run_tool(&client, held).await });
    it.until_begun("call").await;

    let terminate = |id| processes::signal(it.cluster.node_ref(id).pid(), Signal::TERM);
    terminate(1);
    eventually("node 1 has closed its pool", || async {
        let ready = it.cluster.status(1).await.workers_ready;
        (ready == 0).then_some(()).ok_or(ready)
    })
    .await;
    // It still serves clients, and other nodes do the work.
    run_tool(&it.cluster.client_of(1), call("say", json!({"text": ""}))).await;
    it.json("job submit say text=a -s s --name new --wait");
    assert_ne!(it.json("job show new@s")["node"], 1);

    // The idle nodes stay for the quorum.
    terminate(2);
    terminate(3);
    // Longer than the default grace period.
    tokio::time::sleep(Duration::from_secs(6)).await;
    it.create("call");
    held.await.unwrap();
    it.create("job");
    for id in 1..=3 {
        assert!(it.cluster.node(id).join().success());
    }
    it.cluster.restart(&[1, 2, 3]).await;
    let job = it.json("job show job@s");
    assert_eq!(
        (&job["state"], &job["node"]),
        (&json!("succeeded"), &json!(1))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_waits_for_jobs_and_names_those_that_it_interrupts() {
    let spec = Spec::nodes(3).workers_on(3, 3);
    let it = Operated::start(spec.pool("drain_timeout_ms", 8_000)).await;
    it.hold("quick").await;
    it.hold("endless").await;
    let remove = it.cluster.command_on(&[1], &["cluster", "remove", "3"]);
    let remove = tokio::task::spawn_blocking(|| succeed(remove));
    eventually("node 3 is paused", || async {
        let paused = it.cluster.status(1).await.jobs_paused_nodes;
        (paused == [3]).then_some(()).ok_or(paused)
    })
    .await;
    it.create("quick");
    let (removed, warnings) = remove.await.unwrap();
    assert_eq!(removed["interrupted_jobs"], json!(["endless@s"]));
    assert!(warnings.contains("up to 8"), "{warnings}");
    assert!(warnings.contains("interrupted job endless@s"), "{warnings}");
    succeed(it.cluster.command_on(&[1], &["job", "wait", "quick@s"]));
    assert!(it.cluster.status(1).await.jobs_paused_nodes.is_empty());
}
