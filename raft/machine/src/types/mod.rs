//! The types of variables, grouped by their kind of value. Each converts values and checks constraints.

mod any;
mod array;
mod constraints;
pub(crate) mod number;
mod plain;
mod text;

use crate::{Rejection, Value};
pub use any::like;
pub use constraints::{Bound, Bounds, Constraints};

/// The type that accepts every value. Requests call it `free_type`, and name the type of the value.
pub const ANY: &str = "any";

/// A type of variable. Error messages use the same wording as Snakepit.
pub trait VariableType: Sync {
    /// Name of the type in requests.
    fn name(&self) -> &'static str;
    /// Convert a value to this type, or return an error message.
    fn coerce(&self, value: Value) -> Result<Value, String>;
    /// Check a converted value against the constraints. The error message names the first one that fails.
    fn check(&self, value: &Value, constraints: &Constraints) -> Result<(), String>;
}

static TYPES: &[&dyn VariableType] = &[
    &number::Float,
    &number::Integer,
    &text::Text,
    &plain::Boolean,
    &text::Choice,
    &text::Module,
    &array::Embedding,
    &array::Tensor,
    &plain::MAP,
    &plain::LIST,
    &plain::NULL,
    &plain::BYTES,
    &any::Any,
];

/// The type with this name. Names are lower case.
pub fn by_name(name: &str) -> Result<&'static dyn VariableType, Rejection> {
    TYPES
        .iter()
        .find(|candidate| candidate.name() == name)
        .copied()
        .ok_or_else(|| {
            let known: Vec<_> = TYPES.iter().map(|candidate| candidate.name()).collect();
            Rejection::invalid(format!(
                "Unknown type: {name}; hint: use one of {}",
                known.join(", ")
            ))
        })
}

#[cfg(test)]
mod tests;
