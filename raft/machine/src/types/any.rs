//! `any`: every value, stored unchanged. It has no constraints.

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

/// A new value of a free variable, in the type of the current value if that type accepts it. Raft entries with
/// `SetVariables` from before version 18 are decided with this conversion, so it must never change.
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
