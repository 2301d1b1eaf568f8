//! Waits for what stops a command: signals, and a closed pipe.

use std::os::fd::{AsRawFd, RawFd};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::{Error, Result};

/// The file descriptor of standard output.
const OUTPUT_DESCRIPTOR: RawFd = 1;

/// Wait until the user or a program such as `timeout` stops the command, or until nobody reads standard output any more,
/// as after `| head`.
pub(crate) fn stopped() -> impl Future<Output = ()> {
    let interrupted = interrupted();
    async {
        tokio::select! {
            () = interrupted => {}
            () = unread() => {}
        }
    }
}

/// Wait for Ctrl-C or SIGTERM. This call installs the handlers, so make it before you announce that the command is ready.
pub(crate) fn interrupted() -> impl Future<Output = ()> {
    let received = |kind| {
        let signals = signal(kind);
        async {
            match signals {
                Ok(mut signals) => signals.recv().await,
                Err(_) => std::future::pending().await,
            }
        }
    };
    let interrupt = received(SignalKind::interrupt());
    let terminate = received(SignalKind::terminate());
    async {
        tokio::select! {
            _ = interrupt => {}
            _ = terminate => {}
        }
    }
}

/// Wait until nobody reads standard output any more.
pub(crate) async fn unread() {
    closed(OUTPUT_DESCRIPTOR).await;
}

/// Wait until the reader of a pipe has closed it. For a file, this waits forever.
async fn closed(out: impl AsRawFd) {
    #[expect(
        deprecated,
        reason = "its successor is unsafe; the descriptor stays open"
    )]
    let out = AsyncFd::with_interest(out, Interest::WRITABLE);
    if let Ok(out) = out {
        while let Ok(mut guard) = out.writable().await {
            if guard.ready().is_write_closed() {
                return;
            }
            guard.clear_ready();
        }
    }
    std::future::pending().await
}

/// Count stop signals: Ctrl-C, SIGTERM and a closed terminal.
pub(crate) fn stop_signals() -> Result<watch::Receiver<u32>> {
    let (sender, receiver) = watch::channel(0);
    for kind in [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ] {
        let mut signals = signal(kind).map_err(Error::failed)?;
        let sender = sender.clone();
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                sender.send_modify(|count| *count += 1);
            }
        });
    }
    Ok(receiver)
}

/// Wait for a number of stop signals.
pub(crate) async fn stop_requested(mut stop: watch::Receiver<u32>, signals: u32) {
    if stop.wait_for(|count| *count >= signals).await.is_err() {
        // No more signals can arrive.
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn a_signal_before_the_first_poll_is_handled() {
        let interrupted = interrupted();
        rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM)
            .unwrap();
        interrupted.await;
    }

    #[tokio::test]
    async fn a_closed_pipe_is_noticed_without_writing() {
        let (reader, writer) = std::io::pipe().unwrap();
        let mut closed = std::pin::pin!(closed(writer));
        let is_waiting = tokio::time::timeout(Duration::from_millis(50), &mut closed).await;
        assert!(is_waiting.is_err());
        drop(reader);
        closed.await;
    }
}
