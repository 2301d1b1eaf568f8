//! Logins: commands connect with the connection string of the user, and never print its token.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;

use snakepit_cluster_tests::Sandbox;
use snakepit_cluster_tests::command::printed;

const KEY: &str = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo";

/// Run a command whose user has this home directory and no other settings. Returns whether it succeeds, and its output.
fn run(sandbox: &Sandbox, words: &[&str], input: &str) -> (bool, String) {
    let home = sandbox.dir.path();
    let input_file = home.join("input");
    fs::write(&input_file, input).unwrap();
    let mut command = sandbox.command(words);
    command
        .env("HOME", home)
        .env_remove("SNAKEPIT_ENDPOINTS")
        .stdin(File::open(&input_file).unwrap());
    let output = command.output().unwrap();
    let text = printed(&output);
    assert!(!text.contains("secret"), "{words:?}: {text}");
    (output.status.success(), text)
}

#[test]
fn a_login_is_kept_until_the_logout() {
    let sandbox = Sandbox::for_nodes(3);
    let address = format!("127.0.0.1:{}", sandbox.base_port);
    let string = format!("snakepit://sp_ann_secret@{address}/?key={KEY}\n");
    let (is_done, text) = run(&sandbox, &["login"], &string);
    assert!(is_done && text.contains(&address), "{text}");
    let file = sandbox.dir.path().join(".config/snakepit/endpoints");
    assert_eq!(fs::read_to_string(&file).unwrap(), string);
    let mode = fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    // PowerShell writes a byte order mark into pipes and files.
    assert!(run(&sandbox, &["login"], &format!("\u{feff}{string}")).0);
    assert_eq!(fs::read_to_string(&file).unwrap(), string);

    let (_, certificate) = run(&sandbox, &["cluster", "certificate"], "");
    assert!(certificate.contains("BEGIN CERTIFICATE"), "{certificate}");
    let (is_done, text) = run(&sandbox, &["session", "ls", "--timeout", "1s"], "");
    assert!(!is_done && text.contains(&address), "{text}");

    assert!(run(&sandbox, &["logout"], "").0);
    assert!(!file.exists());
    assert!(run(&sandbox, &["logout"], "").0);
}

#[test]
fn no_output_contains_a_token() {
    let sandbox = Sandbox::for_nodes(3);
    for bad in [
        "snakepit://sp_secret@a",
        "sp_secret",
        "sp_secret@a:1",
        "secret@a:1",
    ] {
        let (is_done, text) = run(&sandbox, &["login"], bad);
        assert!(!is_done && text.contains("hint"), "{text}");
        let (is_done, text) = run(&sandbox, &["login", bad], "");
        assert!(!is_done && text.contains("standard input"), "{text}");
        let (is_done, _) = run(&sandbox, &["session", "ls", "--endpoints", bad], "");
        assert!(!is_done);
    }
    let mut help = sandbox.command(&["session", "ls", "--help"]);
    help.env("SNAKEPIT_ENDPOINTS", "snakepit://sp_secret@a:1");
    let help = String::from_utf8(help.output().unwrap().stdout).unwrap();
    assert!(
        help.contains("SNAKEPIT_ENDPOINTS") && !help.contains("secret"),
        "{help}"
    );
}
