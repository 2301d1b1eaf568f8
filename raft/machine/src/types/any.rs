//! `any`: every value, stored unchanged. It has no constraints.
//!
//! A write that does not choose the type keeps that of the current value, if possible: after 0.0, a 5 becomes 5.0. So a
//! variable that is free behaves like one whose type was inferred from its first value, but refuses nothing.

use super::{ANY, Constraints, VariableType, number, plain, text};
use crate::Value;

/// No longer text can be converted to another type.
const SHORT_BYTES_MAX: usize = 16;

pub(super) struct Any;

impl VariableType for Any {
    fn name(&self) -> &'static str {
        ANY
    }

    fn coerce(&self, value: Value) -> Result<Value, String> {
        Ok(value)
    }

    fn check(&self, value: &Value, _constraints: &Constraints) -> Result<(), String> {
        match value {
            Value::Integer(integer) => number::check_size(integer),
            _ => Ok(()),
        }
    }
}

/// A new value of a free variable, in the type of the current value if that type accepts it. The state machine calls
/// this when it applies a command, so the result must not depend on the release.
pub fn like(current: &Value, value: Value) -> Value {
    let kind: &dyn VariableType = match current {
        Value::Float(_) => &number::Float,
        Value::Integer(_) => &number::Integer,
        Value::String(_) => &text::Text,
        Value::Boolean(_) => &plain::Boolean,
        _ => return value,
    };
    let may_fit = match &value {
        Value::Float(_) | Value::Integer(_) | Value::Boolean(_) => true,
        Value::String(text) => text.len() <= SHORT_BYTES_MAX,
        _ => false,
    };
    match may_fit {
        true => kind.coerce(value.clone()).unwrap_or(value),
        false => value,
    }
}
