//! The frame around encoded values: version (1 byte), kind (1), CRC-32C of all other bytes (4, little-endian), body
//! (bincode).
//!
//! The kind is the number of a format. If a format changes, it gets a new kind, and the old one stays readable, as in
//! `payload.rs`. The version is that of the frame, and the same for all kinds, so it never changes.

use std::collections::{BTreeMap, BTreeSet};

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::enc::write::SizeWriter;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};
use snakepit_machine::{Answer, Command, Outcome, Row};

use super::BODY_BYTES_MAX;
use super::meta::ChainMeta;
use super::segment::Index;
use super::segment_index::{Entries, IndexHead, RemoteFiles};
use super::stored_proposal::{FirstProposal, ListProposal};
use crate::error::CodecError;
use crate::records::{AppliedState, EntryId, MembershipRecord, NodeAddress, VoteRecord};

/// The version of the frame.
pub(crate) const VERSION: u8 = 4;
/// Size of the header before the body, in bytes.
const HEADER_BYTES: usize = 6;
/// Maximum size of a decoded body, in bytes. Decoding counts eight bytes for a number or a length that may have only one,
/// and everything that can be encoded must be readable.
const DECODED_BYTES_MAX: usize = 8 * BODY_BYTES_MAX;

/// A value that is stored or sent in a frame.
pub trait Framed: Serialize + DeserializeOwned {
    /// Its kind in the frame.
    const KIND: u8;
    /// Its name in errors.
    const NAME: &'static str;
}

macro_rules! framed {
    ($($kind:literal, $name:literal: $type:ty;)*) => {
        /// All kinds that this build knows.
        const KINDS: &[u8] = &[$($kind),*];
        $(
            impl Framed for $type {
                const KIND: u8 = $kind;
                const NAME: &'static str = $name;
            }
        )*
    };
}

// Each format has its own kind, so that they are not confused. The numbers below 16, from 18, from 33 and from 56 are
// free for new ones.
framed! {
    // The payloads of log entries, see `payload.rs`.
    0, "entry payload": ();
    1, "entry payload": FirstProposal;
    2, "entry payload": MembershipRecord;
    3, "entry payload": ListProposal;
    // A command that a follower forwards to the leader, and the leader's answer.
    16, "command": Command;
    17, "outcome": Outcome;
    // Replays and digests compare the bytes of rows.
    32, "row": Row;
    48, "vote": VoteRecord;
    49, "mark": Option<EntryId>;
    50, "applied state": AppliedState;
    51, "chain head": ChainMeta;
    52, "the index of a segment": Index;
    53, "the head of an index file": IndexHead;
    54, "a block of an index file": Entries;
    55, "the files of dropped events": RemoteFiles;
}

type Config = Configuration<LittleEndian, Varint, Limit<DECODED_BYTES_MAX>>;

fn config() -> Config {
    bincode::config::standard().with_limit::<DECODED_BYTES_MAX>()
}

/// Encode a value. Fails if it has more than 64 MiB.
pub fn encode<T: Framed>(value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    encode_into(value, &mut bytes)?;
    Ok(bytes)
}

/// Append an encoded value to `buffer`, which is not usable after an error.
pub(crate) fn encode_into<T: Framed>(value: &T, buffer: &mut Vec<u8>) -> Result<(), CodecError> {
    encode_as::<T>(value, buffer)
}

/// Like [`encode_into`], for a value that is serialized like a `T`.
pub(super) fn encode_as<T: Framed>(
    value: &impl Serialize,
    buffer: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let start = buffer.len();
    buffer.extend([VERSION, T::KIND, 0, 0, 0, 0]);
    bincode::serde::encode_into_std_write(value, buffer, config())
        .map_err(|error| CodecError::damaged(T::NAME, format!("cannot be encoded: {error}")))?;
    let frame = &mut buffer[start..];
    let body_bytes = frame.len() - HEADER_BYTES;
    if body_bytes > BODY_BYTES_MAX {
        return Err(too_large(T::NAME, body_bytes));
    }
    let sum = checksum(frame);
    frame[2..HEADER_BYTES].copy_from_slice(&sum.to_le_bytes());
    Ok(())
}

/// The size of a value's body, in bytes; `None` if it cannot be encoded.
pub(crate) fn encoded_bytes(value: &impl Serialize) -> Option<usize> {
    let mut size = SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, config()).ok()?;
    Some(size.bytes_written)
}

/// Check and decode a value.
pub fn decode<T: Framed>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_as::<T, T>(bytes)
}

