//! Commands for jobs and for the list of calls, and what other commands say about jobs.

use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use snakepit_cluster_tests::command::{fail, output_of, text};
use snakepit_cluster_tests::deadline::TIMEOUT;
use snakepit_cluster_tests::{Sandbox, programs};

const TOOLS: &str = "\
import os, time
from collections.abc import Iterator
from snakepit import Session, Transaction, durable, tool

def wait_for(name):
    while not os.path.exists(os.path.join(os.path.dirname(__file__), name)):
        time.sleep(0.02)

@tool
def train(session: Transaction, rate: float, label: str = '') -> list:
    session['rate'] = rate
    return [rate, label]

@tool
def needs(name: str) -> str:
    print('looking for', name)
    if not os.path.exists(os.path.join(os.path.dirname(__file__), name)):
        raise ValueError('no \\x1b[31m' + name)
    return name

@tool
def steps(gate: str) -> Iterator[str]:
    yield 'half'
    wait_for(gate)
    yield 'whole'

@tool
def hold(gate: str) -> None:
    wait_for(gate)

@durable
def linger(gate: str) -> str:
    wait_for(gate)
    return gate

@tool
def die() -> None:
    os._exit(1)

@tool
def place(session: Transaction) -> str:
    session.submit('count', job_name='next')
    return 'placed'

@tool
def place_plainly(session: Session) -> list:
    session['runs'] = session.get('runs', 0) + 1
    return [session['runs'], session.submit('count').cancel()]

@tool
def count(session: Transaction) -> int:
    session['count'] = session.get('count', 0) + 1
    return session['count']
";

/// One node with the tools above, and the session `demo`.
struct Node(Sandbox);

impl Node {
    fn start() -> Self {
        let node = Self(Sandbox::for_nodes(1));
        std::fs::write(node.0.dir.path().join("mine.py"), TOOLS).unwrap();
        let (port, python) = (node.0.base_port, programs::python());
        let up =
            format!("cluster up --detach --nodes 1 --base-port {port} --workers 2 --adapter mine");
        node.0
            .succeed(&[words(&up), vec!["--python", text(&python)]].concat());
        node.json("session create demo");
        node
    }

    #[track_caller]
    fn json(&self, line: &str) -> Json {
        self.0.succeed(&words(line))
    }

    /// The output for people, and the messages.
    #[track_caller]
    fn say(&self, line: &str) -> (String, String) {
        output_of(self.0.command(&words(line)))
    }

    #[track_caller]
    fn fail(&self, line: &str) -> String {
        fail(self.0.command(&words(line)), 1)
    }

    /// One field of all objects that a command lists.
    #[track_caller]
    fn column(&self, line: &str, field: &str) -> Json {
        let list = self.json(line);
        let items = list.as_array().unwrap().iter();
        items.map(|item| item[field].clone()).collect()
    }

