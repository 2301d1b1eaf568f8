//! Identifies processes reliably, although the kernel reuses process ids.

use std::fs;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

/// A process id, with the boot and the start time of the process. Together they are unique.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    /// The number of the process.
    pub pid: u32,
    /// Start time, in clock ticks since boot.
    start_ticks: u64,
    boot_id: String,
}

impl ProcessId {
    /// Identify a running process.
    pub fn find(pid: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let start_ticks = start_ticks(&stat)?;
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        Some(Self {
            pid,
            start_ticks,
            boot_id: boot_id.trim().to_owned(),
        })
    }

    /// Whether the process still runs. A zombie does not: its files and ports are closed.
    pub fn is_alive(&self) -> bool {
        Self::find(self.pid).as_ref() == Some(self)
    }

    /// Send a signal. Returns false if the process has ended. The signal cannot reach a different process with the same
    /// id, because the process is checked after its pidfd is opened.
    pub fn signal(&self, signal: Signal) -> Result<bool, Errno> {
        let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) else {
            return Ok(false);
        };
        let pidfd = match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(pidfd) => pidfd,
            Err(Errno::SRCH) => return Ok(false),
            Err(error) => return Err(error),
        };
        if !self.is_alive() {
            return Ok(false);
        }
        match pidfd_send_signal(pidfd, signal) {
            Ok(()) => Ok(true),
            Err(Errno::SRCH) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// The start time, which is the 22nd field of `/proc/<pid>/stat`; `None` if the process has ended. The second field is
/// the program's name in parentheses, which may contain any character. The state describes only the first thread. If it
/// is a zombie but other threads still run, the process has not ended. The 20th field is the number of threads.
fn start_ticks(stat: &str) -> Option<u64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_ascii_whitespace();
    let state = fields.next()?;
    let threads: u64 = fields.nth(16)?.parse().ok()?;
    let has_ended = matches!(state, "Z" | "X" | "x") && threads <= 1;
    let start_ticks = fields.nth(1)?.parse().ok()?;
    (!has_ended).then_some(start_ticks)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::net::TcpListener;
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn the_start_time_is_read_after_any_program_name() {
        let tail = |threads| format!("1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 {threads} 18 777 20");
        assert_eq!(start_ticks(&format!("5 (a) b) S {}", tail(1))), Some(777));
        assert_eq!(start_ticks(&format!("5 (a) Z {}", tail(1))), None);
        assert_eq!(start_ticks(&format!("5 (a) X {}", tail(0))), None);
        assert_eq!(start_ticks(&format!("5 (a) Z {}", tail(2))), Some(777));
        assert_eq!(start_ticks("5 (a"), None);
    }

    #[test]
    fn a_process_runs_until_its_last_thread_has_ended() {
        // The first thread ends (exit, not exit_group) while another thread keeps a port open.
        let program = "
import ctypes, platform, socket, threading, time
listener = socket.create_server(('127.0.0.1', 0))
threading.Thread(target=time.sleep, args=(60,)).start()
print(listener.getsockname()[1], flush=True)
ctypes.CDLL(None).syscall({'x86_64': 60, 'aarch64': 93}[platform.machine()], 0)
";
        let python = std::env::var("SNAKEPIT_PYTHON").unwrap_or_else(|_| "python3".into());
        let mut child = Command::new(python)
            .args(["-c", program])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let id = ProcessId::find(child.id()).unwrap();
        let mut port = String::new();
        let mut out = BufReader::new(child.stdout.take().unwrap());
        out.read_line(&mut port).unwrap();
        let stat = format!("/proc/{}/stat", child.id());
        let deadline = Instant::now() + Duration::from_secs(40);
        while !fs::read_to_string(&stat).unwrap().contains(") Z ") {
            assert!(Instant::now() < deadline, "the first thread ends");
            std::thread::sleep(Duration::from_millis(5));
        }
        let address = format!("127.0.0.1:{}", port.trim());
        assert!(TcpListener::bind(&address).is_err());
        assert!(id.is_alive());
        assert_eq!(id.signal(Signal::KILL), Ok(true));
        while id.is_alive() {
            assert!(Instant::now() < deadline, "the process ends");
            std::thread::sleep(Duration::from_millis(1));
        }
        TcpListener::bind(&address).unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn signals_do_not_reach_a_process_with_a_reused_id() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let id = ProcessId::find(child.id()).unwrap();
        let reused = ProcessId {
            start_ticks: id.start_ticks + 1,
            ..id.clone()
        };
        assert!(!reused.is_alive() && id.is_alive());
        assert_eq!(reused.signal(Signal::KILL), Ok(false));
        assert_eq!(id.signal(Signal::KILL), Ok(true));
        child.wait().unwrap();
        assert!(!id.is_alive());
        assert_eq!(id.signal(Signal::KILL), Ok(false));
    }
}
