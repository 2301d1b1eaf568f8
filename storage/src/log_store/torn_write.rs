//! Recognizes a write that a power cut has interrupted. RocksDB accepts a last record that is too short. But the file
//! may already have its full length, while some of its sectors did not reach the disk and contain zeros. RocksDB takes
//! this for damage. The write was never acknowledged, because its sync did not finish.
//!
//! The format of RocksDB's log files is in `db/log_format.h` of its sources.

use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use snakepit_proto::files::file_error;

/// Records do not cross the borders of blocks. Longer ones are split.
const BLOCK_BYTES: usize = 32 << 10;
/// Checksum (4 bytes), length (2), type (1).
const HEADER_BYTES: usize = 7;
/// Types of records, and of the parts of a long record.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
/// Smallest unit that a disk writes as a whole.
const SECTOR_BYTES: usize = 512;

/// Whether the newest log file of a RocksDB instance ends with a write that a power cut has interrupted.
pub(super) fn ends_with_torn_write(folder: &Path) -> io::Result<bool> {
    match newest_log_file(folder)? {
        Some(path) => Ok(is_torn(
            &fs::read(&path).map_err(file_error("read", &path))?,
        )),
        None => Ok(false),
    }
}

fn newest_log_file(folder: &Path) -> io::Result<Option<PathBuf>> {
    let mut newest = None;
    for entry in fs::read_dir(folder).map_err(file_error("list", folder))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "log")
            && let Some(number) = path
                .file_stem()
                .and_then(|stem| stem.to_str()?.parse().ok())
        {
            newest = newest.max(Some((number, path)));
        }
    }
    Ok(newest.map(|(_, path): (u64, _)| path))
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

/// Type and size of the record, or part of a record, at an offset; `None` if it is damaged.
fn record_at(log: &[u8], offset: usize) -> Option<(u8, usize)> {
    let block_end = (offset / BLOCK_BYTES + 1) * BLOCK_BYTES;
    let block = &log[offset..block_end.min(log.len())];
    let [a, b, c, d, low, high, kind, ..] = *block else {
        return None;
    };
    let bytes = HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
    let checked = block.get(HEADER_BYTES - 1..bytes)?;
    // RocksDB masks checksums, because records may contain checksums themselves.
    let masked = crc32c::crc32c(checked)
        .rotate_right(15)
        .wrapping_add(0xa282_ead8);
    (masked == u32::from_le_bytes([a, b, c, d])).then_some((kind, bytes))
}

/// Whether a sector contains only zeros from `start` on.
fn has_zero_sector(log: &[u8], start: usize) -> bool {
    let record = &log[start..];
    let first_bytes = (SECTOR_BYTES - start % SECTOR_BYTES).min(record.len());
    let (first, others) = record.split_at(first_bytes);
    let mut sectors = std::iter::once(first).chain(others.chunks(SECTOR_BYTES));
    sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}
