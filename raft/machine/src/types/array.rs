//! Types whose values are numeric arrays: `embedding` and `tensor`.

use serde_json::Value as Json;

use super::{Constraints, VariableType};
use crate::{Array, Dtype, Value, json};

/// `embedding`: an array with one dimension. A list of numbers is converted to `float64`.
pub(super) struct Embedding;

impl VariableType for Embedding {
    fn name(&self) -> &'static str {
        "embedding"
    }

    fn coerce(&self, value: Value) -> Result<Value, String> {
        match value {
            Value::Array(array) if array.shape.len() == 1 && array.dtype != Dtype::Bool => {
                Ok(Value::Array(array))
            }
            Value::List(text) => match json::read(&text) {
                Ok(Json::Array(items)) => Array::embedding(&items).map(Value::Array),
                _ => Err("must be a numeric list".into()),
            },
            _ => Err("must be a numeric list".into()),
        }
    }

    fn check(&self, value: &Value, constraints: &Constraints) -> Result<(), String> {
        let Value::Array(array) = value else {
            return Err("must be a numeric list".into());
        };
        match constraints.count("dimensions")? {
            Some(dimensions) if array.shape != [dimensions] => {
                Err(format!("must have exactly {dimensions} dimensions"))
            }
            _ => Ok(()),
        }
    }
}

/// `tensor`: an array of any shape. A map with `shape` and `data` is converted.
pub(super) struct Tensor;

impl VariableType for Tensor {
    fn name(&self) -> &'static str {
        "tensor"
    }

    fn coerce(&self, value: Value) -> Result<Value, String> {
        match value {
            Value::Array(array) => Ok(Value::Array(array)),
            Value::Map(text) => match json::read(&text) {
                Ok(Json::Object(document)) => Array::tensor(&document).map(Value::Array),
                _ => Err("must be a tensor with shape and data".into()),
            },
            _ => Err("must be a tensor with shape and data".into()),
        }
    }

    fn check(&self, value: &Value, constraints: &Constraints) -> Result<(), String> {
        let Value::Array(array) = value else {
            return Err("must be a tensor with shape and data".into());
        };
        match constraints.counts("shape")? {
            Some(shape) if array.shape != shape => {
                let wanted: Vec<String> = shape.iter().map(u64::to_string).collect();
                Err(format!("shape must be [{}]", wanted.join(", ")))
            }
            _ => Ok(()),
        }
    }
}
