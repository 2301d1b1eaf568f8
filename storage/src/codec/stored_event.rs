//! A stored event and its link in the hash chain. Its value in the `events` column is: version (1 byte), chain hash (32),
//! the event's bytes (Protobuf), which the hash covers.

use crate::error::CodecError;
use crate::sha256::sha256;

/// A stored event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEvent {
    /// Its position, from 1.
    pub position: u64,
    /// Its bytes, encoded with Protobuf.
    pub bytes: Vec<u8>,
    /// SHA-256 of the previous event's hash and these bytes.
    pub hash: [u8; 32],
}

impl StoredEvent {
    /// The event at a position. `previous` is the hash of the event before it.
    pub(crate) fn new(position: u64, bytes: Vec<u8>, previous: &[u8; 32]) -> Self {
        let hash = chain(previous, &bytes);
        Self {
            position,
            bytes,
            hash,
        }
    }
}

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 33;

/// Compute the hash of an event: SHA-256 of the previous event's hash and the event's stored bytes. Any standard
/// library can check it. The first event follows [`GENESIS`].
pub fn chain(previous: &[u8; 32], bytes: &[u8]) -> [u8; 32] {
    sha256(&[previous, bytes])
}

/// The hash before the first event.
pub const GENESIS: [u8; 32] = [0; 32];

/// Append an encoded event to `buffer`. Its position is the key and not part of the value.
pub(crate) fn encode_into(hash: &[u8; 32], bytes: &[u8], buffer: &mut Vec<u8>) {
    buffer.reserve(HEADER_BYTES + bytes.len());
    buffer.push(VERSION);
    buffer.extend_from_slice(hash);
    buffer.extend_from_slice(bytes);
}

/// Decode the hash and the bytes of the event at a position.
pub(crate) fn decode(position: u64, value: &[u8]) -> Result<([u8; 32], &[u8]), CodecError> {
    let what = || format!("event {position}");
    let Some((header, bytes)) = value.split_first_chunk::<HEADER_BYTES>() else {
        return Err(CodecError::damaged(
            what(),
            format!("it has only {} bytes", value.len()),
        ));
    };
    let [version, hash @ ..] = *header;
    if version != VERSION {
        return Err(CodecError::unknown_version(what(), version, VERSION));
    }
    Ok((hash, bytes))
}
