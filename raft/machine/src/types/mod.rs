//! The types of variables, with one file per type. Each converts values and checks constraints.

mod any;
mod boolean;
mod choice;
mod constraints;
mod embedding;
mod float;
mod integer;
mod module;
mod plain;
mod string;
pub(crate) mod sum;
mod tensor;

pub use any::like;
pub use constraints::{Bound, Bounds, Constraints};

use crate::{Rejection, Value};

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
    &float::Float,
    &integer::Integer,
    &string::Text,
    &boolean::Boolean,
    &choice::Choice,
    &module::Module,
    &embedding::Embedding,
    &tensor::Tensor,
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
