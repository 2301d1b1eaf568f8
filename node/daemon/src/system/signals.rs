//! The signals that a node handles.

use std::io;

use snakepit_report::terminal::Stream;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Cancel `stop` on SIGTERM and SIGINT, and if the node's terminal is closed. A second signal ends the process
/// immediately. A SIGHUP for another reason changes nothing: log rotation and `reload` send it, but a node has no log
/// file, and reads its settings only when it starts.
pub(crate) fn handle(stop: CancellationToken) -> io::Result<()> {
    // Install the handlers before the task runs, so that they exist before the node touches its data.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let has_terminal = Stream::Error.is_terminal();
    tokio::spawn(async move {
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
