//! Lets the kernel end a worker rather than the node when memory runs out. A pool replaces its worker within moments, but
//! a node that ends takes all its calls with it.

use std::{fs, io};

use rustix::process::Pid;

use crate::process::descendants::children;

/// The kernel ends the largest process. With this, a worker counts as larger by half of all memory, so the node is the
/// first choice only if it has used up the memory itself.
const RAISE: i32 = 500;
/// The highest value of `oom_score_adj`.
const SCORE_MAX: i32 = 1000;

/// Raise the score of a new process above that of the node. All processes that it starts or forks inherit the score.
pub(crate) fn offer_first(pid: Pid) {
    let result = fs::read_to_string("/proc/self/oom_score_adj").and_then(|own| {
        let own: i32 = own.trim().parse().map_err(io::Error::other)?;
        set_score(pid, (own + RAISE).min(SCORE_MAX))
    });
    // The worker also works without it, and it may have ended already.
    if let Err(error) = result {
        tracing::debug!(%error, "cannot raise the oom_score_adj of a worker");
    }
}

fn set_score(pid: Pid, score: i32) -> io::Result<()> {
    let path = format!("/proc/{}/oom_score_adj", pid.as_raw_pid());
    fs::write(path, score.to_string())?;
    // A script may have started its program already.
    for child in children(pid) {
        let _ = set_score(child, score);
    }
    Ok(())
}
