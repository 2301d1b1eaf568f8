//! Adds to numbers while a command is applied. The amount and the bounds were converted before, so that this takes no
//! time and does not depend on the release.

use super::constraints::nearest;
use super::{ANY, Bounds, Constraints, VariableType, float, integer};
use crate::{Rejection, Value, VariableRow};

/// The amount as the variable's type needs it, and the limits of the sum.
pub(crate) fn prepare(row: &VariableRow, amount: Value) -> Result<(Value, Bounds), Rejection> {
    let kind: &dyn VariableType = match row.type_name.as_str() {
        ANY => return Ok((amount, Bounds::default())),
        "float" => &float::Float,
        "integer" => &integer::Integer,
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

/// The sum of a variable's value and an amount.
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
        integer::check_size(integer).map_err(invalid)?;
    }
    bounds.check(&sum).map_err(invalid)?;
    Ok(sum)
}
