//! A snapshot is a RocksDB checkpoint (hard links) with a manifest, sent and received as files.
//!
//! ```text
//! snapshots/<id>/            complete: files and manifest.json, synced, renamed into place
//! snapshots/<id>.tmp/        being built; removed on start
//! snapshots/<id>.staging/    being received; kept, so that an interrupted transfer can continue
//! ```
//!
//! To send a snapshot, call [`SnapshotManifest::read`], and [`open_at`] for each file. To receive one, call
//! `StateStorage::staging`, [`receive_at`] for each file, [`SnapshotManifest::write`] and
//! `StateStorage::install_snapshot`.

mod files;
mod folder;
mod manifest;

pub use self::files::{bytes_received, open_at, receive_at};
pub(crate) use self::files::{hash_file, link_or_copy, verify};
pub(crate) use self::folder::{InstallStep, OtherSnapshots, SnapshotFolder, move_staged, new_id};
pub(crate) use self::manifest::check_id;
pub use self::manifest::{MANIFEST_NAME, SnapshotFile, SnapshotManifest};

#[cfg(test)]
mod tests;
