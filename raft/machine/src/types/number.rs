//! The number types, `float` and `integer`, and atomic addition.

use num_bigint::BigInt;
use num_traits::FromPrimitive;

use super::constraints::nearest;
use super::{ANY, Bounds, Constraints, VariableType};
use crate::{INTEGER_BITS_MAX, Rejection, Value, VariableRow, special_number};

/// `float`: IEEE 754 double. `min` and `max` are inclusive, and do not apply to NaN and the infinities.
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

/// `integer`: an integer of up to [`INTEGER_BITS_MAX`] bits. `min` and `max` are inclusive.
pub(super) struct Integer;

impl VariableType for Integer {
    fn name(&self) -> &'static str {
        "integer"
    }

    fn coerce(&self, value: Value) -> Result<Value, String> {
        match value {
            Value::Integer(integer) => Ok(Value::Integer(integer)),
            Value::Float(number) if number.is_finite() && number.fract() == 0.0 => {
                BigInt::from_f64(number)
                    .map(Value::Integer)
                    .ok_or_else(|| "must be an integer".to_owned())
            }
            Value::Float(number) => Err(format!("must be a whole number, got {number:?}")),
            _ => Err("must be an integer".into()),
        }
    }

    fn check(&self, value: &Value, constraints: &Constraints) -> Result<(), String> {
        let Value::Integer(integer) = value else {
            return Err("must be an integer".into());
        };
        check_size(integer)?;
        constraints.bounds()?.check(value)
    }
}

pub(super) fn check_size(integer: &BigInt) -> Result<(), String> {
    if integer.bits() <= INTEGER_BITS_MAX {
        return Ok(());
    }
    Err(format!(
        "has {} bits, the limit is {INTEGER_BITS_MAX}; hint: use type bytes",
        integer.bits()
    ))
}

/// The amount as the variable's type needs it, and the limits of the sum.
pub(crate) fn prepare_add(row: &VariableRow, amount: Value) -> Result<(Value, Bounds), Rejection> {
    let kind: &dyn VariableType = match row.type_name.as_str() {
        ANY => return Ok((amount, Bounds::default())),
        "float" => &Float,
        "integer" => &Integer,
        other => {
            return Err(Rejection::invalid(format!(
                "variable {} has type {other}, which is not a number; hint: set it instead",
                row.name
            )));
        }
    };
    let invalid = |reason: String| Rejection::invalid(format!("variable {}: {reason}", row.name));
    let bounds = Constraints::parse(&row.constraints_json)?.bounds();
    let amount = kind.coerce(amount).map_err(|reason| {
        invalid(format!(
            "the amount {reason}; hint: register it with type any"
        ))
    })?;
    Ok((amount, bounds.map_err(invalid)?))
}

impl VariableRow {
    /// The result of [`ChangeAction::Add`](crate::ChangeAction) for a sealed variable, whose plaintext is `current`.
    pub fn sum(&self, current: Value, amount: &Value, bounds: &Bounds) -> Result<Value, Rejection> {
        let mut row = self.clone();
        row.value = current;
        add(&row, amount, bounds)
    }
}

/// The sum of a variable's value and an amount. [`prepare_add`] has already converted the amount and the bounds, so this
/// is fast and gives the same result in every release.
pub(crate) fn add(row: &VariableRow, amount: &Value, bounds: &Bounds) -> Result<Value, Rejection> {
    let invalid = |reason: String| Rejection::invalid(format!("variable {}: {reason}", row.name));
    let sum = match (&row.value, amount) {
        (Value::Integer(a), Value::Integer(b)) => Value::Integer(a + b),
        (Value::Float(a), Value::Float(b)) => Value::Float(a + b),
        (Value::Float(a), Value::Integer(b)) | (Value::Integer(b), Value::Float(a)) => {
            Value::Float(a + nearest(b))
        }
        (current, _) => {
            return Err(invalid(format!(
                "its value has type {}, which is not a number; hint: set it instead",
                current.type_name()
            )));
        }
    };
    if let Value::Integer(integer) = &sum {
        check_size(integer).map_err(invalid)?;
    }
    bounds.check(&sum).map_err(invalid)?;
    Ok(sum)
}
