//! A process that ends all workers and their descendants when the node dies.
//!
//! The guard is a shell in its own process group. It reads the workers' process ids from a pipe. When the node ends
//! for any reason, the pipe closes, and the guard kills all descendants of each worker, even if they changed their
//! process group, session or environment. The node also sends the ids of processes that tools have detached from their
//! workers. Processes that were detached in the last two seconds are found by a marker in their environment.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, Command, Stdio};

use rustix::process::Pid;

use crate::settings::INSTANCE;

const SCRIPT: &str = r#"
trap '' INT TERM HUP QUIT
mark="$1"
node=$PPID
workers=' '
while read -r order worker; do
  case $order in
    +) workers="$workers$worker " ;;
    -) case $workers in
         *" $worker "*) workers="${workers%% "$worker" *} ${workers#* "$worker" }" ;;
       esac ;;
    .) node= ;;
  esac
done
# The pipe of a dying node closes before its children get a new parent. A worker that is stopped in between gets SIGHUP
# from the kernel, and its children could no longer be found.
pauses=50
while [ -n "$node" ] && [ $((pauses -= 1)) -gt 0 ] && read -r line </proc/$$/stat; do
  set -- ${line##*) }
  [ "$2" = "$node" ] || break
  sleep 0.01
done
found=' '
add() { kill -s STOP "$1" 2>/dev/null && found="$found$1 "; }
for worker in $workers; do add "$worker"; done
# A stopped process cannot start another one, so the search ends.
before=
while [ "$found" != "$before" ]; do
  before=$found
  for stat in /proc/[0-9]*/stat; do
    read -r line 2>/dev/null <"$stat" || continue
    process=${line%% *}
    # The process name is in parentheses and may contain any character. The state and the parent follow.
    set -- ${line##*) }
    case $found in
      *" $process "*) ;;
      *" $2 "*) add "$process" ;;
    esac
  done
done
# Python's resource trackers remove shared memory when all processes that use it have ended.
name=multiprocessing.resource_tracker
trackers=$(grep -slaF $name /proc/[0-9]*/cmdline)
spared=
end() {
  case $trackers in
    *"/proc/$1/cmdline"*) kill -s CONT "$1"; spared="$spared /proc/$1/cmdline" ;;
    *) kill -s KILL "$1" ;;
  esac 2>/dev/null
}
for process in $found; do end "$process"; done
for environ in $(grep -slaF "$mark" /proc/[0-9]*/environ); do
  process=${environ#/proc/}
  end "${process%/environ}"
done
for _ in 1 2 3 4 5 6 7 8 9 10; do
  grep -qsaF $name /dev/null $spared || break
  sleep 0.1
done
for worker in $workers; do kill -s KILL -- "-$worker" 2>/dev/null; done
"#;

#[derive(Default)]
pub(crate) struct Guard {
    /// The process groups of workers and zygotes.
    pub(crate) groups: BTreeSet<i32>,
    /// Children of the node that tools have detached from their workers.
    orphans: BTreeSet<i32>,
    /// Number of workers that ended by themselves after they were ready. Their children are the node's children now.
    pub(crate) exit_count: u64,
    shell: Option<(Child, ChildStdin)>,
    /// The marker in the environment of all processes to kill.
    mark: String,
    /// Whether the failure to start the guard was logged.
    failed: bool,
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.end();
    }
}

impl Guard {
    /// `instance` marks the processes to kill, see [`INSTANCE`].
    pub(crate) fn new(instance: &str) -> Self {
        let mut guard = Self::default();
        guard.mark = format!("{INSTANCE}={instance}");
        guard
    }

    /// Whether this child of the node leads a guarded group, or is the guard itself.
    pub(crate) fn tracks(&self, pid: i32) -> bool {
        let shell = self.shell.as_ref().map(|(child, _)| child.id());
        self.groups.contains(&pid) || shell == Some(pid.cast_unsigned())
    }

    /// Replace the set of detached processes to guard. The groups stay.
    pub(crate) fn set_orphans(&mut self, orphans: BTreeSet<i32>) {
        let previous = std::mem::replace(&mut self.orphans, orphans.clone());
        for pid in previous.difference(&orphans) {
            self.send('-', *pid);
        }
        for pid in orphans.difference(&previous) {
            self.send('+', *pid);
        }
    }

    /// Guard a process group.
    pub(crate) fn add(&mut self, group: Pid) {
        self.groups.insert(group.as_raw_pid());
        self.send('+', group.as_raw_pid());
    }

    /// Stop guarding a group that has ended.
    pub(crate) fn remove(&mut self, group: Pid) {
        self.groups.remove(&group.as_raw_pid());
        if self.shell.is_some() {
            self.send('-', group.as_raw_pid());
        }
    }

    /// End the guard, which kills all groups that are still guarded. Blocks for a moment.
    pub(crate) fn end(&mut self) {
        if let Some((mut child, mut pipe)) = self.shell.take() {
            // This node lives on, so the guard must not wait for its end.
            let _ = pipe.write_all(b".\n");
            drop(pipe);
            let _ = child.wait();
        }
    }

    fn send(&mut self, action: char, group: i32) {
        let result = match &mut self.shell {
            // The pipe writes a line of this size completely or not at all.
            Some((_, pipe)) => pipe.write_all(format!("{action} {group}\n").as_bytes()),
            None => Err(io::ErrorKind::NotConnected.into()),
        };
        if result.is_err()
            && let Err(error) = self.start()
            && !self.failed
        {
            self.failed = true;
            tracing::error!(%error, "workers may outlive this node, because their guard did not start; hint: check that /bin/sh exists");
        }
    }

    /// Start the guard, or replace it, and send it all processes.
    fn start(&mut self) -> io::Result<()> {
        // The old guard has ended, or the write would have succeeded.
        self.end();
        let mut child = Command::new("/bin/sh")
            .args(["-c", SCRIPT, "snakepit-guard", &self.mark])
            // Do not depend on the node's PATH.
            .env("PATH", "/usr/bin:/bin")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .current_dir("/")
            .process_group(0)
            .spawn()?;
        let mut pipe = child.stdin.take().expect("stdin is piped");
        for pid in self.groups.union(&self.orphans) {
            pipe.write_all(format!("+ {pid}\n").as_bytes())?;
        }
        self.shell = Some((child, pipe));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    fn sleeper() -> Child {
        Command::new("sh")
            .args(["-c", "sleep 60 & wait"])
            .process_group(0)
            .spawn()
            .unwrap()
    }

    #[test]
    fn the_guard_kills_only_the_remaining_groups() {
        let (mut left, mut removed) = (sleeper(), sleeper());
        let pid = |child: &Child| Pid::from_raw(child.id().cast_signed()).unwrap();
        let mut guard = Guard::new("none");
        guard.add(pid(&left));
        guard.add(pid(&removed));
        guard.remove(pid(&removed));
        guard.end();
        let deadline = Instant::now() + Duration::from_secs(5);
        while left.try_wait().unwrap().is_none() {
            assert!(Instant::now() < deadline, "the group is still alive");
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(removed.try_wait().unwrap().is_none());
        rustix::process::kill_process_group(pid(&removed), rustix::process::Signal::KILL).unwrap();
        removed.wait().unwrap();
    }
}
