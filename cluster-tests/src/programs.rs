//! The programs that the tests run.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The folder of this crate.
pub fn crate_dir() -> PathBuf {
    std::env::var_os("CARGO_MANIFEST_DIR")
        .map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), PathBuf::from)
}

/// The `snakepit` binary: `SNAKEPIT_BIN`, or the one of the last debug build.
///
/// # Panics
///
/// If it does not exist. The message says what to run.
pub fn snakepit() -> PathBuf {
    let path = match path_variable("SNAKEPIT_BIN") {
        Some(path) => path,
        None => target().join("debug/snakepit"),
    };
    assert!(
        path.is_file(),
        "{} does not exist; use `scripts/test NAME`, which builds it, or set SNAKEPIT_BIN",
        path.display()
    );
    path
}

/// An example program of the workspace, from the folder `examples` next to the binary, or of the last debug build.
///
/// # Panics
///
/// If it does not exist. The message says what to run.
pub fn example(name: &str) -> PathBuf {
    let mut path = snakepit().with_file_name("examples").join(name);
    if !path.is_file() {
        path = target().join("debug/examples").join(name);
    }
    assert!(
        path.is_file(),
        "{} does not exist; use `scripts/test NAME`, which builds it",
        path.display()
    );
    path
}

/// The Python for workers: `SNAKEPIT_PYTHON`, or the one of the repository's `.venv`.
///
/// # Panics
///
/// If it does not exist. The message says what to run.
pub fn python() -> PathBuf {
    // Do not resolve symbolic links: Python finds its virtual environment by the path of the interpreter.
    let path =
        path_variable("SNAKEPIT_PYTHON").unwrap_or_else(|| workspace().join(".venv/bin/python"));
    assert!(
        path.is_file(),
        "{} does not exist; create it with `python3 -m venv .venv && .venv/bin/pip install -e python`, or set \
         SNAKEPIT_PYTHON",
        path.display()
    );
    path
}

/// The folder with the adapters of these tests, for `PYTHONPATH`.
pub fn adapters() -> PathBuf {
    crate_dir().join("adapters")
}

/// Keep the `SNAKEPIT_*` variables of this process from a program, which would take them for settings.
pub(crate) fn remove_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"SNAKEPIT_") {
            command.env_remove(name);
        }
    }
}

fn workspace() -> PathBuf {
    crate_dir()
        .parent()
        .map_or_else(|| "..".into(), Path::to_owned)
}

fn target() -> PathBuf {
    // Cargo resolves a relative path from its working directory, which is usually the workspace.
    path_variable("CARGO_TARGET_DIR")
        .map_or_else(|| workspace().join("target"), |dir| workspace().join(dir))
}

/// A path from an environment variable. None if the variable is empty or not set.
fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}
