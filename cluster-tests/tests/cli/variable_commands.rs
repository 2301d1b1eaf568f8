//! Commands for values that several callers change, and for the rollback of a session.

use std::process::Command;

use serde_json::{Value as Json, json};
use snakepit_client::{ClientError, Commit, ListChange};
use snakepit_cluster_tests::command::{output_of, run, snakepit};
use snakepit_cluster_tests::{Cluster, Spec};

/// Runs commands on a node.
struct Shell {
    endpoint: String,
}

impl Shell {
    fn of(cluster: &Cluster) -> Self {
        Self {
            endpoint: cluster.endpoint(1).to_string(),
        }
    }

    fn command(&self, line: &[&str]) -> Command {
        let mut command = snakepit(line);
        command.args(["--endpoints", &self.endpoint, "--principal", "ann"]);
        command
    }

    /// The standard output of a command that must succeed.
    fn say(&self, line: &[&str]) -> String {
        output_of(self.command(line)).0
    }

    fn json(&self, line: &[&str]) -> Json {
        serde_json::from_str(&self.say(&[line, &["-o", "json"]].concat())).unwrap()
    }

    /// The exit code and the standard error of a command that must fail.
    fn fail(&self, line: &[&str]) -> (Option<i32>, String) {
        let (output, err) = run(self.command(line));
        let code = output.status.code();
        assert_ne!(code, Some(0), "{line:?}");
        (code, err)
    }

