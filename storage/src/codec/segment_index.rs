//! Format of an index file, which lies beside a segment in an archive, and of what a node keeps of dropped events.
//!
//! ```text
//! magic (8), length of the head (u32, little-endian)
//! head: with a frame, see `frame.rs`. The name of the file has its hash, and it has those of the blocks
//! blocks: zstd-compressed entries, with a frame. All entries are sorted by their keys
//! ```
//!
//! | Key of an entry | Value |
//! |---|---|
//! | [`DIRECTORY`] | The [`short_hash`] of each key of a session, and of each key of a call whose id has no time |
//! | [`CALL`], id | Positions of its events |
//! | [`POINTS`], session id | Positions of its points |
//! | [`POINT`], session id, position | The point, see `session_point.rs` |
//! | [`SESSION`], id | Positions of its events |
//!
//! A node has these keys in the column `tree`, whose own keys begin with a level below 64:
//!
//! | Key | Value |
//! |---|---|
//! | [`DROPPED`] | Position of the last dropped event |
//! | [`URL`] | The last archive that had all dropped events |
//! | [`FILES`], last position of a segment | [`RemoteFiles`] |
//! | [`MENTION`], short hash, last position of a segment | Empty. This is the directory |

use serde::{Deserialize, Serialize};

use super::keys;

/// The last byte is the format version.
pub(crate) const MAGIC: [u8; 8] = *b"SNPKIDX\x01";
/// Size of the magic and the length of the head.
pub(crate) const PREAMBLE_BYTES: usize = 12;
/// Size at which a block is complete, before compression.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;

pub(crate) const DIRECTORY: u8 = 0;
pub(crate) const CALL: u8 = 1;
pub(crate) const POINTS: u8 = 2;
pub(crate) const POINT: u8 = 3;
pub(crate) const SESSION: u8 = 4;

pub(crate) const DROPPED: u8 = 0x80;
pub(crate) const URL: u8 = 0x81;
pub(crate) const FILES: u8 = 0x82;
pub(crate) const MENTION: u8 = 0x83;

/// A collision only costs a needless read.
pub(crate) const SHORT_HASH_BYTES: usize = 6;

/// What follows from the events of a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outline {
    pub first: u64,
    pub last: u64,
    /// Chain hash before the first event.
    pub previous: [u8; 32],
    /// Chain hash, time and Raft index of the last event.
    pub hash: [u8; 32],
    pub time_ms: u64,
    pub raft_index: u64,
    /// The earliest and the latest time in the ids of its calls.
    pub calls_ms: Option<(u64, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexHead {
    pub outline: Outline,
    /// Size of the segment file.
    pub segment_bytes: u64,
    pub blocks: Vec<IndexBlock>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexBlock {
    pub first_key: Vec<u8>,
    /// Its offset from the end of the head.
    pub offset: u64,
    /// Size and BLAKE3 hash of its compressed bytes.
    pub bytes: u32,
    pub hash: [u8; 32],
}

/// The content of a block: keys and values.
pub(crate) type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// A segment and its index in the archive, which this node has checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemoteFiles {
    /// Name of the index file, from which that of the segment follows.
    pub index: String,
    pub segment_bytes: u64,
    pub outline: Outline,
}

pub(crate) fn key(kind: u8, id: &str) -> Vec<u8> {
    [&[kind], id.as_bytes()].concat()
}

pub(crate) fn point_key(session_id: &str, position: u64) -> Vec<u8> {
    [&key(POINT, session_id)[..], &keys::number(position)].concat()
}

pub(crate) fn short_hash(key: &[u8]) -> Vec<u8> {
    blake3::hash(key).as_bytes()[..SHORT_HASH_BYTES].to_vec()
}

/// The time in a key of a call whose id ends with a UUID of version 7, milliseconds since 1970.
pub(crate) fn call_ms(key: &[u8]) -> Option<u64> {
    let (_, end) = key.strip_prefix(&[CALL])?.split_last_chunk::<36>()?;
    let id = uuid::Uuid::try_parse_ascii(end).ok()?;
    (id.get_version_num() == 7).then_some(id.as_u64_pair().0 >> 16)
}

/// Encode ascending positions of a segment as differences (u32, little-endian), beginning with that to `first`.
pub(crate) fn encode_positions(mut first: u64, positions: &[u64]) -> Vec<u8> {
    let difference = |&position: &u64| position - std::mem::replace(&mut first, position);
    let differences = positions.iter().map(difference);
    differences
        .flat_map(|by| (by as u32).to_le_bytes())
        .collect()
}

pub(crate) fn decode_positions(mut first: u64, bytes: &[u8]) -> Vec<u64> {
    let next = |difference: &[u8; 4]| {
        first += u64::from(u32::from_le_bytes(*difference));
        first
    };
    bytes.as_chunks().0.iter().map(next).collect()
}
