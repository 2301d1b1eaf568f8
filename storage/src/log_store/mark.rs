//! The sync mark: the sequence number of the log's last synced write, in a file outside RocksDB. It is written after the sync
//! and before the acknowledgement. It needs no sync of its own, because it may lag, but is never ahead.
//!
//! The file has the number (8 bytes) and a CRC-32C (4), both little-endian. The checksum also covers the incarnation, so the
//! mark of an earlier directory at the same path is as invalid as a damaged one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use snakepit_proto::files::{Readers, file_error};

use crate::identity::{DataDir, Identity, read_if_exists, replace_file};

pub(crate) struct SyncMark {
    file: File,
    incarnation: String,
    /// Whether the last write has failed.
    is_failing: bool,
}

impl SyncMark {
    /// The mark of a directory; `None` unless it is valid.
    pub(crate) fn read(data: &DataDir) -> io::Result<Option<u64>> {
        let bytes = read_if_exists(&data.sync_mark())?.unwrap_or_default();
        let incarnation = Identity::incarnation_in(data)?;
        let write = bytes.first_chunk().copied().map(u64::from_le_bytes);
        Ok(write.filter(|write| bytes.starts_with(&encode(&incarnation, *write))))
    }

    /// Set the mark durably, whatever it was. It gets a new file, because a copy of the directory may have a hard link to the old one.
    pub(super) fn create(data: &DataDir, write: u64) -> io::Result<Self> {
        let (path, incarnation) = (data.sync_mark(), Identity::incarnation_in(data)?);
        replace_file(&path, &encode(&incarnation, write), Readers::Owner)?;
        let file = File::options().write(true).open(&path);
        let file = file.map_err(file_error("open", &path))?;
        Ok(Self {
            file,
            incarnation,
            is_failing: false,
        })
    }

    /// Record a synced write. That write is safe even if this fails, so the node continues.
    pub(super) fn advance(&mut self, write: u64) {
        let result = self.file.write_all_at(&encode(&self.incarnation, write), 0);
        if let (Err(error), false) = (&result, self.is_failing) {
            tracing::error!(%error, "cannot update raft.synced, so a later loss of Raft log files may go undetected; hint: check the disk");
        }
        self.is_failing = result.is_err();
    }
}

fn encode(incarnation: &str, write: u64) -> [u8; 12] {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&write.to_le_bytes());
    let checksum = crc32c::crc32c_append(crc32c::crc32c(incarnation.as_bytes()), &bytes[..8]);
    bytes[8..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}
