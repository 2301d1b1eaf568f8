//! Persistent storage of a node: the Raft log, the events, the rows and the snapshots, with all their byte formats.
//!
//! A data directory contains two RocksDB instances ([`identity`] describes its layout):
//!
//! - [`log_store::LogStore`]: the Raft log, its vote and its marks. Writes are flushed to disk in groups.
//! - [`state_store::StateStore`]: events and rows. Each apply is one write. Snapshots consist of hard links.
//!
//! [`restore`] replays the events of other nodes or of a [`backup`] into a new data directory.
//!
//! Raft uses them through [`traits`]. [`memory`] implements the same traits in memory, for tests and simulation. Only
//! [`codec`] defines byte formats, only [`replay`] rebuilds rows from stored events, and only [`tree`] computes the
//! Merkle tree.

pub mod backup;
pub mod base;
pub mod codec;
pub mod error;
mod file_digest;
pub mod file_store;
mod fold;
mod head;
pub mod history;
pub mod identity;
mod job_ends;
mod job_listener;
pub mod log_store;
pub mod memory;
mod records;
pub mod replay;
pub mod restore;
mod rocksdb_options;
mod segment;
pub mod snapshot;
pub mod state_store;
mod stored_event;
mod sync;
pub mod traits;
pub mod tree;
mod write_buffers;

pub use backup::Backup;
pub use error::CodecError;
pub use file_digest::file_digest;
pub use head::Head;
pub use history::History;
pub use identity::{DataDir, Identity};
pub use log_store::LogStore;
pub use memory::{MemoryLogStore, MemoryStateStore};
pub use records::*;
pub use replay::{Replay, ReplayError, ReplayedRows};
pub use snapshot::SnapshotManifest;
pub use state_store::{RowsDigest, StateStore, StateView};
pub use stored_event::StoredEvent;
pub use traits::*;
