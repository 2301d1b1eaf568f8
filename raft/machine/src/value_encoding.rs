//! The protobuf form of values: the message `Value` of `proto/snakepit/events/v1/events.proto`.

use num_bigint::BigInt;
use prost::bytes::{Buf, BufMut};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};

use crate::{Array, Dtype, Value, stored};

/// Call `encode` or `encoded_len` for the field of the schema that contains the value.
macro_rules! for_field {
    ($value:expr, $function:ident $(, $buffer:expr)?) => {
        match $value {
            Value::Float(number) => encoding::double::$function(1, number $(, $buffer)?),
            Value::Integer(integer) => match i64::try_from(integer) {
                Ok(small) => encoding::sint64::$function(2, &small $(, $buffer)?),
                Err(_) => encoding::string::$function(3, &integer.to_string() $(, $buffer)?),
            },
            Value::String(text) => encoding::string::$function(4, text $(, $buffer)?),
            Value::Boolean(truth) => encoding::bool::$function(5, truth $(, $buffer)?),
            Value::Null => encoding::bool::$function(6, &true $(, $buffer)?),
            Value::Bytes(bytes) => encoding::bytes::$function(7, bytes $(, $buffer)?),
            Value::Map(text) => encoding::string::$function(8, text $(, $buffer)?),
            Value::List(text) => encoding::string::$function(9, text $(, $buffer)?),
            Value::Array(array) => array::$function(10, array $(, $buffer)?),
            Value::Sealed(sealed) => encoding::message::$function(11, sealed $(, $buffer)?),
            // Events and requests never have it.
            Value::Items(_) | Value::TrimmedItems(_) => encoding::bool::$function(6, &true $(, $buffer)?),
        }
    };
}

/// Read the content of a field.
macro_rules! read {
    ($kind:ident, $wire_type:expr, $buffer:expr, $context:expr) => {{
        let mut content = Default::default();
        encoding::$kind::merge($wire_type, &mut content, $buffer, $context)?;
        content
    }};
}

impl Message for Value {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        for_field!(self, encode, buffer)
    }

    fn encoded_len(&self) -> usize {
        for_field!(self, encoded_len)
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        *self = match tag {
            1 => Self::Float(read!(double, wire_type, buffer, context)),
            2 => Self::Integer(BigInt::from({
                let small: i64 = read!(sint64, wire_type, buffer, context);
                small
            })),
            3 => {
                let digits: String = read!(string, wire_type, buffer, context);
                Self::Integer(digits.parse().map_err(|_| invalid("an integer"))?)
            }
            4 => Self::String(read!(string, wire_type, buffer, context)),
            5 => Self::Boolean(read!(bool, wire_type, buffer, context)),
            6 => {
                let _: bool = read!(bool, wire_type, buffer, context);
                Self::Null
            }
            7 => Self::Bytes(read!(bytes, wire_type, buffer, context)),
            8 => Self::Map(read!(string, wire_type, buffer, context)),
            9 => Self::List(read!(string, wire_type, buffer, context)),
            10 => {
                let stored: stored::Array = read!(message, wire_type, buffer, context);
                let dtype = Dtype::from_name(&stored.dtype).ok_or_else(|| invalid("an array"))?;
                let array = Array::new(dtype, stored.shape, stored.data);
                Self::Array(array.map_err(|_| invalid("an array"))?)
            }
            11 => Self::Sealed(read!(message, wire_type, buffer, context)),
            _ => return Err(invalid("a value")),
        };
        Ok(())
    }

    fn clear(&mut self) {
        *self = Self::Null;
    }
}

/// prost has no other way to report content that is not valid.
#[allow(deprecated)]
fn invalid(what: &str) -> DecodeError {
    DecodeError::new(format!(
        "{what} has a kind or content that this release does not know"
    ))
}

/// Arrays are written from their own memory, with the functions that `prost::encoding` has for other types.
mod array {
    use super::{Array, BufMut, WireType, encoding};

    pub(super) fn encode(tag: u32, array: &Array, buffer: &mut impl BufMut) {
        encoding::encode_key(tag, WireType::LengthDelimited, buffer);
        encoding::encode_varint(content_len(array) as u64, buffer);
        encoding::string::encode(1, &array.dtype.name().to_owned(), buffer);
        encoding::uint64::encode_packed(2, &array.shape, buffer);
        if !array.data.is_empty() {
            encoding::bytes::encode(3, &array.data, buffer);
        }
    }

    pub(super) fn encoded_len(tag: u32, array: &Array) -> usize {
        let length = content_len(array);
        encoding::key_len(tag) + encoding::encoded_len_varint(length as u64) + length
    }

    fn content_len(array: &Array) -> usize {
        let data = match array.data.is_empty() {
            true => 0,
            false => encoding::bytes::encoded_len(3, &array.data),
        };
        encoding::string::encoded_len(1, &array.dtype.name().to_owned())
            + encoding::uint64::encoded_len_packed(2, &array.shape)
            + data
    }
}
