//! `float`: IEEE 754 double. `min` and `max` are inclusive, and do not apply to NaN and the infinities.

use num_bigint::BigInt;

use super::constraints::nearest;
use super::{Constraints, VariableType};
use crate::{Value, special_number};

pub(super) struct Float;

impl VariableType for Float {
    fn name(&self) -> &'static str {
        "float"
    }

    fn coerce(&self, value: Value) -> Result<Value, String> {
        let number = match value {
            Value::Float(number) => Some(number),
            Value::Integer(integer) => from_integer(&integer),
            Value::String(text) => special_number(&text),
            _ => None,
        };
        number
            .map(Value::Float)
            .ok_or_else(|| "must be a number".to_owned())
    }

    fn check(&self, value: &Value, constraints: &Constraints) -> Result<(), String> {
        match value {
            Value::Float(_) => constraints.bounds()?.check(value),
            _ => Err("must be a number".into()),
        }
    }
}

/// The nearest float; `None` if the integer is too large for one.
pub(super) fn from_integer(integer: &BigInt) -> Option<f64> {
    let number = nearest(integer);
    number.is_finite().then_some(number)
}
