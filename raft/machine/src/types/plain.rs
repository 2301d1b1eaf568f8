//! Types without constraints: `boolean`, and `map`, `list`, `null` and `bytes`, whose values are stored unchanged.

use num_bigint::BigInt;
use num_traits::{One, Zero};

use super::{Constraints, VariableType};
use crate::Value;

/// A type that accepts values of one kind and stores them unchanged.
pub(super) struct Plain {
    pub(super) name: &'static str,
    pub(super) accepts: fn(&Value) -> bool,
    pub(super) message: &'static str,
}

impl VariableType for Plain {
    fn name(&self) -> &'static str {
        self.name
    }

    fn coerce(&self, value: Value) -> Result<Value, String> {
        if (self.accepts)(&value) {
            Ok(value)
        } else {
            Err(self.message.to_owned())
        }
    }

    fn check(&self, _value: &Value, _constraints: &Constraints) -> Result<(), String> {
        Ok(())
    }
}

pub(super) static MAP: Plain = Plain {
    name: "map",
    accepts: |value| matches!(value, Value::Map(_)),
    message: "must be a map",
};
pub(super) static LIST: Plain = Plain {
    name: "list",
    accepts: |value| matches!(value, Value::List(_)),
    message: "must be a list",
};
pub(super) static NULL: Plain = Plain {
    name: "null",
    accepts: |value| matches!(value, Value::Null),
    message: "must be null",
};
pub(super) static BYTES: Plain = Plain {
    name: "bytes",
    accepts: |value| matches!(value, Value::Bytes(_)),
    message: "must be bytes",
};

/// `boolean`: true or false. The strings "true" and "false" and the integers 1 and 0 are converted. It has no
/// constraints.
pub(super) struct Boolean;

impl VariableType for Boolean {
    fn name(&self) -> &'static str {
        "boolean"
    }

    fn coerce(&self, value: Value) -> Result<Value, String> {
        let truth = match &value {
            Value::Boolean(truth) => Some(*truth),
            Value::String(text) => match text.as_str() {
                "true" => Some(true),
                "false" => Some(false),
                _ => None,
            },
            Value::Integer(integer) if *integer == BigInt::one() => Some(true),
            Value::Integer(integer) if integer.is_zero() => Some(false),
            _ => None,
        };
        truth
            .map(Value::Boolean)
            .ok_or_else(|| "must be a boolean (true or false)".to_owned())
    }

    fn check(&self, value: &Value, _constraints: &Constraints) -> Result<(), String> {
        match value {
            Value::Boolean(_) => Ok(()),
            _ => Err("must be a boolean (true or false)".into()),
        }
    }
}
