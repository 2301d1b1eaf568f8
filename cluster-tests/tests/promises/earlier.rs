//! Runs the scripts in `earlier/`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use snakepit_cluster_tests::isolated::isolated;
use snakepit_cluster_tests::programs;

pub fn folder() -> PathBuf {
    programs::crate_dir().join("earlier")
}

/// A program in its own namespaces, where recorded settings and scripts find `python` as `python3`.
pub fn command(program: &Path, python: &Path) -> Command {
    let mut path = OsString::from(python.parent().expect("a file has a folder"));
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    let mut command = isolated(program);
    command
        .env("PATH", path)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        // Recorded releases must install without a network.
        .env("UV_OFFLINE", "1")
        .env("SNAKEPIT_BIN", programs::snakepit());
    command
}
