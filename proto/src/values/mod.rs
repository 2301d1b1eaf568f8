//! Values in the bridge protocol: an `Any` with JSON in `value` and the type's name in `type_url`, and an optional
//! binary payload. The format is specified in `docs/reference/encoding.md`.
//!
//! Both versions of Snakepit send JSON. Real protobuf wrappers, such as `google.protobuf.StringValue`, are also
//! accepted.

mod json;
mod plain;
mod read;
mod text;
mod write;

pub use json::{
    any_from_json, any_to_json, anys_from_json, bytes_to_json, parse_json, type_name_of,
};
pub use plain::{from_item_text, is_raw, to_item_text, without_raw, without_raw_within};
pub use read::{decode, decode_exported, is_packed};
pub use write::{Arrays, encode, to_json_text};

/// Prefix of the type's name in a `type_url`.
pub const TYPE_URL_PREFIX: &str = "type.googleapis.com/snakepit.";
/// Maximum depth of nested maps and lists in a value.
pub const DEPTH_MAX: usize = 100;

/// A value that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadValue(pub String);

impl From<String> for BadValue {
    fn from(message: String) -> Self {
        Self(message)
    }
}

#[cfg(test)]
mod tests;
