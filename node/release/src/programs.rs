//! Finds uv, and runs it and other programs.

use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process_group, setpriority_pgrp};
use snakepit_report::format::last_chars;
use snakepit_report::{Error, Result, failed};
use tokio::process::Command;

use crate::credentials;

/// Tells a node's pools that a child process is not something that a worker has left behind.
const INSTALLER: &str = "SNAKEPIT_INSTALLER";
const LOWEST_PRIORITY: i32 = 19;
const ERROR_CHARS_MAX: usize = 2_000;
/// These would make uv work on something else, or in another way than its arguments say.
const OVERRIDES: [&str; 11] = [
    "VIRTUAL_ENV",
    "UV_PYTHON",
    "UV_PROJECT",
    "UV_WORKING_DIR",
    "UV_FROZEN",
    "UV_LOCKED",
    "UV_CONSTRAINT",
    "UV_OVERRIDE",
    "UV_EXCLUDE",
    "UV_REQUIRE_HASHES",
    "UV_NO_VERIFY_HASHES",
];

/// A command that doesn't get Snakepit's own variables, which may contain secrets.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        let is_own = text.starts_with("SNAKEPIT_") || text.starts_with("OTEL_");
        if is_own || OVERRIDES.contains(&&*text) {
            command.env_remove(&name);
        }
    }
    command.env(INSTALLER, "1").kill_on_drop(true);
    command.env("UV_PYTHON_DOWNLOADS", "never");
    command.env("NO_COLOR", "1").stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Find uv: beside this interpreter or in its packages, beside this program, or on `PATH`.
pub(crate) async fn find_uv(python: &Path) -> Result<PathBuf> {
    let beside = |program: &Path| Some(program.with_file_name("uv")).filter(|it| it.is_file());
    if let Some(uv) = beside(python).filter(|uv| uv.is_absolute()) {
        return Ok(uv);
    }
    let mut ask = command(python);
    ask.args(["-Pc", "import uv; print(uv.find_uv_bin(), end='')"]);
    let path = env::var_os("PATH").unwrap_or_default();
    let mut on_path = env::split_paths(&path).map(|folder| folder.join("uv"));
    let found = run(ask).await.ok().map(PathBuf::from);
    let found = found.or_else(|| beside(&env::current_exe().ok()?));
    let found = found.or_else(|| on_path.find(|uv| uv.is_absolute() && uv.is_file()));
    found.ok_or_else(|| {
        failed!("the project has dependencies, but uv is not installed").hint(format!(
            "run `{} -m pip install uv`, or put uv on PATH",
            python.display()
        ))
    })
}

/// This machine's uv, in the folder of a project.
pub(crate) async fn uv(dir: &Path) -> Result<Command> {
    let python = env::var_os("SNAKEPIT_PYTHON").filter(|python| !python.is_empty());
    let python = PathBuf::from(python.unwrap_or_else(|| "python3".into()));
    let mut uv = command(find_uv(&python).await?);
    uv.current_dir(dir);
    Ok(uv)
}

/// Run a command, and return what it prints. The error has the first line and the end of its error output.
pub(crate) async fn run(mut command: Command) -> Result<String> {
    outcome(command.output().await)
}

/// Like [`run`], at the lowest priority. Dropping the future also kills the processes that the command has started.
pub(crate) async fn run_in_background(mut command: Command) -> Result<String> {
    struct Group(Option<Pid>);
    impl Drop for Group {
        fn drop(&mut self) {
            if let Some(group) = self.0 {
                let _ = kill_process_group(group, Signal::KILL);
            }
        }
    }
    let child = command.process_group(0).spawn().map_err(Error::failed)?;
    let mut group = Group(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
    if group.0.is_some() {
        let _ = setpriority_pgrp(group.0, LOWEST_PRIORITY);
    }
    let output = child.wait_with_output().await;
    // Its id is free again.
    group.0.take();
    outcome(output)
}

fn outcome(output: std::io::Result<std::process::Output>) -> Result<String> {
    let output = output.map_err(Error::failed)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let text = credentials::without_users(&String::from_utf8_lossy(&output.stderr));
    // The first line names the package, and the last ones have the cause.
    let (first, rest) = text.trim().split_once('\n').unwrap_or((text.trim(), ""));
    let text = format!(
        "{}\n{}",
        last_chars(first, ERROR_CHARS_MAX),
        last_chars(rest, ERROR_CHARS_MAX)
    );
    let text = text.trim_end();
    let error = match text.strip_prefix("error: ").unwrap_or(text) {
        "" => Error::failed(output.status),
        text => Error::failed(text),
    };
    Err(if text.contains("Failed to fetch") {
        error.hint("check that this machine can reach the package index, or name a mirror in UV_DEFAULT_INDEX")
    } else if text.contains("Failed to build") {
        error.hint("lock a version that has a wheel for the nodes' Python, or install what its build needs")
    } else if text.contains("unexpected argument") {
        error.hint("upgrade uv to 0.13 or later")
    } else {
        error
    })
}
