//! The signals that a node handles.

use snakepit_evidence::terminal::Stream;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Cancel `stop` on SIGTERM and SIGINT, and if the node's terminal is closed. A second signal ends the process
/// immediately. A SIGHUP for another reason changes nothing: log rotation and `reload` send it, but a node has no log
/// file, and reads its settings only when it starts.
pub(crate) async fn handle(stop: CancellationToken) {
    let (Ok(mut terminate), Ok(mut interrupt), Ok(mut hangup)) = (
        signal(SignalKind::terminate()),
        signal(SignalKind::interrupt()),
        signal(SignalKind::hangup()),
    ) else {
        tracing::error!("cannot handle signals; the node stops only when it is killed");
        return;
    };
    let has_terminal = Stream::Error.is_terminal();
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
}
