//! Recognizes a write that a power cut has interrupted. RocksDB accepts a last record that is too short. But the file
//! may already have its full length, while some of its sectors did not reach the disk and contain zeros. RocksDB takes
//! this for damage. The write was never acknowledged, because its sync did not finish.

use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;

use snakepit_proto::files::file_error;

use super::files;
use super::records::{BLOCK_BYTES, FIRST, FULL, HEADER_BYTES, MIDDLE, record_at};

/// Smallest unit that a disk writes as a whole.
const SECTOR_BYTES: usize = 512;

/// Whether the newest log file of a RocksDB instance ends with a write that a power cut has interrupted.
pub(crate) fn ends_with_torn_write(folder: &Path) -> io::Result<bool> {
    match files(folder)?.pop() {
        Some(path) => Ok(is_torn(
            &fs::read(&path).map_err(file_error("read", &path))?,
        )),
        None => Ok(false),
    }
}

/// Whether the first damaged record is the last one, and has a sector of zeros.
fn is_torn(log: &[u8]) -> bool {
    let Some(damaged) = damaged_record(log) else {
        return false;
    };
    let is_last = !(damaged.end + 1..log.len()).any(|offset| begins_record(log, offset));
    is_last && has_zero_sector(log, damaged.start)
}

/// From the beginning of the first damaged record to its first damaged part.
fn damaged_record(log: &[u8]) -> Option<Range<usize>> {
    let mut offset = 0;
    // Beginning of the record whose parts are being read.
    let mut start = None;
    while offset < log.len() {
        let block_left = BLOCK_BYTES - offset % BLOCK_BYTES;
        if block_left < HEADER_BYTES {
            offset += block_left;
            continue;
        }
        let Some((kind, bytes)) = record_at(log, offset) else {
            return Some(start.unwrap_or(offset)..offset);
        };
        start = match kind {
            FIRST => Some(offset),
            MIDDLE => start,
            _ => None,
        };
        offset += bytes;
    }
    None
}

/// Whether a record that is not damaged begins at an offset.
fn begins_record(log: &[u8], offset: usize) -> bool {
    let kind = log.get(offset + HEADER_BYTES - 1);
    matches!(kind, Some(&FULL | &FIRST)) && record_at(log, offset).is_some()
}

/// Whether a sector contains only zeros from `start` on.
fn has_zero_sector(log: &[u8], start: usize) -> bool {
    let record = &log[start..];
    let first_bytes = (SECTOR_BYTES - start % SECTOR_BYTES).min(record.len());
    let (first, others) = record.split_at(first_bytes);
    let mut sectors = std::iter::once(first).chain(others.chunks(SECTOR_BYTES));
    sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}
