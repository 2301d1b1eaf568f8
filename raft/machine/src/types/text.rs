//! Types whose values are text: `string`, `choice` and `module`.

use regex::RegexBuilder;
use unicode_segmentation::UnicodeSegmentation;

use super::{Constraints, VariableType};
use crate::Value;

/// Maximum size of a compiled pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// Maximum length of a text that is matched against a pattern, in bytes. The time grows with the product of both sizes.
const MATCHED_BYTES_MAX: usize = 16 << 10;

/// `string`: UTF-8 text. Lengths are counted in graphemes. A pattern may match any part of the text, in linear time. If
/// it is not a valid regular expression, it is searched for as plain text.
pub(super) struct Text;

impl VariableType for Text {
    fn name(&self) -> &'static str {
        "string"
    }

    fn coerce(&self, value: Value) -> Result<Value, String> {
        match value {
            Value::String(text) => Ok(Value::String(text)),
            Value::Boolean(truth) => Ok(Value::String(truth.to_string())),
            Value::Null => Err("cannot be nil".into()),
            _ => Err("must be a string".into()),
        }
    }

    fn check(&self, value: &Value, constraints: &Constraints) -> Result<(), String> {
        let Value::String(text) = value else {
            return Err("must be a string".into());
        };
        let (min_length, max_length) = (
            constraints.count("min_length")?,
            constraints.count("max_length")?,
        );
        if min_length.is_some() || max_length.is_some() {
            let length = text.graphemes(true).count() as u64;
            if let Some(min_length) = min_length.filter(|min_length| length < *min_length) {
                return Err(format!(
                    "must be at least {min_length} characters, got {length}"
                ));
            }
            if let Some(max_length) = max_length.filter(|max_length| length > *max_length) {
                return Err(format!(
                    "must be at most {max_length} characters, got {length}"
                ));
            }
        }
        if let Some(pattern) = constraints.text("pattern")? {
            if text.len() > MATCHED_BYTES_MAX {
                return Err(format!(
                    "has {} bytes, but text with a pattern may have {MATCHED_BYTES_MAX}; hint: register it without a pattern",
                    text.len()
                ));
            }
            let matches = match RegexBuilder::new(pattern)
                .size_limit(PATTERN_BYTES_MAX)
                .build()
            {
                Ok(regex) => regex.is_match(text),
                Err(regex::Error::CompiledTooBig(_)) => {
                    return Err(
                        "has a pattern that is too large; hint: use shorter repetitions".into(),
                    );
                }
                Err(_) => text.contains(pattern),
            };
            if !matches {
                return Err(format!("must match pattern: {pattern}"));
            }
        }
        if let Some(choices) = constraints.texts("enum")?
            && !choices.contains(&text.as_str())
        {
            return Err(format!("must be one of: {}", choices.join(", ")));
        }
        Ok(())
    }
}

/// `choice`: text. If `choices` is not empty, the value must be in it.
pub(super) struct Choice;

impl VariableType for Choice {
    fn name(&self) -> &'static str {
        "choice"
    }

    fn coerce(&self, value: Value) -> Result<Value, String> {
        to_text(value).ok_or_else(|| "must be a string".to_owned())
    }

    fn check(&self, value: &Value, constraints: &Constraints) -> Result<(), String> {
        let Value::String(text) = value else {
            return Err("must be a string".into());
        };
        match constraints.texts("choices")? {
            Some(choices) if !choices.is_empty() && !choices.contains(&text.as_str()) => {
                Err(format!("must be one of: {}", choices.join(", ")))
            }
            _ => Ok(()),
        }
    }
}

/// Convert a value to text. Like Snakepit, accept a boolean by its name and null as an empty text.
fn to_text(value: Value) -> Option<Value> {
    match value {
        Value::String(text) => Some(Value::String(text)),
        Value::Boolean(truth) => Some(Value::String(truth.to_string())),
        Value::Null => Some(Value::String(String::new())),
        _ => None,
    }
}

/// `module`: the name of a module. If `allowed_modules` is not empty, the name must be in it.
pub(super) struct Module;

impl VariableType for Module {
    fn name(&self) -> &'static str {
        "module"
    }

    fn coerce(&self, value: Value) -> Result<Value, String> {
        to_text(value).ok_or_else(|| "must be a module name".to_owned())
    }

    fn check(&self, value: &Value, constraints: &Constraints) -> Result<(), String> {
        let Value::String(text) = value else {
            return Err("must be a module name".into());
        };
        match constraints.texts("allowed_modules")? {
            Some(allowed) if !allowed.is_empty() && !allowed.contains(&text.as_str()) => Err(
                format!("must be one of the allowed modules: {}", allowed.join(", ")),
            ),
            _ => Ok(()),
        }
    }
}
