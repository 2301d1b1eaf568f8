//! Signal handling.

use std::io;

use snakepit_report::terminal::Stream;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::tasks;

/// Cancels `stop` on SIGTERM or SIGINT, or when the node's terminal closes. A second signal exits immediately. Any
/// other SIGHUP is ignored: log rotation and `reload` send it, but a node has no log file and only reads its settings
/// at startup.
pub(crate) fn handle(stop: CancellationToken) -> io::Result<()> {
    // Install the handlers before spawning the task, so that they are in place before the node touches its data.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let has_terminal = Stream::Error.is_terminal();
    tasks::spawn(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
                _ = hangup.recv() => if !has_terminal {
                    tracing::info!("ignored SIGHUP; hint: to change settings, restart the node");
                    continue;
                }
            }
            if stop.is_cancelled() {
                tracing::warn!("received a second stop signal; exiting immediately");
                std::process::exit(1);
            }
            stop.cancel();
        }
    });
    Ok(())
}
