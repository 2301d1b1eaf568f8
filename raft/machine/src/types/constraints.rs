//! Constraints of a variable: a JSON object. Unknown keys are ignored.

use std::cmp::Ordering;

use num_bigint::BigInt;
use num_traits::FromPrimitive;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Number, Value as Json};

use crate::{NUMBER_DIGITS_MAX, Rejection, Value, json};

/// Parsed constraints.
#[derive(Clone, Debug, Default)]
pub struct Constraints {
    entries: Map<String, Json>,
}

impl Constraints {
    /// Parse a document. An empty document has no constraints.
    pub fn parse(document: &str) -> Result<Self, Rejection> {
        if document.is_empty() {
            return Ok(Self::default());
        }
        match json::read(document) {
            Ok(Json::Object(entries)) => Ok(Self { entries }),
            Ok(Json::Null) => Ok(Self::default()),
            Ok(_) => Err(Rejection::invalid(
                "Invalid constraints: not a JSON object; hint: send {} or {\"min\": 0}",
            )),
            Err(error) => Err(Rejection::invalid(format!(
                "Invalid constraints: Invalid JSON: {error}"
            ))),
        }
    }

    /// The inclusive limits `min` and `max` of a number.
    pub(super) fn bounds(&self) -> Result<Bounds, String> {
        Ok(Bounds {
            min: self.number("min")?,
            max: self.number("max")?,
        })
    }

    fn number(&self, key: &str) -> Result<Option<Bound>, String> {
        let invalid = || format!("Invalid constraints: {key} is out of range");
        let number = self.get(key, "a number", Json::as_number)?;
        let bound = number.map(|number| Bound::parse(number).ok_or_else(invalid));
        bound.transpose()
    }

    /// A count, for example `min_length`.
    pub(super) fn count(&self, key: &str) -> Result<Option<u64>, String> {
        self.get(key, "a whole number of 0 or more", Json::as_u64)
    }

    /// A list of counts, for example `shape`.
    pub(super) fn counts(&self, key: &str) -> Result<Option<Vec<u64>>, String> {
        self.get(key, "a list of whole numbers of 0 or more", |list| {
            list.as_array()?.iter().map(Json::as_u64).collect()
        })
    }

    /// A text, for example `pattern`.
    pub(super) fn text(&self, key: &str) -> Result<Option<&str>, String> {
        self.get(key, "a string", Json::as_str)
    }

    /// A list of texts, for example `enum`.
    pub(super) fn texts(&self, key: &str) -> Result<Option<Vec<&str>>, String> {
        self.get(key, "a list of strings", |list| {
            list.as_array()?.iter().map(Json::as_str).collect()
        })
    }

    fn get<'a, T>(
        &'a self,
        key: &str,
        expected: &str,
        read: impl FnOnce(&'a Json) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let invalid = || format!("Invalid constraints: {key} must be {expected}");
        let entry = self.entries.get(key).filter(|entry| !entry.is_null());
        entry.map(|json| read(json).ok_or_else(invalid)).transpose()
    }
}

/// Inclusive limits of a number.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Bounds {
    /// The lowest value.
    pub min: Option<Bound>,
    /// The highest value.
    pub max: Option<Bound>,
}

impl Bounds {
    /// Check a number. NaN and the infinities are always allowed.
    pub(super) fn check(&self, value: &Value) -> Result<(), String> {
        let compare = |bound: &Bound| match value {
            Value::Integer(integer) => Some(bound.compare_integer(integer)),
            Value::Float(number) if number.is_finite() => bound.compare_float(*number),
            _ => None,
        };
        let shown = || match value {
            Value::Integer(integer) => integer.to_string(),
            Value::Float(number) => format!("{number:?}"),
            _ => String::new(),
        };
        if let Some(min) = &self.min
            && compare(min) == Some(Ordering::Less)
        {
            return Err(format!("value {} is below minimum {min}", shown()));
        }
        if let Some(max) = &self.max
            && compare(max) == Some(Ordering::Greater)
        {
            return Err(format!("value {} is above maximum {max}", shown()));
        }
        Ok(())
    }
}

/// A bound on a number. Integers are exact.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Bound {
    /// An integer.
    Whole(BigInt),
    /// Another number.
    Real(f64),
}

impl Bound {
    fn parse(number: &Number) -> Option<Self> {
        let text = number.to_string();
        if text.len() > NUMBER_DIGITS_MAX {
            return None;
        }
        if let Ok(whole) = text.parse::<BigInt>() {
            return Some(Self::Whole(whole));
        }
        text.parse::<f64>()
            .ok()
            .filter(|real| real.is_finite())
            .map(Self::Real)
    }

    /// Compare a float with this bound; `None` for NaN.
    fn compare_float(&self, value: f64) -> Option<Ordering> {
        match self {
            Self::Real(bound) => value.partial_cmp(bound),
            Self::Whole(bound) => value.partial_cmp(&nearest(bound)),
        }
    }

    /// Compare an integer with this bound.
    fn compare_integer(&self, value: &BigInt) -> Ordering {
        match self {
            Self::Whole(bound) => value.cmp(bound),
            Self::Real(bound) => {
                let floor = BigInt::from_f64(bound.floor()).unwrap_or_default();
                match value.cmp(&floor) {
                    Ordering::Equal if bound.fract() != 0.0 => Ordering::Less,
                    other => other,
                }
            }
        }
    }
}

impl std::fmt::Display for Bound {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Whole(bound) => write!(f, "{bound}"),
            Self::Real(bound) => write!(f, "{bound:?}"),
        }
    }
}

/// The nearest float, which can be infinite. Every release of the standard library rounds in the same way, so the state
/// machine can use this while it applies a command.
pub(super) fn nearest(integer: &BigInt) -> f64 {
    match i64::try_from(integer) {
        Ok(small) => small as f64,
        Err(_) => integer.to_string().parse().unwrap_or(f64::NAN),
    }
}
