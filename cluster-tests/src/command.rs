//! Runs the `snakepit` command.

use std::borrow::BorrowMut;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value as Json;

use crate::{Cluster, programs};

/// The command with these words. The `SNAKEPIT_*` variables of the person who runs the test have no effect on it.
pub fn snakepit(words: &[&str]) -> Command {
    let mut command = Command::new(programs::snakepit());
    programs::remove_settings(&mut command);
    command.args(words);
    command
}

/// Run a command to its end. Also returns its standard error as text.
pub fn run(mut command: impl BorrowMut<Command>) -> (Output, String) {
    let output = command.borrow_mut().output();
    let output = output.expect("the program can be run");
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    (output, error)
}

/// Run a command that must succeed. Returns its standard output and its warnings.
#[track_caller]
pub fn output_of(mut command: impl BorrowMut<Command>) -> (String, String) {
    let command: &mut Command = command.borrow_mut();
    let (output, error) = run(&mut *command);
    let out = String::from_utf8(output.stdout).expect("the output is text");
    let words: Vec<_> = command.get_args().collect();
    let status = output.status;
    assert!(status.success(), "{words:?}: {status}\n{out}\n{error}");
    (out, error)
}

/// Run a command that must succeed, and print one JSON value. Returns this value and the warnings.
#[track_caller]
pub fn succeed(command: impl BorrowMut<Command>) -> (Json, String) {
    let (out, warnings) = output_of(command);
    match serde_json::from_str(&out) {
        Ok(json) => (json, warnings),
        Err(error) => panic!("the output is not JSON: {error}\n{out}"),
    }
}

/// Run a command that must fail with this exit code. Returns its error.
#[track_caller]
pub fn fail(command: impl BorrowMut<Command>, code: i32) -> String {
    let (output, error) = run(command);
    assert_eq!(output.status.code(), Some(code), "{error}");
    error
}

/// Standard output, and then standard error.
pub fn printed(output: &Output) -> String {
    String::from_utf8([&output.stdout[..], &output.stderr].concat()).expect("the output is text")
}

/// A path as a word of a command.
pub fn text(path: &Path) -> &str {
    path.to_str().expect("the paths of tests are text")
}

impl Cluster {
    /// The addresses of these nodes, as a command takes them.
    pub fn endpoints(&self, ids: &[u64]) -> String {
        let endpoints = ids.iter().map(|id| self.endpoint(*id).to_string());
        endpoints.collect::<Vec<_>>().join(",")
    }

    /// A command that uses these nodes, and prints JSON. In an encrypted cluster, it has the node key.
    pub fn command_on(&self, ids: &[u64], words: &[&str]) -> Command {
        let mut command = snakepit(words);
        command
            .args(["-o", "json"])
            .env("SNAKEPIT_ENDPOINTS", self.endpoints(ids))
            .env("SNAKEPIT_PYTHON", programs::python());
        if self.spec.encrypted {
            command.arg("--node-key").arg(self.node_key());
        }
        command
    }

    /// Like [`Self::command_on`], for all running nodes.
    pub fn command(&self, words: &[&str]) -> Command {
        self.command_on(&self.up(), words)
    }

    /// [`run`] a command with all running nodes.
    pub fn run(&self, words: &[&str]) -> (Output, String) {
        run(self.command(words))
    }

    /// Run a command with all running nodes, which must [`succeed`].
    #[track_caller]
    pub fn succeed(&self, words: &[&str]) -> (Json, String) {
        succeed(self.command(words))
    }
}