    fn value(&self, name: &str) -> Json {
        self.json(&["var", "get", name, "-s", "s"])["value"].clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn small_changes_need_no_read() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let shell = Shell::of(&cluster);
    let s = ["-s", "s"];
    let var = |line: &[&str]| shell.say(&[&["var"], line, &s].concat());
    shell.say(&["session", "create", "s"]);

    assert_eq!(
        var(&["add", "n", "2"]),
        "n is at version 1, with the value 2\n"
    );
    let added = shell.json(&["var", "add", "n", "-1.5", "-s", "s"]);
    assert_eq!(added, json!({"name": "n", "version": 2, "value": 0.5}));
    let (code, error) = shell.fail(&["var", "add", "n", "much", "-s", "s"]);
    assert_eq!(code, Some(1));
    assert!(error.contains("add a number"), "{error}");

    let bytes = r#"{"__snakepit_bytes__":"AAE="}"#;
    let appended = var(&["append", "chat", r#"{"role":"user"}"#, "text", "-1", bytes]);
    assert_eq!(appended, "chat is at version 1; number of items: 4\n");
    let appended = shell.json(&["var", "append", "chat", "[2]", "-s", "s"]);
    assert_eq!(appended, json!({"name": "chat", "version": 2, "length": 5}));
    let items = json!([{"role": "user"}, "text", -1, {"__snakepit_bytes__": "AAE="}, [2]]);
    assert_eq!(shell.value("chat"), items);
    let blame = shell.json(&["var", "blame", "chat", "-s", "s"]);
    assert_eq!(
        (&blame[0]["version"], &blame[0]["value"]),
        (&json!(2), &json!([[2]]))
    );
    assert_eq!(blame[1]["principal"]["name"], "ann");

    let set = ["set", "mode", "fast", "--new"];
    assert_eq!(var(&set), "mode is at version 1\n");
    let error = shell.fail(&["var", "set", "mode", "slow", "--new", "-s", "s"]);
    let expected = "error: variable mode already exists\nhint: omit --new to overwrite its value\n";
    assert_eq!(error, (Some(1), expected.to_owned()));
    assert_eq!(shell.value("mode"), json!("fast"));
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_rolled_back_in_one_step() {
    let spec = Spec::nodes(1).set("limits.batch_variables_max", 3);
    let cluster = Cluster::start(spec).await;
    let shell = Shell::of(&cluster);
    let var = |line: &[&str]| shell.say(&[&["var"], line, &["-s", "s"]].concat());
    shell.say(&["session", "create", "s"]);
    var(&["set", "n", "5"]);
    var(&["set", "mode", "fast"]);
    var(&["set", "same", "1"]);
    let roll_back = |at: &str| shell.json(&["session", "rollback", "s", "--at", at]);
    let unchanged = roll_back("1ms");
    assert_eq!(unchanged["changes"], json!([]));
    let position = unchanged["position"].to_string();

    var(&["set", "n", "7.5"]);
    var(&["rm", "mode"]);
    var(&["set", "extra", "1"]);
    let item = |kind: &str, value: Json, version: u64| json!({"type": kind, "value": value, "version": version});
    let change = |name: &str, change: &str, from: Json, to: Json| json!({"session": "s", "variable": name, "change": change, "from": from, "to": to});
    let changes = json!([
        change("extra", "removed", item("integer", json!(1), 1), Json::Null),
        change(
            "mode",
            "added",
            Json::Null,
            item("string", json!("fast"), 1)
        ),
        change(
            "n",
            "changed",
            item("float", json!(7.5), 2),
            item("integer", json!(5), 1)
        ),
    ]);
    let result = |dry_run: bool| json!({"id": "s", "position": unchanged["position"], "changes": changes, "dry_run": dry_run, "open_jobs": [], "has_more_open_jobs": false});
    let dry = shell.json(&["session", "rollback", "s", "--at", &position, "--dry-run"]);
    assert_eq!(dry, result(true));
    assert_eq!(shell.value("n"), json!(7.5));
    assert_eq!(roll_back(&position), result(false));
    assert_eq!(shell.value("n"), json!(5));
    assert_eq!(shell.value("mode"), json!("fast"));
    let (_, error) = shell.fail(&["var", "get", "extra", "-s", "s"]);
    assert!(error.contains("extra"), "{error}");
    assert_eq!(roll_back(&position)["changes"], json!([]));

    refusals_change_nothing(&cluster, &shell, &position).await;
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_with_a_long_list_and_open_jobs_is_rolled_back() {
    let spec = Spec::nodes(1).set("limits.value_bytes_max", 100_000);
    let cluster = Cluster::start(spec.set("limits.change_bytes_max", 1_500_000)).await;
    let (shell, client) = (Shell::of(&cluster), cluster.client());
    shell.say(&["session", "create", "s"]);
    let chat =
        Vec::from_iter((0..20).map(|number| json!({"n": number, "text": "x".repeat(80_000)})));
    for items in chat.chunks(5) {
        let append = ListChange {
            items: items.to_vec(),
            ..ListChange::default()
        };
        let commit = Commit::default().change_list("chat", append);
        client.commit("s", commit).await.unwrap();
    }
    let unchanged = shell.json(&["session", "rollback", "s", "--at", "1ms"]);
    let position = unchanged["position"].to_string();
    let real = ["session", "rollback", "s", "--at", &position];
    let dry = [&real[..], &["--dry-run"]].concat();
    shell.say(&["var", "append", "chat", "bad", "-s", "s"]);
    shell.say(&[
        "job", "submit", "pay", "-s", "s", "--name", "payment", "--cron", "@yearly", "--pool",
        "later",
    ]);

    let jobs = json!([{"id": "payment@s", "tool": "pay", "state": "waiting"}]);
    assert_eq!(shell.json(&dry)["open_jobs"], jobs);
    assert_eq!(shell.value("chat")[20], "bad");
    let (_, notes) = output_of(shell.command(&real));
    assert!(notes.contains("payment@s (pay, waiting)"), "{notes}");
    assert_eq!(shell.value("chat"), json!(chat));

    // Items cannot be put back at the start, so all would have to be written.
    shell.say(&["var", "append", "chat", "1", "--keep-last", "20", "-s", "s"]);
    let refusal = shell.fail(&dry);
    assert!(refusal.1.contains("change_bytes_max"), "{refusal:?}");
    assert_eq!(shell.fail(&real), refusal);
    cluster.verify().await;
}

async fn refusals_change_nothing(cluster: &Cluster, shell: &Shell, position: &str) {
    let roll_back = |at: &str| shell.fail(&["session", "rollback", "s", "--at", at]);
    for name in ["a", "b", "c", "d"] {
        shell.say(&["var", "set", name, "1", "-s", "s"]);
    }
    let expected = "error: the commit changes 4 variables, the limit batch_variables_max is 3\n\
        hint: raise the limit, or create a copy of the earlier state with `snakepit session fork`\n";
    assert_eq!(roll_back(position), (Some(1), expected.to_owned()));
    let dry = shell.fail(&["session", "rollback", "s", "--at", position, "--dry-run"]);
    assert_eq!(dry, (Some(1), expected.to_owned()));
    assert_eq!(shell.value("d"), json!(1));

    // Without its access rules, everybody could read the value.
    let rules = r#"{"read":{"principals":["ann"]}}"#;
    shell.say(&[
        "var", "register", "secret", "1", "--access", rules, "-s", "s",
    ]);
    let unchanged = shell.json(&["session", "rollback", "s", "--at", "1ms"]);
    shell.say(&["var", "rm", "secret", "-s", "s"]);
    let (code, error) = roll_back(&unchanged["position"].to_string());
    assert_eq!(code, Some(1));
    assert!(
        error.contains("variable secret had access rules"),
        "{error}"
    );

    let client = cluster.client();
    let read = client.get_session("s").await.unwrap().value;
    client
        .set_variable("s", "n", &json!(6), None)
        .await
        .unwrap();
    let late = Commit::default().delete("n").if_session_unchanged(&read);
    let error = client.commit("s", late).await.unwrap_err();
    assert!(matches!(error, ClientError::Conflict(_)), "{error}");
    assert_eq!(shell.value("n"), json!(6));
}
