//! Values of typed variables.

use num_bigint::BigInt;
use serde::{Deserialize, Serialize};

use crate::{Array, SEALED_EXTRA_BYTES};

/// A value, either as a client sent it, or converted to the type of its variable.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub enum Value {
    /// IEEE 754 double, including NaN and the infinities.
    Float(f64),
    /// Integer of any size.
    Integer(BigInt),
    /// UTF-8 text.
    String(String),
    /// Truth value.
    Boolean(bool),
    /// The null value.
    #[default]
    Null,
    /// Bytes.
    Bytes(#[serde(with = "crate::byte_string")] Vec<u8>),
    /// A JSON object, as the text that was sent. Values that JSON lacks are marked as described in `docs/reference/values.md`.
    Map(String),
    /// A JSON array, stored in the same way.
    List(String),
    /// An embedding or a tensor.
    Array(Array),
    /// Any of the other values, encrypted with the key of a subject.
    Sealed(Sealed),
    /// A list whose items have rows of their own. Only rows of variables have this value.
    Items(ListEnd),
    /// The same, after its oldest items were dropped.
    TrimmedItems(ListSpan),
}

/// A value that a node encrypted before it proposed it. Only the key reveals its type and content.
#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct Sealed {
    /// Id of the key.
    #[prost(string, tag = "1")]
    pub key_id: String,
    /// The encrypted value.
    #[prost(bytes = "vec", tag = "2")]
    #[serde(with = "crate::byte_string")]
    pub data: Vec<u8>,
}

impl Value {
    /// Name of the value's type.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Float(_) => "float",
            Self::Integer(_) => "integer",
            Self::String(_) => "string",
            Self::Boolean(_) => "boolean",
            Self::Null => "null",
            Self::Bytes(_) => "bytes",
            Self::Map(_) => "map",
            Self::List(_) | Self::Items(_) | Self::TrimmedItems(_) => "list",
            Self::Array(_) => "tensor",
            Self::Sealed(_) => "sealed",
        }
    }

    /// Where the items are, if this is a list whose items have rows of their own.
    pub fn list_span(&self) -> Option<ListSpan> {
        match self {
            Self::Items(end) => Some((*end).into()),
            Self::TrimmedItems(span) => Some(*span),
            _ => None,
        }
    }

    /// Size that counts towards `value_bytes_max`, in bytes.
    pub fn size_bytes(&self) -> u64 {
        match self {
            Self::Float(_) => 8,
            Self::Integer(integer) => integer.bits().div_ceil(8).max(1),
            Self::String(text) | Self::Map(text) | Self::List(text) => text.len() as u64,
            Self::Boolean(_) | Self::Null => 1,
            // The variable's row has only a few numbers.
            Self::Items(_) | Self::TrimmedItems(_) => 24,
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Array(array) => array.data.len() as u64 + 8 * array.shape.len() as u64,
            Self::Sealed(sealed) => (sealed.data.len() as u64).saturating_sub(SEALED_EXTRA_BYTES),
        }
    }
}

impl PartialEq for Value {
    /// Compares floats by their bits, so that rows with NaN are equal on all nodes.
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Float(a), Self::Float(b)) => a.to_bits() == b.to_bits(),
            (Self::Integer(a), Self::Integer(b)) => a == b,
            (Self::String(a), Self::String(b))
            | (Self::Map(a), Self::Map(b))
            | (Self::List(a), Self::List(b)) => a == b,
            (Self::Boolean(a), Self::Boolean(b)) => a == b,
            (Self::Null, Self::Null) => true,
            (Self::Bytes(a), Self::Bytes(b)) => a == b,
            (Self::Array(a), Self::Array(b)) => a == b,
            (Self::Sealed(a), Self::Sealed(b)) => a == b,
            (Self::Items(a), Self::Items(b)) => a == b,
            (Self::TrimmedItems(a), Self::TrimmedItems(b)) => a == b,
            _ => false,
        }
    }
}

impl Eq for Value {}

/// What the row of a variable has instead of the items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListEnd {
    /// Number of items, including dropped ones.
    pub length: u64,
    /// Size of the items, see [`crate::ListItems::bytes`]. It can be too high if items were dropped.
    pub bytes: u64,
    /// Index of the first item in the last chunk.
    pub last_chunk: u64,
}

/// Where a list begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListStart {
    /// Index of its first item: the number of dropped ones.
    pub item: u64,
    /// Index of the first item in its first chunk, which can be a dropped one.
    pub chunk: u64,
}

/// Both ends of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSpan {
    /// Its start.
    pub start: ListStart,
    /// Its end.
    pub end: ListEnd,
}

impl ListSpan {
    /// Number of items.
    pub fn length(&self) -> u64 {
        self.end.length.saturating_sub(self.start.item)
    }

    /// Whether the items certainly have more than this many bytes.
    pub fn is_larger_than(&self, bytes: u64) -> bool {
        self.start.item == 0 && self.end.bytes > bytes
    }
}

impl From<ListEnd> for ListSpan {
    fn from(end: ListEnd) -> Self {
        let start = ListStart::default();
        Self { start, end }
    }
}

impl From<ListSpan> for Value {
    fn from(span: ListSpan) -> Self {
        match span.start.item {
            0 => Self::Items(span.end),
            _ => Self::TrimmedItems(span),
        }
    }
}
