//! Runs bulk work at a lower CPU priority than requests.
//!
//! The reduction is mild on purpose. At nice 19, which RocksDB's own option uses, a thread gets 1.5% of a normal thread's
//! CPU time on a saturated machine. It would starve while it holds locks, writes would stall, and the log would grow.

use std::{panic, thread};

use rustix::process::{getpriority_process, setpriority_process};

/// How much is added to the nice value.
#[derive(Clone, Copy, Debug)]
pub enum Priority {
    /// Half of a normal thread's share, because writes stall if compactions fall far behind.
    Compaction = 3,
    /// A third of a normal thread's share.
    Hashing = 5,
}

impl Priority {
    /// Run `work` once and wait for it. It gets its own thread, because a thread cannot raise its priority again.
    /// Threads that it starts inherit the priority. If the system refuses, it runs at the caller's priority.
    pub fn run<T: Send>(self, mut work: impl FnMut() -> T + Send) -> T {
        let lowered = || {
            // On Linux, this only affects the calling thread.
            if let Ok(nice) = getpriority_process(None) {
                let _ = setpriority_process(None, nice + self as i32);
            }
            work()
        };
        let result = thread::scope(|scope| {
            let builder = thread::Builder::new().name("background".into());
            builder.spawn_scoped(scope, lowered).map(|it| it.join())
        });
        match result {
            Ok(Ok(value)) => value,
            Ok(Err(payload)) => panic::resume_unwind(payload),
            Err(_) => work(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nice() -> i32 {
        getpriority_process(None).unwrap()
    }

    #[test]
    fn the_caller_keeps_its_priority() {
        let before = nice();
        assert_eq!(Priority::Hashing.run(nice), (before + 5).min(19));
        assert_eq!(nice(), before);
    }
}
