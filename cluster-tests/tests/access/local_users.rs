//! A local cluster serves only the user of the machine who has started it.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use serde_json::json;
use snakepit_cluster_tests::command::printed;
use snakepit_cluster_tests::{Sandbox, programs, skip};

/// Run a command as a different user. Returns whether it succeeds, and its output.
fn as_nobody(command: &mut Command) -> (bool, String) {
    const NOBODY: u32 = 65_534;
    let output = command
        .uid(NOBODY)
        .gid(NOBODY)
        .current_dir("/")
        .output()
        .unwrap();
    (output.status.success(), printed(&output))
}

#[test]
fn other_users_of_the_machine_are_refused() {
    if !rustix::process::geteuid().is_root() {
        return skip("only root can run programs as another user");
    }
    let sandbox = Sandbox::for_nodes(3);
    let port = sandbox.base_port.to_string();
    let up = ["cluster", "up", "--detach", "--nodes", "3", "--base-port"];
    sandbox.succeed(&[&up[..], &[&port, "--workers", "0"]].concat());
    sandbox.succeed(&["session", "create", "sealed:s", "--subject", "ada"]);
    sandbox.succeed(&["session", "create", "s"]);
    sandbox.succeed(&["var", "set", "x", "41", "-s", "s"]);

    // Other users can only run a copy of the program in a readable folder.
    let shared = tempfile::tempdir().unwrap();
    let everybody = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(shared.path(), everybody).unwrap();
    let program = shared.path().join("snakepit");
    std::fs::copy(programs::snakepit(), &program).unwrap();
    let proof = shared.path().join("proof");
    let command = format!("command=[\"/bin/sh\",\"-c\",\"id > {}\"]", proof.display());
    let peers = format!("127.0.0.1:{}", sandbox.base_port + 100);
    let attacks: [&[&str]; 9] = [
        &[
            "pool",
            "add",
            "evil",
            "--adapter",
            "x",
            "--size",
            "1",
            "--set",
            &command,
        ],
        &["subject", "erase", "ada"],
        &["session", "ls"],
        &["session", "rm", "s"],
        &["var", "get", "x", "-s", "s"],
        &["log", "replay"],
        &["cluster", "status"],
        &["cluster", "transfer", "2"],
        &["session", "ls", "--endpoints", &peers],
    ];
    for attack in attacks {
        let command = sandbox.command(attack);
        let mut attempt = Command::new(&program);
        attempt.args(command.get_args()).env_clear();
        for (name, value) in command.get_envs() {
            if let Some(value) = value {
                attempt.env(name, value);
            }
        }
        let (succeeds, output) = as_nobody(attempt.stdin(Stdio::null()));
        assert!(!succeeds, "{attack:?}: {output}");
        assert!(
            output.contains("serves only the user who runs it"),
            "{attack:?}: {output}"
        );
    }
    assert!(!proof.exists());
    for file in [
        "node-1/node.toml",
        "node-1/log",
        "node-1/data/identity.json",
    ] {
        let (succeeds, _) = as_nobody(Command::new("cat").arg(sandbox.dir.path().join(file)));
        assert!(!succeeds, "{file}");
    }
    // The user who started the cluster has access, and is a verified principal in the log, unless they declare another
    // name.
    assert_eq!(
        sandbox.succeed(&["var", "get", "x", "-s", "s"])["value"],
        json!(41)
    );
    sandbox.succeed(&["var", "set", "x", "42", "-s", "s", "--principal", "root"]);
    let writes = sandbox.succeed(&["var", "blame", "x", "-s", "s"]);
    assert_eq!(
        writes[0]["principal"],
        json!({ "name": "root", "verified": true })
    );
    assert_eq!(
        writes[1]["principal"],
        json!({ "name": "somebody", "verified": false })
    );
    sandbox.succeed(&["cluster", "down"]);
}
