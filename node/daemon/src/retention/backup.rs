//! Tracks the latest backups, for monitoring.
//!
//! Clients make backups and record them in the log, but the log doesn't say where a backup went or whether it included
//! keys. The node that gets the report keeps that in a file, so monitoring must take the best value across nodes. If
//! the file is lost, the next backup recreates it.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use snakepit_proto::cluster::LogBackupRequest;
use snakepit_proto::files::{Readers, replace};
use snakepit_storage::StateStore;
use tokio::time::sleep;

use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::replica::Replica;
use crate::tasks;

/// How often to update the metrics.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After scanning the subjects, pause for this multiple of the scan's duration, to bound its cost.
const SCAN_PAUSE_FACTOR: u32 = 20;
/// Number of subjects per read.
const ROWS_PER_READ: usize = 1_024;

/// The latest backup times reported to this node, in Unix milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupTimes {
    /// The keys of all subjects created up to this time are backed up.
    pub keys_copied_ms: u64,
    /// The time of the last backup to a destination other than `archive.url`.
    pub second_backup_ms: u64,
}

/// Records key backups and backups outside the archive, and exports their metrics.
#[derive(Debug)]
pub(crate) struct BackupReports {
    replica: Arc<Replica>,
    path: PathBuf,
    reported: Mutex<BackupTimes>,
    /// Serializes writes to the file.
    writing: tokio::sync::Mutex<()>,
}

impl BackupReports {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        let path = replica.settings.node.data_dir.join("backups.json");
        let stored = std::fs::read(&path).unwrap_or_default();
        Self {
            reported: Mutex::new(serde_json::from_slice(&stored).unwrap_or_default()),
            writing: tokio::sync::Mutex::default(),
            replica,
            path,
        }
    }

    pub(crate) fn reported(&self) -> BackupTimes {
        *self.reported.locked()
    }

    /// Persists the times from a backup's report.
    pub(crate) async fn record(&self, request: LogBackupRequest) -> io::Result<()> {
        let _writing = self.writing.lock().await;
        let (previous_times, now_ms) = (self.reported(), self.now_ms());
        let mut updated_times = previous_times;
        updated_times.keys_copied_ms = updated_times
            .keys_copied_ms
            .max(request.keys_copied_ms.min(now_ms));
        if request.is_second && request.position > 0 {
            updated_times.second_backup_ms = now_ms;
        }
        if updated_times != previous_times {
            let (path, bytes) = (self.path.clone(), serde_json::to_vec(&updated_times)?);
            tasks::spawn_blocking(move || replace(&path, &bytes, Readers::Owner)).await??;
            *self.reported.locked() = updated_times;
        }
        Ok(())
    }

    /// Returns the cluster time, in Unix milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        let now_ms = jiff::Timestamp::now().as_millisecond();
        (now_ms - self.replica.group.status().clock_offset_ms).unsigned_abs()
    }

    /// Updates the metrics periodically. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let (state, settings) = (&self.replica.state, &self.replica.settings.archive);
        let (mut scanned_inputs, mut oldest_ms) = (None, None);
        loop {
            let (reported, began) = (self.reported(), std::time::Instant::now());
            let inputs = Some((state.head().subjects_position, reported.keys_copied_ms));
            if scanned_inputs != inputs {
                let scan = move |state: &StateStore| {
                    oldest_key_without_backup(state, reported.keys_copied_ms)
                };
                if let Ok(oldest) = self.replica.read_blocking(scan).await {
                    (scanned_inputs, oldest_ms) = (inputs, oldest);
                }
            }
            let lag_ms = oldest_ms.map_or(0, |ms: u64| self.now_ms().saturating_sub(ms).max(1));
            metrics::gauge!("snakepit_key_backup_lag_seconds").set(lag_ms as f64 / 1_000.0);
            if settings.local_bytes_max > 0 || state.dropped() > 0 {
                let time_s = (reported.second_backup_ms / 1_000) as f64;
                metrics::gauge!("snakepit_second_backup_timestamp_seconds").set(time_s);
            }
            sleep(POLL_INTERVAL.max(SCAN_PAUSE_FACTOR * began.elapsed())).await;
        }
    }
}

/// Returns the creation time of the oldest subject whose key isn't backed up.
fn oldest_key_without_backup(state: &StateStore, copied_ms: u64) -> Result<Option<u64>, Failure> {
    let (mut after, mut oldest) = (None, None);
    loop {
        let mut rows =
            state.with_view(|view| view.list_subjects(after.as_deref(), ROWS_PER_READ))?;
        let without_backup = rows
            .iter()
            .filter(|row| row.erased_ms == 0 && row.created_ms > copied_ms);
        oldest = without_backup.map(|row| row.created_ms).chain(oldest).min();
        match rows.pop() {
            Some(last) => after = Some(last.name),
            None => return Ok(oldest),
        }
    }
}
