//! The checksum by which manifests name the content of a file.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;

use sha2::{Digest as _, Sha256};

/// The size of a file in bytes, and its SHA-256.
pub fn file_digest(path: &Path) -> io::Result<(u64, [u8; 32])> {
    let mut file = BufReader::with_capacity(64 << 10, File::open(path)?);
    let (mut bytes, mut sha256) = (0, Sha256::new());
    loop {
        let part = file.fill_buf()?;
        if part.is_empty() {
            return Ok((bytes, sha256.finalize().into()));
        }
        sha256.update(part);
        let read = part.len();
        file.consume(read);
        bytes += read as u64;
    }
}