    /// Repeat a command until its output has a value at a JSON pointer.
    #[track_caller]
    fn until(&self, line: &str, pointer: &str, expected: impl Into<Json>) -> Json {
        let (started, expected) = (Instant::now(), expected.into());
        loop {
            let json = self.json(line);
            if json.pointer(pointer) == Some(&expected) {
                return json;
            }
            assert!(
                started.elapsed() < TIMEOUT,
                "{line}: no {expected} in {json}"
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn open(&self, gate: &str) {
        std::fs::write(self.0.dir.path().join(gate), "").unwrap();
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

#[test]
fn jobs_are_submitted_watched_and_controlled() {
    let node = Node::start();
    a_value_leads_to_its_job(&node);
    waiting_jobs_are_replaced_and_cancelled(&node);
    a_failed_job_is_retried(&node);
    a_pause_waits_for_running_jobs(&node);
    the_job_of_a_call_outlives_it(&node);
    the_doctor_names_jobs_that_do_not_start(&node);
    calls_are_listed(&node);
    a_restore_says_that_it_pauses_jobs(&node);
}

fn a_value_leads_to_its_job(node: &Node) {
    let submit = "job submit train rate=0.1 label=1.10 -s demo --name first";
    assert_eq!(node.say(submit).0, "first@demo\n");
    assert_eq!(node.json("job wait first@demo"), json!([0.1, "1.10"]));
    assert_eq!(node.json(&format!("{submit} --wait")), json!([0.1, "1.10"]));
    assert_has(&node.fail(&format!("{submit} rate=2")), &["first", "hint:"]);

    let job = node.json("job show first@demo");
    assert_eq!(job["arguments"], json!({"rate": 0.1, "label": "1.10"}));
    assert_eq!(
        (&job["state"], &job["attempt"]),
        (&json!("succeeded"), &json!(1))
    );
    assert_eq!(job["attempts"][0]["outcome"], "ok");
    let write = &node.json("var blame rate -s demo")[0];
    assert_eq!(
        (&write["job"], &write["job_attempt"]),
        (&job["id"], &json!(1))
    );
    assert_eq!(write["call"], job["attempts"][0]["call"]);
    assert_eq!(write["job_submit_position"], job["position"]);
    assert_eq!(write["arguments"], job["arguments"]);
    let (log, _) = node.say("log replay -s demo");
    assert_has(&log, &["JobSubmitted", "JobStarted", "JobEnded"]);

    assert_has(&node.fail("job show typo@demo"), &["typo"]);
    assert_has(&node.fail("job submit typo"), &["typo"]);
    assert_has(&node.fail("job submit train rate=1 -s typo"), &["typo"]);
}

fn waiting_jobs_are_replaced_and_cancelled(node: &Node) {
    node.json("job submit count -s demo --name later --delay 1h");
    node.json("job submit count -s demo --name then --when-ended later");
    node.json("job submit count -s demo --name timed --at 2000-01-01 --wait");
    node.json("job submit count -s demo --name timed --replace --delay 2h");
    let nightly = words("job submit count -s demo --name nightly --cron");
    node.0
        .succeed(&[&nightly[..], &["30 2 * * * Europe/Berlin"]].concat());
    let waiting = node.column("job ls --state waiting,ready", "name");
    assert_eq!(waiting, json!(["nightly", "timed", "then", "later"]));
    assert_eq!(node.column("job ls --state open", "name"), waiting);
    let (table, note) = node.say("job ls --state waiting --limit 3");
    assert_eq!(table.lines().count(), 4, "{table}");
    assert_has(&note, &["showing "]);
    assert_has(&table, &[":00Z"]);

    assert_has(
        &fail(
            node.0.command(&words("job wait later -s demo --for 1ms")),
            3,
        ),
        &["is still waiting"],
    );
    assert_has(&node.fail("job show later"), &["NAME@SESSION"]);
    for line in ["job wait nightly@demo", "job retry nightly@demo"] {
        assert_has(&node.fail(line), &["is a cron job", "job show"]);
    }
    assert_eq!(node.json("job cancel later@demo")["cancelled"], true);
    assert_eq!(node.json("job cancel later@demo")["cancelled"], false);
    assert_has(
        &node.fail("job wait later@demo"),
        &["was cancelled", "job retry"],
    );
    assert_eq!(node.json("job wait then@demo"), 2);
    assert_has(&node.fail("job retry then@demo"), &["succeeded"]);
}

fn a_failed_job_is_retried(node: &Node) {
    let submit = "job submit needs name=data --name load --retries 1 --retry-delay 1ms --wait";
    assert_has(&node.fail(submit), &["load@jobs:local", "ValueError: no "]);
    assert_has(
        &node.fail(submit),
        &["already exists in the state failed", "--replace"],
    );
    assert_has(
        &node.fail("job submit needs name=a max_retries=1"),
        &["--retries"],
    );
    assert_has(
        &node.fail("job submit count"),
        &["needs a session", "--session"],
    );
    let job = node.json("job show load");
    assert_eq!(job["error"]["type"], "ValueError");
    assert_eq!(job["attempts"][1]["outcome"], "raised");
    let (shown, _) = node.say("job show load");
    assert_has(&shown, &["failed", "somebody", "ATTEMPT", "[31mdata"]);
    assert!(!shown.contains('\x1b'), "{shown}");
    assert_eq!(
        node.column("job ls --state failed --tool needs", "id"),
        json!(["load@jobs:local"])
    );
    node.open("data");
    node.json("job retry load --force");
    assert_eq!(node.json("job wait load"), "data");
    let (shown, _) = node.say("job show load");
    assert_has(&shown, &["looking for data"]);
    let (_, command) = shown.split_once("earlier attempts: snakepit ").unwrap();
    let (log, _) = node.say(command.lines().next().unwrap().trim_end());
    assert_eq!(log.matches("JobStarted").count(), 2, "{log}");
}

fn a_pause_waits_for_running_jobs(node: &Node) {
    node.json("job submit steps gate=go --name slow");
    node.until("job show slow", "/progress", "half");
    assert_eq!(node.column("job ls --node 1", "name"), json!(["slow"]));
    let error = node.fail("job pause --node 1 --wait 1ms");
    assert_has(&error, &["job slow@jobs:local is still running on node 1"]);
    node.json("job submit count -s demo --name held");
    node.open("go");
    let pauses = node.json("job pause --node 1 --wait");
    assert_eq!(pauses, json!({"all_paused": false, "paused_nodes": [1]}));
    assert_eq!(node.json("job show slow")["result"], "whole");
    let held = node.json("job show held@demo");
    assert_eq!(held["state"], "ready");
    assert_has(held["reason"].as_str().unwrap(), &["paused"]);
    for line in ["cluster status", "job ls"] {
        assert_has(
            &node.say(line).1,
            &["jobs are paused on node 1", "job resume"],
        );
    }
    assert_eq!(node.column("cluster status", "jobs_paused"), json!([true]));
    assert_has(&node.fail("job pause --node 9"), &["node 9"]);
    assert_has(&node.fail("job resume --node 9"), &["node 9"]);

    node.json("job pause");
    assert_has(&node.fail("job resume --node 1"), &["paused on all nodes"]);
    assert_eq!(node.say("job resume").0, "no nodes are paused\n");
    assert_eq!(node.json("job wait held@demo"), 3);
    assert_eq!(node.column("cluster status", "jobs_paused"), json!([false]));
}

fn the_job_of_a_call_outlives_it(node: &Node) {
    // On a busy machine, a short deadline can pass before the submit.
    let id = ["500ms", "5s", "25s"].into_iter().find_map(|deadline| {
        let call = ["call", "linger", "gate=late", "--deadline", deadline];
        let (_, error) = node.0.fail(&call);
        let ids: Vec<String> =
            serde_json::from_value(node.column("job ls --tool linger", "id")).unwrap();
        ids.into_iter().find(|id| error.contains(id))
    });
    let id = id.expect("the error names the job");
    node.open("late");
    assert_eq!(node.json(&format!("job wait {id}")), "late");
}

fn the_doctor_names_jobs_that_do_not_start(node: &Node) {
    node.json("job submit missing --pool later --name stuck");
    node.json("job pause --node 1");
    // It fails if something is missing on this machine.
    let checks: Vec<Json> = serde_json::from_slice(&node.0.run(&["doctor"]).stdout).unwrap();
    let checks = checks.iter().filter(|check| check["name"] == "jobs");
    let [paused, stuck] = checks.collect::<Vec<_>>()[..] else {
        panic!("there are not two checks of jobs");
    };
    assert_eq!(paused["found"], "jobs are paused on node 1");
    assert_eq!(stuck["verdict"], "warn");
    let found = stuck["found"].as_str().unwrap();
    assert_has(found, &["tool missing has 1 ready job", "stuck@jobs:local"]);
    node.json("job resume");
    node.json("job cancel stuck");
}

fn calls_are_listed(node: &Node) {
    std::thread::scope(|threads| {
        threads.spawn(|| node.json("call hold gate=end -s demo"));
        let running = node.until("calls --outcome running", "/0/tool", "hold");
        assert_eq!(running[0]["principal"], "somebody");
        assert_eq!(node.json("calls --limit 1")[0]["call"], running[0]["call"]);
        assert_eq!(node.json("calls --outcome running --tool needs"), json!([]));
        node.open("end");
        let ended = node.until("calls --tool hold", "/0/outcome", "ok");
        assert_eq!(ended[0]["call"], running[0]["call"]);
    });
    // A call that has failed follows the three attempts of a job.
    node.fail("call needs name=nothing");
    node.until("calls --tool needs", "/3/outcome", "raised");
    let outcomes = node.column("calls --tool needs", "outcome");
    assert_eq!(outcomes, json!(["raised", "ok", "raised", "raised"]));
    let (table, note) = node.say("calls --outcome raised --limit 2");
    assert_eq!(table.matches("ValueError").count(), 2, "{table}");
    assert_has(&note, &["showing "]);
    let (_, note) = node.say("calls --outcome raised --limit 3 --since 1d");
    assert_eq!(note, "");
    assert_eq!(node.json("calls --tool needs -s demo"), json!([]));
    assert_eq!(node.json("calls --since 2999-01-01"), json!([]));

    assert_has(
        &node.fail("job submit die --wait"),
        &["has failed", "job retry"],
    );
    assert_eq!(node.column("calls --outcome lost", "tool"), json!(["die"]));
}

fn a_restore_says_that_it_pauses_jobs(node: &Node) {
    node.json("cluster down");
    let path = |name: &str| text(&node.0.dir.path().join(name)).to_owned();
    let settings = format!(
        "[node]\nid = 1\ncluster_id = \"copy\"\ndata_dir = {:?}\n",
        path("copy")
    );
    std::fs::write(path("copy.toml"), settings).unwrap();
    let (data, config) = (path("node-1/data"), path("copy.toml"));
    let (out, warnings) = node.say(&format!("restore {data} --config {config} --copy -o json"));
    let restored: Json = serde_json::from_str(&out).unwrap();
    assert_eq!(
        (&restored["open_jobs"], &restored["jobs_paused"]),
        (&json!(2), &json!(true))
    );
    assert_has(&warnings, &["jobs are paused", "job resume"]);
}

#[test]
fn replays_start_no_jobs() {
    let node = Node::start();
    node.json("job submit place -s demo --name first --wait");
    node.json("job wait next@demo");
    node.json("job submit place_plainly -s demo --name second --wait");
    let replay = |job: &str| {
        let call = node.json(&format!("job show {job}"))["call"].clone();
        let output = node.0.run(&["call", "replay", call.as_str().unwrap()]);
        serde_json::from_slice::<Json>(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    };
    assert_eq!(replay("first@demo")["equal"], true);
    // The fork lacks what the attempt has written, and the job that the tool submits there has ended at once.
    assert_eq!(
        replay("second@demo")["replayed"]["result"],
        json!([1, false])
    );

    node.open("go");
    node.json("job submit steps gate=go --name stream --wait");
    let stream = node.json("job show stream");
    let error = node.fail(&format!("call replay {}", stream["call"].as_str().unwrap()));
    assert_has(&error, &["cannot be replayed", "stream"]);

    let (log, _) = node.say("log replay --event JobEnded --event JobStarted -o json");
    let events = serde_json::Deserializer::from_str(&log).into_iter::<Json>();
    let in_fork = |event: &Json| event["session"].as_str().unwrap().starts_with("replay-");
    let events = events.map(Result::unwrap).filter(in_fork);
    let reasons: Vec<_> = events
        .map(|event| event["change"]["reason"].clone())
        .collect();
    assert_eq!(reasons, ["a replay of a call has submitted it"; 2]);
    node.json("cluster down");
}
