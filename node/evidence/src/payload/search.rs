//! Finds a value anywhere in the log. The search reads the stored bytes of each event, so it needs no list of the fields
//! that can hold values.

use std::collections::BTreeMap;
use std::io::Write as _;

use memchr::memmem::Finder;
use snakepit_machine::Payload;
use zstd::stream::write::Decoder;

use super::Change;
use super::encodings::{from_base64, from_url, inflated, unescaped};

/// Maximum number of encodings around a value. Bytes in a compressed description in metadata have three.
const DEPTH_MAX: u8 = 4;
/// The shortest Base64 text that is worth decoding for the compressed data in it.
const COMPRESSED_CHARS_MIN: usize = 24;

/// A search for one value. It must get the events in the order of the log.
pub struct ValueSearch {
    finder: Finder<'static>,
    /// Whether the value has characters that a URL may escape.
    can_be_escaped: bool,
    /// Whether the value may be a number, which events store in binary.
    is_number: bool,
    /// The release bundle that each pool is uploading. The buffer has the end of what was searched.
    bundles: BTreeMap<String, Decoder<'static, Vec<u8>>>,
}

impl ValueSearch {
    /// Search for these bytes, which must not be empty.
    pub fn new(value: &[u8]) -> Self {
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
        Self {
            finder: Finder::new(value).into_owned(),
            can_be_escaped: !value.iter().all(is_plain),
            is_number: str::from_utf8(value).is_ok_and(|text| text.parse::<f64>().is_ok()),
            bundles: BTreeMap::new(),
        }
    }

    /// Whether an event holds the value. `bytes` is the encoded event, and `payload` its decoded change.
    pub fn matches(&mut self, bytes: &[u8], payload: &Payload) -> bool {
        self.is_in_bundle(payload) || self.is_in(bytes, DEPTH_MAX) || self.is_number_in(payload)
    }

    fn is_in(&self, data: &[u8], depth: u8) -> bool {
        if self.finder.find(data).is_some() {
            return true;
        }
        let Some(depth) = depth.checked_sub(1) else {
            return false;
        };
        let is_inside = |decoded: Vec<u8>| self.is_in(&decoded, depth);
        let chars_min = (self.finder.needle().len() * 4 / 3).min(COMPRESSED_CHARS_MIN);
        inflated(data).any(is_inside)
            || from_base64(data, chars_min).any(is_inside)
            || (self.can_be_escaped && from_url(data).any(is_inside))
            // The line breaks of Base64 are escaped too.
            || unescaped(data).is_some_and(is_inside)
    }

    fn is_number_in(&self, payload: &Payload) -> bool {
        self.is_number
            && serde_json::to_vec(&Change::displayed(payload))
                .is_ok_and(|json| self.is_in(&json, 0))
    }

    /// A bundle is one zstd stream, which is uploaded in parts.
    fn is_in_bundle(&mut self, payload: &Payload) -> bool {
        let Payload::ReleasePartPut(part) = payload else {
            return false;
        };
        let begun = self.bundles.remove(&part.pool).filter(|_| part.offset > 0);
        let Some(mut bundle) = begun.or_else(|| Decoder::new(Vec::new()).ok()) else {
            return false;
        };
        // Whatever precedes the damage in a bundle is still searched.
        let _ = bundle.write_all(&part.data).and_then(|()| bundle.flush());
        let files = bundle.get_mut();
        let is_found = self.is_in(files, DEPTH_MAX);
        files.drain(..(files.len() + 1).saturating_sub(self.finder.needle().len()));
        self.bundles.insert(part.pool.clone(), bundle);
        is_found
    }
}
