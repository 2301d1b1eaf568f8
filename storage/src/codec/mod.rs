//! All byte formats of this crate, except those of events, which are in `snakepit-proto`.
//!
//! Values have a frame with version, kind and checksum (`frame.rs`). Keys are sorted like their content ([`keys`]).
//! Only this module uses bincode. `golden/` contains one file for each format. If any byte changes, the golden tests
//! fail, and the format needs a new kind or version, beside the old one. `GOLDEN_WRITE=1 cargo test -p snakepit-storage
//! golden` writes the files of new formats. `scripts/verify` fails if a file changes.

pub(crate) mod base;
mod digest;
mod frame;
pub mod keys;
pub(crate) mod log_entry;
pub(crate) mod meta;
pub mod payload;
pub(crate) mod segment;
pub(crate) mod segment_index;
pub(crate) mod session_point;
pub mod stored_event;
mod stored_proposal;

pub use self::digest::{RowBytes, RowsDigest, RowsDigester};
pub use self::frame::{Framed, decode, encode};
pub(crate) use self::frame::{
    decode_first_applied, encode_answer_into, encode_into, encoded_bytes,
};
pub use self::stored_event::StoredEvent;

/// Maximum size of the body of an encoded value, in bytes.
const BODY_BYTES_MAX: usize = 64 << 20;

#[cfg(test)]
mod arbitrary_tests;
#[cfg(test)]
mod extreme_tests;
#[cfg(test)]
mod golden_tests;
