//! Programs that need fixed ports, such as recorded clusters, whose nodes have recorded their addresses.

use std::ffi::OsStr;
use std::process::Command;

use crate::command::printed;
use crate::{programs, skip};

/// Whether this machine lets tests create namespaces. If not, the calling test is reported as skipped, and must return.
pub fn can_isolate() -> bool {
    let reason = match isolated("true").output() {
        Ok(output) if output.status.success() => return true,
        Ok(output) => printed(&output),
        Err(error) => error.to_string(),
    };
    skip(&format!("cannot create namespaces: {}", reason.trim()));
    false
}

/// The command and the options that run a program as process 1 of a new PID namespace, as a container does.
pub fn as_process_1() -> Vec<&'static str> {
    let mut words = vec!["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];
    if !rustix::process::geteuid().is_root() {
        words.push("--map-root-user");
    }
    words
}

/// A program with its own loopback interface, so that it can use any port. All processes that it starts end with it.
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let unshare = as_process_1();
    let mut command = Command::new(unshare[0]);
    // Bash stays the first process, because this one must remove ended processes that have lost their parent.
    let script = "ip link set lo up && \"$@\"; exit $?";
    command
        .args(&unshare[1..])
        .args(["--net", "bash", "-c", script, "isolated"])
        .arg(program);
    programs::remove_settings(&mut command);
    command
}
