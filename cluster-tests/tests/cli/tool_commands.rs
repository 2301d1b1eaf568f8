//! Commands for tools and pools: calls do what was meant, tables are readable, and warnings name the remedy.

use std::path::Path;
use std::process::Command;

use serde_json::{Value as Json, json};
use snakepit_cluster_tests::command::printed;
use snakepit_cluster_tests::{Sandbox, programs};

const TOOLS: &str = "\
import os
from collections.abc import Iterator
from snakepit import Session, tool

@tool
def show(text: str, flag: bool = False, other=None) -> list:
    return [text, flag, other]

@tool
def count(to: int = 2) -> Iterator[int]:
    yield from range(to)

@tool
def keep(session: Session, rate: float) -> float:
    session['rate'] = rate
    return rate

@tool
def variable(name: str) -> str | None:
    return os.environ.get(name)
";

/// Run a command for people, and return its whole output.
fn say(sandbox: &Sandbox, line: &[&str]) -> String {
    printed(&sandbox.command(line).output().unwrap())
}

fn write(sandbox: &Sandbox, name: &str, source: &str) {
    std::fs::write(sandbox.dir.path().join(name), source).unwrap();
}

#[test]
fn the_first_tools_of_a_newcomer_work() {
    let sandbox = Sandbox::for_nodes(1);
    write(&sandbox, "mine.py", TOOLS);
    let (port, python) = (sandbox.base_port.to_string(), programs::python());
    let mut up = sandbox.command(&[
        "cluster",
        "up",
        "--detach",
        "--nodes",
        "1",
        "--base-port",
        &port,
        "--workers",
        "2",
        "--adapter",
        "mine",
        "--python",
        python.to_str().unwrap(),
    ]);
    let up = up.env("OMP_NUM_THREADS", "4").output().unwrap();
    assert!(up.status.success(), "{}", printed(&up));

    // Arguments have the types of the tool's parameters.
    let call = |line: &[&str]| sandbox.succeed(&[&["call"], line].concat());
    let line = ["show", "text=1.10", "flag=False", "other=1.10"];
    assert_eq!(call(&line), json!(["1.10", false, 1.1]));
    // Commands find out whether a tool returns a stream.
    assert_eq!(say(&sandbox, &["call", "count"]), "0\n1\n");
    let single = say(&sandbox, &["call", "show", "text=a", "--stream"]);
    assert_eq!(single, "[\"a\",false,null]\n");

    let thread = |name: &str| call(&["variable", &format!("name={name}")]);
    assert_eq!(thread("OMP_NUM_THREADS"), json!("4"));
    assert_eq!(thread("OPENBLAS_NUM_THREADS"), json!(null));
    let place = thread("SNAKEPIT_WORKER_PLACE");
    assert!(place == json!("0") || place == json!("1"), "{place}");

    // The example works as it is printed.
    let tool = sandbox.succeed(&["tool", "show", "keep"]);
    let example = tool["example"].as_str().unwrap();
    assert!(example.contains("--session"), "{example}");
    let mut shell = Command::new("sh");
    let command = sandbox.command(&[]);
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    let folder = programs::snakepit().parent().unwrap().to_owned();
    let path = format!("{}:/usr/bin:/bin", folder.display());
    let output = shell
        .args(["-c", example])
        .env("PATH", path)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", printed(&output));

    let peers = format!("127.0.0.1:{}", sandbox.base_port + 100);
    let wrong_port = say(&sandbox, &["session", "ls", "--endpoints", &peers]);
    assert!(wrong_port.contains("this is the peer port"), "{wrong_port}");
    assert!(
        wrong_port.contains(&format!("clients use 127.0.0.1:{port}")),
        "{wrong_port}"
    );
    let typo = say(&sandbox, &["log", "replay", "--session", "typo"]);
    assert!(typo.contains("session typo never existed"), "{typo}");

    long_values_show_their_changes(&sandbox);
    other_pools_with_the_same_tools_are_reported(&sandbox, &python);
    secrets_are_refused(&sandbox);
    restarts_report_whether_the_new_code_works(&sandbox);
    sandbox.succeed(&["cluster", "down"]);
}

