//! Format of a segment file: archived events in compressed blocks, and an index of the blocks.
//!
//! ```text
//! magic (8)
//! blocks: zstd-compressed records; a record is a length (u32, little-endian) and the stored bytes of an event
//! index: with a frame, see `frame.rs`
//! trailer: offset of the index (u64, little-endian), its length (u32, little-endian), magic (8)
//! ```
//!
//! Chain hashes are not stored for each event: a block contains only the hash before its first event. The hashes
//! computed from it must lead to the hash in the next block.

use serde::{Deserialize, Serialize};

use super::{BODY_BYTES_MAX, StoredEvent};
use crate::error::CodecError;

/// First and last bytes of a segment file. The last byte is the format version.
pub(crate) const MAGIC: [u8; 8] = *b"SNPKSEG\x01";
/// Size of the trailer after the index, in bytes.
pub(crate) const TRAILER_BYTES: u64 = 8 + 4 + 8;
/// Size at which a block is complete, in bytes. Only a large last event can make it much larger.
pub(crate) const BLOCK_BYTES: usize = 128 << 10;
/// Maximum size of a decompressed block, in bytes.
pub(crate) const BLOCK_BYTES_MAX: usize = BODY_BYTES_MAX + BLOCK_BYTES;

/// The content of a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Index {
    /// Position of its first event.
    pub first: u64,
    /// Position of its last event.
    pub last: u64,
    /// Chain hash of its last event.
    pub hash: [u8; 32],
    /// Its blocks, in order.
    pub blocks: Vec<Block>,
}

/// A block of events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    /// Position of its first event.
    pub first: u64,
    /// Its offset in the file.
    pub offset: u64,
    /// Its compressed size.
    pub bytes: u32,
    /// Chain hash before its first event.
    pub previous: [u8; 32],
}

pub(crate) fn encode_trailer(offset: u64, bytes: u32) -> [u8; TRAILER_BYTES as usize] {
    let mut trailer = [0; TRAILER_BYTES as usize];
    trailer[..8].copy_from_slice(&offset.to_le_bytes());
    trailer[8..12].copy_from_slice(&bytes.to_le_bytes());
    trailer[12..].copy_from_slice(&MAGIC);
    trailer
}

/// Offset and length of the index.
pub(crate) fn decode_trailer(
    trailer: &[u8; TRAILER_BYTES as usize],
) -> Result<(u64, u32), CodecError> {
    let [offset @ .., _, _, _, _, _, _, _, _, _, _, _, _] = *trailer;
    let [_, _, _, _, _, _, _, _, a, b, c, d, magic @ ..] = *trailer;
    check_magic(&magic)?;
    Ok((u64::from_le_bytes(offset), u32::from_le_bytes([a, b, c, d])))
}

pub(crate) fn check_magic(actual: &[u8; 8]) -> Result<(), CodecError> {
    let [name @ .., version] = MAGIC;
    let [actual_name @ .., actual_version] = *actual;
    if actual_name != name {
        return Err(CodecError::damaged(
            "a segment",
            "it does not begin or end like a segment",
        ));
    }
    if actual_version != version {
        return Err(CodecError::unknown_version(
            "a segment",
            actual_version,
            version,
        ));
    }
    Ok(())
}

pub(crate) fn push_record(block: &mut Vec<u8>, event: &[u8]) -> Result<(), CodecError> {
    let length = u32::try_from(event.len()).map_err(|_| CodecError::TooLarge {
        what: "an event".into(),
        bytes: event.len(),
        bytes_max: BODY_BYTES_MAX,
    })?;
    block.extend_from_slice(&length.to_le_bytes());
    block.extend_from_slice(event);
    Ok(())
}

/// The events of a decompressed block. `first` is the position of the first one, `previous` the hash before it.
pub(crate) fn events(
    block: &[u8],
    first: u64,
    previous: &[u8; 32],
) -> Result<Vec<StoredEvent>, CodecError> {
    let mut events: Vec<StoredEvent> = Vec::new();
    let mut rest = block;
    while !rest.is_empty() {
        let split = rest.split_first_chunk::<4>().and_then(|(length, content)| {
            content.split_at_checked(u32::from_le_bytes(*length) as usize)
        });
        let (event, remaining) = split
            .ok_or_else(|| CodecError::damaged("a block of a segment", "a record is truncated"))?;
        let position = first + events.len() as u64;
        let previous = events.last().map_or(previous, |last| &last.hash);
        events.push(StoredEvent::new(position, event.to_vec(), previous));
        rest = remaining;
    }
    Ok(events)
}
