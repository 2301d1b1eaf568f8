//! Runs openraft's test suite for log and state stores on Snakepit's stores, on disk and in memory.

use std::sync::Arc;
use std::time::Duration;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use snakepit_raft::{RaftLog, State, TypeConfig};
use snakepit_storage::{LogStore, MemoryLogStore, MemoryStateStore, StateStore};
use tempfile::TempDir;

/// Maximum delay of entries that no caller waits for.
const LAG_MAX: Duration = Duration::from_millis(20);

/// This is small, so that the suite also tests reads that return only some of the entries.
const READ_BYTES_MAX: usize = 64;

struct OnDisk;

impl StoreBuilder<TypeConfig, RaftLog<LogStore>, State<StateStore>, TempDir> for OnDisk {
    async fn build(
        &self,
    ) -> Result<(TempDir, RaftLog<LogStore>, State<StateStore>), StorageError<TypeConfig>> {
        let dir = TempDir::new().unwrap();
        let log = Arc::new(LogStore::open(dir.path()).unwrap());
        let state = Arc::new(StateStore::open(dir.path()).unwrap());
        Ok((
            dir,
            RaftLog::new(log, READ_BYTES_MAX),
            State::new(state, LAG_MAX).unwrap(),
        ))
    }
}

struct InMemory;

impl StoreBuilder<TypeConfig, RaftLog<MemoryLogStore>, State<MemoryStateStore>, TempDir>
    for InMemory
{
    async fn build(
        &self,
    ) -> Result<(TempDir, RaftLog<MemoryLogStore>, State<MemoryStateStore>), StorageError<TypeConfig>>
    {
        let dir = TempDir::new().unwrap();
        let state = Arc::new(MemoryStateStore::new(dir.path()));
        Ok((
            dir,
            RaftLog::new(Arc::new(MemoryLogStore::new()), READ_BYTES_MAX),
            State::new(state, LAG_MAX).unwrap(),
        ))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stores_on_disk_pass() {
    Suite::test_all(OnDisk).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stores_in_memory_pass() {
    Suite::test_all(InMemory).await.unwrap();
}