fn long_values_show_their_changes(sandbox: &Sandbox) {
    sandbox.succeed(&["session", "create", "chat"]);
    let mut chat = Vec::new();
    for number in 0..30 {
        chat.push(json!({"role": "user", "text": format!("message {number}")}));
        if number >= 28 {
            let value = Json::from(chat.clone()).to_string();
            sandbox.succeed(&["var", "set", "chat", &value, "-s", "chat"]);
        }
    }
    for line in [
        &["var", "history", "chat", "-s", "chat"][..],
        &["log", "replay", "-s", "chat"],
        &["log", "diff", "1", "1ms", "-s", "chat"],
        &["session", "ls"],
        &["cluster", "status"],
        &["pool", "stats"],
        &["pool", "ls"],
        &["worker", "ls"],
        &["var", "blame", "chat", "-s", "chat"],
    ] {
        let table = say(sandbox, line);
        assert!(
            line[0] != "var" && line[1] != "replay" || table.contains("29\""),
            "{table}"
        );
        // A value gets its 60 characters, however wide the other columns are.
        let width_max = if line.contains(&"chat") { 180 } else { 100 };
        let widest = table.lines().map(|line| line.chars().count()).max();
        assert!(
            widest.is_some_and(|widest| widest <= width_max),
            "{line:?}:\n{table}"
        );
    }
    let wide = say(sandbox, &["pool", "stats", "--wide"]);
    assert!(wide.contains("QUEUE TIMEOUTS"), "{wide}");
}

fn other_pools_with_the_same_tools_are_reported(sandbox: &Sandbox, python: &Path) {
    write(sandbox, "other.py", TOOLS);
    let add = [
        "pool",
        "add",
        "second",
        "--adapter",
        "other",
        "--size",
        "1",
        "--wait",
        "60s",
        "--python",
    ];
    let python = python.to_str().unwrap();
    let warning = say(sandbox, &[&add[..], &[python, "--force"]].concat());
    let expected = "the pools default and second have different adapters";
    assert!(warning.contains(expected), "{warning}");
    assert!(say(sandbox, &["doctor"]).contains(expected));
    sandbox.succeed(&["pool", "rm", "second"]);
}

fn secrets_are_refused(sandbox: &Sandbox) {
    let add = "pool add secret --adapter other --size 0 --env API_KEY=1";
    // A script that runs in a terminal cannot answer a question.
    let (code, output) = sandbox.in_terminal(add);
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("API_KEY looks like a secret"), "{output}");
    let words: Vec<_> = add.split(' ').chain(["--yes"]).collect();
    sandbox.succeed(&words);
    sandbox.succeed(&["pool", "set", "secret", "env.A=1"]);
    let (code, _) = sandbox.fail(&["pool", "set", "secret", "env.API_KEY=2"]);
    assert_eq!(code, Some(1));
    sandbox.succeed(&["pool", "rm", "secret"]);
}

fn restarts_report_whether_the_new_code_works(sandbox: &Sandbox) {
    let restart = ["worker", "restart", "--pool", "default"];
    write(sandbox, "mine.py", "def broken(:\n");
    let (code, error) = sandbox.fail(&restart);
    assert!(
        error.contains("a new worker failed to start: SyntaxError"),
        "{error}"
    );
    assert_eq!(code, Some(1));
    let call = ["call", "show", "text=a"];
    assert_eq!(
        sandbox.succeed(&call),
        json!(["a", false, null]),
        "the old workers continue"
    );
    write(sandbox, "mine.py", &TOOLS.replace("[text,", "['new',"));
    sandbox.succeed(&[&restart[..], &["--wait", "60s"]].concat());
    assert_eq!(sandbox.succeed(&call), json!(["new", false, null]));
}
