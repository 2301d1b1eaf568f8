//! Persistent storage of a node: the Raft log, the events, the rows and the snapshots, with all their byte formats.
//!
//! A data directory contains two RocksDB instances, [`LogStore`] and [`StateStore`]. Raft uses them through [`traits`].
//!
//! The modules form layers. Each imports only those after it, which `scripts/lib/check_circles.py` enforces.
//!
//! | Modules | Purpose |
//! |---|---|
//! | [`restore`] | Builds a new data directory from a backup or from stopped nodes |
//! | [`removal`] | The rules by which a restore removes old history |
//! | [`backup`], [`base`] | Copies of the event log, and saved states from which a replay can begin |
//! | [`memory`] | Both stores in memory, for tests and simulation |
//! | [`loss`] | Finds out whether a stopped node has lost writes |
//! | [`state_store`] | Events and rows. Each apply is one atomic write |
//! | [`log_store`] | The Raft log, its vote and its marks. Writes are flushed in groups |
//! | `fold`, `job_changes` | Computes the effects of applying entries, for both state stores |
//! | [`traits`] | The interfaces for Raft |
//! | [`snapshot`], `segment` | Files with the state, and with archived events |
//! | [`replay`], `head` | Rebuilds rows from stored events; the summary of a state |
//! | [`codec`] | All byte formats |
//! | [`lineage`], [`identity`] | Which history a cluster has; which node owns a data directory, and its layout |
//! | [`tree`], `records` | The Merkle tree; the records that the stores exchange with Raft |
//! | [`file_store`], `wal`, `rocks`, [`temporary`], [`priority`], `sync`, [`error`] | Local or remote files, RocksDB's WALs and options, space for temporary files, CPU priorities, locks and errors |

pub mod backup;
pub mod base;
pub mod codec;
pub mod error;
pub mod file_store;
mod fold;
mod head;
pub mod identity;
mod job_changes;
pub mod lineage;
pub mod log_store;
pub mod loss;
pub mod memory;
pub mod priority;
mod records;
pub mod removal;
pub mod replay;
pub mod restore;
mod rocks;
mod segment;
mod sha256;
pub mod snapshot;
pub mod state_store;
mod sync;
pub mod temporary;
pub mod traits;
pub mod tree;
mod wal;

pub use backup::Backup;
pub use codec::{RowsDigest, StoredEvent};
pub use error::CodecError;
pub use file_store::file_digest;
pub use head::Head;
pub use identity::{DataDir, Identity};
pub use lineage::History;
pub use log_store::LogStore;
pub use memory::{MemoryLogStore, MemoryStateStore};
pub use records::*;
pub use replay::{Replay, ReplayError, ReplayedRows};
pub use snapshot::SnapshotManifest;
pub use state_store::{StateStore, StateView};
pub use traits::*;
