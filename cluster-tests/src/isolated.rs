//! Programs that need fixed ports, such as recorded clusters, whose nodes have recorded their addresses.

use std::ffi::OsStr;
use std::process::Command;

use crate::programs;

/// A program with its own loopback interface, so that it can use any port. All processes that it starts end with it.
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    // Bash stays the first process, because this one must remove ended processes that have lost their parent.
    let script = "ip link set lo up && \"$@\"; exit $?";
    command
        .args(["bash", "-c", script, "isolated"])
        .arg(program);
    programs::remove_settings(&mut command);
    command
}
