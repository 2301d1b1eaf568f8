//! Checks the operating system: limits, the shell and the kernel.

use std::io;
use std::path::PathBuf;

use rustix::process::{PidfdFlags, Resource, getpid, getrlimit, pidfd_open};
use snakepit_client::local_user;
use snakepit_local::check::{Check, Checks, Verdict};

/// Number of open files that a busy node may need: connections, pipes of workers and files of the store.
const FILES_GOOD: u64 = 4_096;
/// With fewer open files, a node hardly starts.
const FILES_MIN: u64 = 512;

pub(super) fn checks() -> Vec<Check> {
    let mut checks = Checks::new("machine");
    // A node raises its soft limit to the hard limit.
    files(&mut checks, getrlimit(Resource::Nofile).maximum);
    shell(&mut checks);
    kernel(&mut checks);
    users(&mut checks, local_user::user_of_own_connection());
    checks.checks
}

/// Check the limit of open files; `None` is unlimited.
fn files(checks: &mut Checks, limit: Option<u64>) {
    let verdict = match limit {
        Some(limit) if limit < FILES_MIN => Verdict::Fail,
        Some(limit) if limit < FILES_GOOD => Verdict::Warn,
        _ => Verdict::Ok,
    };
    let found = match limit {
        None => "there is no limit".to_owned(),
        Some(limit) => format!("the limit is {limit}"),
    };
    let remedy = format!(
        "raise the hard limit to {FILES_GOOD} or more: `ulimit -Hn {FILES_GOOD}` as root, or LimitNOFILE in the service"
    );
    checks.add("open files", verdict, found, remedy);
}

/// A shell script ends the child processes of workers if their node is killed.
fn shell(checks: &mut Checks) {
    match find_in_path("sh") {
        Some(path) => checks.ok("shell", path.display().to_string()),
        None => checks.fail(
            "shell",
            "there is no `sh` in PATH",
            "install a shell or fix PATH: it is needed to stop the workers' child processes if a node is killed",
        ),
    }
}

fn find_in_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|dir| dir.join(program))
        .find(|path| path.is_file())
}

fn kernel(checks: &mut Checks) {
    let kernel = rustix::system::uname();
    let release = kernel.release().to_string_lossy();
    match pidfd_open(getpid(), PidfdFlags::empty()) {
        Ok(_) => checks.ok("pidfd_open", format!("supported by Linux {release}")),
        Err(error) => checks.fail(
            "pidfd_open",
            format!("Linux {release}: {error}"),
            "use Linux 5.4 or newer; in a container, allow this system call",
        ),
    }
}

/// Check what the kernel says about the user of a connection. The nodes of `snakepit cluster up` serve only their own user.
fn users(checks: &mut Checks, user: io::Result<Option<u32>>) {
    let name = "users of connections";
    let problem = match user {
        Ok(Some(_)) => return checks.ok(name, "the kernel reports which user owns a connection"),
        Ok(None) => "the kernel does not report which user owns a connection".to_owned(),
        Err(error) => format!("cannot ask the kernel which user owns a connection: {error}"),
    };
    checks.fail(
        name,
        format!("{problem}, so a local cluster rejects all requests"),
        "run `modprobe tcp_diag` as root; if that fails, use a kernel with CONFIG_INET_TCP_DIAG (gVisor is not supported)",
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_reported() {
        let mut checks = Checks::new("machine");
        files(&mut checks, None);
        files(&mut checks, Some(4_096));
        files(&mut checks, Some(1_024));
        files(&mut checks, Some(256));
        shell(&mut checks);
        let verdicts: Vec<_> = checks.checks.iter().map(|c| c.verdict).collect();
        use Verdict::{Fail, Ok, Warn};
        assert_eq!(verdicts, [Ok, Ok, Warn, Fail, Ok]);
    }

    #[test]
    fn kernels_that_do_not_know_the_users_of_connections_are_reported() {
        let mut checks = Checks::new("machine");
        users(&mut checks, local_user::user_of_own_connection());
        users(&mut checks, Ok(None));
        users(&mut checks, Err(io::ErrorKind::PermissionDenied.into()));
        let verdicts: Vec<_> = checks.checks.iter().map(|c| c.verdict).collect();
        assert_eq!(verdicts, [Verdict::Ok, Verdict::Fail, Verdict::Fail]);
        assert!(checks.checks[1].remedy.contains("CONFIG_INET_TCP_DIAG"));
    }
}
