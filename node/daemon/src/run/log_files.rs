//! Saves the Raft log's writes that only memory and the WAL have: when the WAL is deleted or truncated, and at shutdown.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use snakepit_storage::LogStore;
use snakepit_storage::identity::DataDir;

use crate::replica::disk_space::DISK_CHECK_INTERVAL;
use crate::services::Node;
use crate::tasks;

/// How long a stopping node waits for the flush. If that takes longer, the WAL still has the writes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks the WAL periodically, and replaces a damaged one. Returns an error when the node must stop.
pub(super) async fn watch_wal(log: Arc<LogStore>, node: &Node) -> anyhow::Error {
    let dir = &node.replica.settings.node.data_dir;
    loop {
        tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        let (log, current) = (log.clone(), DataDir::new(dir).raft().join("CURRENT"));
        // A cleanup of old files takes this one, along with the tables.
        let check =
            move || replace_damaged_wal(&log).map(|()| matches!(current.try_exists(), Ok(false)));
        match tasks::spawn_blocking(check).await {
            Ok(Ok(true)) if !node.lacks_files.swap(true, Ordering::Relaxed) => tracing::error!(
                "files of the data directory were deleted, so this node won't start again; hint: before you stop it, run `snakepit backup DIR`, and exclude the directory from cleanup"
            ),
            Ok(Ok(lacks_files)) => node.lacks_files.store(lacks_files, Ordering::Relaxed),
            Ok(Err(error)) => return error,
            Err(error) => return error.into(),
        }
    }
}

fn replace_damaged_wal(log: &LogStore) -> anyhow::Result<()> {
    match log.wal_damage() {
        Ok(None) => {}
        Ok(Some(cause)) => {
            log.flush().map_err(|error| {
                anyhow::anyhow!(
                    "{cause}, and its writes cannot be saved: {error}; hint: keep the data directory, and start the node \
                     again, which reports what is missing"
                )
            })?;
            tracing::error!(
                cause,
                "the Raft log had lost its WAL; its writes were saved from memory, and a new WAL was started; hint: `*.log` files in a data directory are data, so exclude them from cleanup and log rotation"
            );
        }
        // For example, the process may have run out of file descriptors.
        Err(error) => tracing::warn!(%error, "the WAL of the Raft log cannot be checked"),
    }
    Ok(())
}

/// Flushes the log, so that a stopped node needs no WAL.
pub(super) async fn flush(log: Arc<LogStore>) {
    let flushed = tokio::time::timeout(FLUSH_TIMEOUT, tasks::spawn_blocking(move || log.flush()));
    let error = match flushed.await {
        Ok(Ok(Ok(()))) => return,
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("it takes more than {FLUSH_TIMEOUT:?}"),
    };
    tracing::error!(
        error,
        "the Raft log was not flushed, so the next start needs its `*.log` files"
    );
}
