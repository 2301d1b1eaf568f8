//! A minimal init, for containers that start `snakepit` as process 1.
//!
//! The kernel treats process 1 specially: it drops every signal that has no handler, and hands it every orphan in the
//! container. A node could not tell those orphans from the processes of its own tools. So process 1 only runs the same
//! command line as a child, forwards signals to it, and reaps orphans.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use futures_util::future::select_all;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, setpgid, wait};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use snakepit_report::terminal::{Keep, Stream};
use tokio::signal::unix::{SignalKind, signal};

/// `CHILD` reports that a process has exited. All others are forwarded.
const SIGNALS: [Signal; 7] = [
    Signal::CHILD,
    Signal::TERM,
    Signal::INT,
    Signal::HUP,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
];

/// Run the command as a child. Returns its exit code, or 128 plus the number of the signal that killed it.
pub(crate) fn run() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build();
    match runtime.and_then(|runtime| runtime.block_on(supervise())) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            let message = format!(
                "error: cannot run as process 1: {error}\nhint: mount /proc, or start the container with an init\n"
            );
            let _ = Stream::Error.write(&message, Keep::Lines);
            ExitCode::FAILURE
        }
    }
}

async fn supervise() -> io::Result<u8> {
    let mut signals = Vec::new();
    for kind in SIGNALS {
        signals.push(signal(SignalKind::from_raw(kind.as_raw()))?);
    }
    let child = spawn()?;
    loop {
        let (_, index, _) = select_all(signals.iter_mut().map(|each| Box::pin(each.recv()))).await;
        if SIGNALS[index] != Signal::CHILD {
            let _ = kill_process(child, SIGNALS[index]);
        }
        while let Some((pid, status)) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED)? {
            // A container has no shell that could undo Ctrl-Z.
            if status.stopping_signal() == Some(Signal::TSTP.as_raw()) {
                let _ = kill_process(pid, Signal::CONT);
            } else if pid == child && !status.stopped() {
                let killed = status.terminating_signal().map(|number| 128 + number);
                let code = status.exit_status().or(killed);
                return Ok(code.and_then(|code| code.try_into().ok()).unwrap_or(1));
            }
        }
    }
}

/// Start the child, and make sure that it doesn't share our process group. It would get Ctrl-C both from the terminal
/// and from us, and a node skips its shutdown after a second signal.
fn spawn() -> io::Result<Pid> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1));
    let terminal = io::stdin();
    let foreground = tcgetpgrp(&terminal);
    // A group outside of the namespace has the terminal, as under `unshare`. The child needs it, so we are the one to leave.
    if foreground == Err(Errno::OPNOTSUPP) {
        let child = command.spawn()?;
        let _ = setpgid(None, None);
        return Ok(Pid::from_child(&child));
    }
    let child = Pid::from_child(&command.process_group(0).spawn()?);
    if foreground == Ok(Pid::INIT) {
        tcsetpgrp(&terminal, child)?;
        // It has been stopped if it used the terminal before it owned it.
        let _ = kill_process(child, Signal::CONT);
    }
    Ok(child)
}
