//! Parses a WAL file. Its format is in `db/log_format.h` of RocksDB's sources.

use std::ops::Range;

/// Records do not cross the borders of blocks. Longer ones are split.
pub(super) const BLOCK_BYTES: usize = 32 << 10;
/// Checksum (4 bytes), length (2), type (1).
pub(super) const HEADER_BYTES: usize = 7;
/// Types of records, and of the parts of a long record.
pub(super) const FULL: u8 = 1;
pub(super) const FIRST: u8 = 2;
pub(super) const MIDDLE: u8 = 3;
const LAST: u8 = 4;
/// A write batch begins with its first sequence number (8 bytes) and its number of writes (4).
const BATCH_HEADER_BYTES: usize = 12;

/// One write batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    /// Its place in the file.
    pub bytes: Range<usize>,
    /// The sequence numbers of its writes.
    pub writes: Range<u64>,
}

/// The batches from an offset up to the first damaged or incomplete one. `log` must begin with a block.
pub(super) fn batches(log: &[u8], mut offset: usize) -> impl Iterator<Item = Batch> {
    std::iter::from_fn(move || {
        let batch = batch_at(log, offset)?;
        offset = batch.bytes.end;
        Some(batch)
    })
}

fn batch_at(log: &[u8], start: usize) -> Option<Batch> {
    let (mut offset, mut header) = (start, Vec::new());
    let mut expected = [FULL, FIRST];
    loop {
        offset = skip_padding(offset);
        let (kind, bytes) = record_at(log, offset).filter(|(kind, _)| expected.contains(kind))?;
        let payload = &log[offset + HEADER_BYTES..offset + bytes];
        header.extend(payload.iter().take(BATCH_HEADER_BYTES - header.len()));
        offset += bytes;
        if kind == FULL || kind == LAST {
            break;
        }
        expected = [MIDDLE, LAST];
    }
    let first = u64::from_le_bytes(*header.first_chunk()?);
    let count = u32::from_le_bytes(*header[8..].first_chunk()?);
    Some(Batch {
        bytes: start..offset,
        writes: first..first.checked_add(count.into())?,
    })
}

/// Skip the end of a block that is too short for a record.
fn skip_padding(offset: usize) -> usize {
    let block_left = BLOCK_BYTES - offset % BLOCK_BYTES;
    match block_left < HEADER_BYTES {
        true => offset + block_left,
        false => offset,
    }
}

/// Type and size of the record, or part of a record, at an offset; `None` if it is damaged.
pub(super) fn record_at(log: &[u8], offset: usize) -> Option<(u8, usize)> {
    let block_end = (offset / BLOCK_BYTES + 1) * BLOCK_BYTES;
    let block = log.get(offset..block_end.min(log.len()))?;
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The WAL that RocksDB writes for values of these sizes.
    fn wal_of(sizes: &[usize]) -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        let db = rocksdb::DB::open_default(dir.path()).unwrap();
        for size in sizes {
            db.put("key", vec![7; *size]).unwrap();
        }
        std::fs::read(&crate::wal::files(dir.path()).unwrap()[0]).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// The first value ends near the end of a block, so that padding and split headers occur.
        #[test]
        fn batches_are_read_up_to_the_first_damage(
            first in BLOCK_BYTES - 60..BLOCK_BYTES - 20,
            others in prop::collection::vec(prop_oneof![0..100_usize, 0..3 * BLOCK_BYTES], 1..8),
            damage in any::<prop::sample::Index>(),
        ) {
            let sizes = [&[first], &others[..]].concat();
            let mut log = wal_of(&sizes);
            let all: Vec<_> = batches(&log, 0).collect();
            let expected = (1..=sizes.len() as u64).map(|number| number..number + 1);
            prop_assert!(all.iter().map(|batch| batch.writes.clone()).eq(expected));
            prop_assert_eq!(all.last().unwrap().bytes.end, log.len());

            let at = skip_padding(damage.index(log.len()));
            let before = all.iter().filter(|batch| batch.bytes.end <= at).cloned();
            let before: Vec<_> = before.collect();
            prop_assert_eq!(&Vec::from_iter(batches(&log[..at.min(log.len())], 0)), &before);
            if let Some(byte) = log.get_mut(at) {
                *byte ^= 0x10;
                prop_assert!(batches(&log, 0).count() <= before.len() + 1);
            }
        }
    }
}