/// Like [`decode`], for a value that was serialized instead of a `T`.
pub(super) fn decode_as<T: Framed, V: DeserializeOwned>(bytes: &[u8]) -> Result<V, CodecError> {
    let (kind, body) = check(T::NAME, bytes)?;
    if kind != T::KIND {
        return Err(wrong_kind(T::NAME, kind, T::KIND));
    }
    let (value, used) = bincode::serde::decode_from_slice(body, config())
        .map_err(|error| CodecError::damaged(T::NAME, format!("cannot be decoded: {error}")))?;
    if used != body.len() {
        let reason = format!("it has {} additional bytes", body.len() - used);
        return Err(CodecError::damaged(T::NAME, reason));
    }
    Ok(value)
}

/// Check version, size and checksum. Returns the kind and the body.
pub(super) fn check<'a>(what: &str, bytes: &'a [u8]) -> Result<(u8, &'a [u8]), CodecError> {
    let kind = kind(what, bytes)?;
    let body = &bytes[HEADER_BYTES..];
    if body.len() > BODY_BYTES_MAX {
        return Err(too_large(what, body.len()));
    }
    let stored = u32::from_le_bytes([bytes[2], bytes[3], bytes[4], bytes[5]]);
    let computed = checksum(bytes);
    if stored != computed {
        let reason = format!("checksum {computed:08x} instead of {stored:08x}");
        return Err(CodecError::damaged(what, reason));
    }
    Ok((kind, body))
}

/// The error for a checked value that has a different kind. A newer release may have written it in a new format.
pub(super) fn wrong_kind(what: &str, kind: u8, expected: u8) -> CodecError {
    if KINDS.contains(&kind) {
        CodecError::damaged(what, format!("kind {kind} instead of {expected}"))
    } else {
        CodecError::unknown_version(what, kind, expected)
    }
}

/// Check the header only. Returns the kind.
pub(super) fn kind(what: &str, bytes: &[u8]) -> Result<u8, CodecError> {
    if bytes.len() < HEADER_BYTES {
        let reason = format!(
            "it has {} bytes, but a header has {HEADER_BYTES}",
            bytes.len()
        );
        return Err(CodecError::damaged(what, reason));
    }
    if bytes[0] != VERSION {
        return Err(CodecError::unknown_version(what, bytes[0], VERSION));
    }
    Ok(bytes[1])
}

fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..2]), &bytes[HEADER_BYTES..])
}

fn too_large(what: &str, bytes: usize) -> CodecError {
    CodecError::TooLarge {
        what: what.into(),
        bytes,
        bytes_max: BODY_BYTES_MAX,
    }
}

/// Index of [`Row::Request`] in the enum.
const REQUEST_VARIANT: u32 = 3;

/// Append an answer to `buffer`, encoded like a [`Row::Request`]. `buffer` is not usable after an error.
pub(crate) fn encode_answer_into(answer: &Answer, buffer: &mut Vec<u8>) -> Result<(), CodecError> {
    encode_as::<Row>(&AnswerRow(answer), buffer)
}

/// Serializes an answer as a row, without copying it.
struct AnswerRow<'a>(&'a Answer);

impl Serialize for AnswerRow<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_newtype_variant("Row", REQUEST_VARIANT, "Request", self.0)
    }
}

/// The applied state in the first release. Its nodes had an address for clients, for other nodes and for HTTP.
#[derive(Deserialize)]
struct FirstAppliedState {
    last: Option<EntryId>,
    membership_id: Option<EntryId>,
    configs: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, [String; 3]>,
}

/// Decode an applied state of the first release.
pub(crate) fn decode_first_applied(bytes: &[u8]) -> Result<AppliedState, CodecError> {
    let first: FirstAppliedState = decode_as::<AppliedState, _>(bytes)?;
    let node = |[client, peer, http]: [String; 3]| NodeAddress {
        incarnation: String::new(),
        client,
        peer,
        http,
    };
    let nodes = first.nodes.into_iter();
    Ok(AppliedState {
        last: first.last,
        membership_id: first.membership_id,
        membership: MembershipRecord {
            configs: first.configs,
            nodes: nodes.map(|(id, addresses)| (id, node(addresses))).collect(),
        },
        machine_version: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_encoded_like_its_row() {
        let answer = Answer::ProgramPut { version: 7 };
        let mut bytes = b"before".to_vec();
        encode_answer_into(&answer, &mut bytes).unwrap();
        let row = Row::Request(answer);
        assert_eq!(decode::<Row>(&bytes[6..]).unwrap(), row);
        assert_eq!(bytes[6..], encode(&row).unwrap());
    }
}
