//! Finds processes in `/proc`, and kills them with their descendants.

use std::collections::BTreeSet;
use std::fs;

use rustix::process::{Pid, Signal, kill_process};

/// Part of the command line of Python's resource trackers. Such a process removes shared memory and semaphores as soon
/// as all processes that use them have ended. If it is killed before, they stay until the machine restarts.
const RESOURCE_TRACKER: &[u8] = b"multiprocessing.resource_tracker";

/// A line of `/proc/…/stat`.
struct Stat {
    pid: Pid,
    /// Whether it sleeps or has ended.
    is_idle: bool,
    parent: i32,
    group: i32,
}

impl Stat {
    fn read(pid: i32) -> Option<Self> {
        Self::parse(pid, &fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    fn parse(pid: i32, stat: &str) -> Option<Self> {
        // The process name is in parentheses and may contain any character. The state, parent and group follow.
        let (_, fields) = stat.rsplit_once(')')?;
        let mut fields = fields.split_whitespace();
        Some(Self {
            pid: Pid::from_raw(pid)?,
            is_idle: matches!(fields.next()?, "S" | "Z"),
            parent: fields.next()?.parse().ok()?,
            group: fields.next()?.parse().ok()?,
        })
    }

    /// All processes that match.
    fn find(matches: impl Fn(&Self) -> bool) -> Vec<Pid> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let found = pids.filter_map(Self::read).filter(matches);
        found.map(|stat| stat.pid).collect()
    }
}

/// The current children of a process. While some of them end, others may be missing. Empty if there is no such process.
pub(crate) fn children(pid: Pid) -> Vec<Pid> {
    let lists = fs::read_dir(format!("/proc/{}/task", pid.as_raw_pid()));
    let lists = lists.into_iter().flatten().flatten();
    let read = |thread: fs::DirEntry| fs::read_to_string(thread.path().join("children"));
    let lists: Vec<_> = lists.filter_map(|thread| read(thread).ok()).collect();
    if lists.is_empty() {
        // Not every kernel has these lists. Reading them is much faster.
        return Stat::find(|stat| stat.parent == pid.as_raw_pid());
    }
    let pids = lists.iter().flat_map(|text| text.split_whitespace());
    pids.filter_map(|pid| Pid::from_raw(pid.parse().ok()?))
        .collect()
}

/// Whether a process sleeps or has ended. One that only waits for a processor or a disk is not idle.
pub(crate) fn is_idle(pid: Pid) -> bool {
    Stat::read(pid.as_raw_pid()).is_none_or(|stat| stat.is_idle)
}

/// The ids of a process and its descendants, if all their threads are idle.
pub(crate) fn sleeping_tree(root: u32) -> Option<Vec<u32>> {
    let (mut tree, mut pending) = (Vec::new(), vec![Pid::from_raw(root.cast_signed())?]);
    while let Some(pid) = pending.pop() {
        let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_pid())).ok()?;
        let texts = threads
            .flatten()
            .filter_map(|it| fs::read_to_string(it.path().join("stat")).ok());
        let mut stats = texts.filter_map(|text| Stat::parse(pid.as_raw_pid(), &text));
        if stats.any(|stat| !stat.is_idle) {
            return None;
        }
        tree.push(pid.as_raw_pid().cast_unsigned());
        pending.extend(children(pid));
    }
    Some(tree)
}

/// Whether this process started the given process, directly or indirectly. If a process in between has ended,
/// its children now belong to this process.
pub(crate) fn is_descendant(pid: i32) -> bool {
    let own_pid = std::process::id().cast_signed();
    let mut next = Some(pid);
    while let Some(pid) = next.filter(|pid| *pid > 0) {
        if pid == own_pid {
            return true;
        }
        next = Stat::read(pid).map(|stat| stat.parent);
    }
    false
}

/// Kill a process and all its descendants, even if they changed their process group, session or environment. Resource
/// trackers remain.
pub(crate) fn kill_tree(root: Pid) {
    let mut tree = BTreeSet::new();
    let mut found = vec![root];
    // A stopped process cannot start another one, so the search ends.
    while !found.is_empty() {
        for pid in found {
            tree.insert(pid.as_raw_pid());
            if !is_resource_tracker(pid) {
                let _ = kill_process(pid, Signal::STOP);
            }
        }
        let is_new =
            |stat: &Stat| tree.contains(&stat.parent) && !tree.contains(&stat.pid.as_raw_pid());
        found = Stat::find(is_new);
    }
    kill_all(tree.into_iter().filter_map(Pid::from_raw));
}

/// Kill the processes of a group except resource trackers. Returns these.
pub(crate) fn kill_group(group: Pid) -> Vec<Pid> {
    kill_all(Stat::find(|stat| stat.group == group.as_raw_pid()))
}

fn kill_all(processes: impl IntoIterator<Item = Pid>) -> Vec<Pid> {
    let (trackers, others): (Vec<_>, Vec<_>) = processes
        .into_iter()
        .partition(|pid| is_resource_tracker(*pid));
    for pid in others {
        let _ = kill_process(pid, Signal::KILL);
    }
    trackers
}

fn is_resource_tracker(pid: Pid) -> bool {
    let command = fs::read(format!("/proc/{}/cmdline", pid.as_raw_pid())).unwrap_or_default();
    let mut parts = command.windows(RESOURCE_TRACKER.len());
    parts.any(|part| part == RESOURCE_TRACKER)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn only_own_children_are_descendants() {
        let mut child = Command::new("sh")
            .args(["-c", "sleep 60 & wait"])
            .spawn()
            .unwrap();
        let pid = child.id().cast_signed();
        assert!(is_descendant(pid));
        let parent = std::os::unix::process::parent_id().cast_signed();
        assert!(!is_descendant(parent) && !is_descendant(1) && !is_descendant(0));
        kill_tree(Pid::from_raw(pid).unwrap());
        child.wait().unwrap();
        assert!(!is_descendant(pid), "it has ended");
    }

    #[test]
    fn the_whole_tree_is_killed() {
        let script = "setsid env -i sh -c 'sleep 61 & sleep 62' & wait";
        let mut root = Command::new("sh")
            .args(["-c", script])
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let pid = Pid::from_raw(root.id().cast_signed()).unwrap();
        let descendants = |pid: Pid| {
            let mut pids = children(pid);
            for child in pids.clone() {
                pids.extend(children(child));
            }
            pids
        };
        let deadline = Instant::now() + Duration::from_secs(10);
        while descendants(pid).len() < 3 {
            assert!(Instant::now() < deadline, "the processes did not start");
            std::thread::sleep(Duration::from_millis(5));
        }
        let processes = descendants(pid);
        kill_tree(pid);
        root.wait().unwrap();
        let is_alive = |pid: &Pid| {
            let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_pid()));
            stat.is_ok_and(|stat| !stat.contains(") Z"))
        };
        while processes.iter().any(is_alive) {
            assert!(Instant::now() < deadline, "a process is still alive");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
