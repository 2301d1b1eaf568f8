//! A digest of all rows, for comparing nodes and replays.

use super::keys::RowColumn;

/// BLAKE3 is several times as fast with large inputs, whose chunks it hashes in parallel.
const BUFFER_BYTES: usize = 64 << 10;

/// BLAKE3 hash of all rows in canonical order: by column, then by key. Each row is hashed as column (1 byte), length
/// of the key (4, big-endian), key, length of the value (4, big-endian), value. The layout on disk does not matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowsDigest {
    /// The hash.
    pub hash: [u8; 32],
    /// Number of rows.
    pub rows: u64,
    /// Total size of the keys and values, in bytes.
    pub bytes: u64,
}

/// An encoded row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowBytes {
    /// Its column.
    pub column: RowColumn,
    /// Its key in the column; see `codec::keys`.
    pub key: Vec<u8>,
    /// Its bytes; see `codec::row`.
    pub value: Vec<u8>,
}

/// Computes a [`RowsDigest`] from rows in canonical order.
#[derive(Clone, Debug, Default)]
pub struct RowsDigester {
    hasher: blake3::Hasher,
    buffer: Vec<u8>,
    rows: u64,
    bytes: u64,
}

impl RowsDigester {
    /// Add the next row.
    pub fn row(&mut self, column: RowColumn, key: &[u8], value: &[u8]) {
        self.buffer.push(column as u8);
        self.part(key);
        self.part(value);
        self.rows += 1;
        if self.buffer.len() >= BUFFER_BYTES {
            let whole = self.buffer.len() / BUFFER_BYTES * BUFFER_BYTES;
            self.hasher.update(self.buffer.drain(..whole).as_slice());
        }
    }

    /// The digest of the rows so far.
    pub fn finish(&self) -> RowsDigest {
        RowsDigest {
            hash: *self
                .hasher
                .clone()
                .update(&self.buffer)
                .finalize()
                .as_bytes(),
            rows: self.rows,
            bytes: self.bytes,
        }
    }

    fn part(&mut self, bytes: &[u8]) {
        // Keys have little more than 64 KiB and values at most `BODY_BYTES_MAX`, so both lengths fit.
        self.buffer
            .extend_from_slice(&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
        self.buffer.extend_from_slice(bytes);
        self.bytes += bytes.len() as u64;
    }
}
