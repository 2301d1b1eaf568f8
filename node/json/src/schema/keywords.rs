//! Implements the custom keywords that `parts` adds to a schema.

use std::collections::HashMap;
use std::sync::Arc;

use jsonschema::json::Node as _;
use jsonschema::{Keyword, Retrieve, ValidationError, ValidationOptions};

use super::budget;
use super::instance::{Instance, Texts};
use super::patterns::Pattern;
use crate::digits;

/// Passes as long as the budget allows another level of recursion.
pub(super) const STEP: &str = "x-step";
/// Requires strings to be Base64.
pub(super) const BASE64: &str = "x-base64";
/// Like `pattern`, but charged to the budget.
pub(super) const PATTERN: &str = "x-pattern";
/// Like `multipleOf`, but tolerates rounding errors, so that 0.1 + 0.2 counts as a multiple of 0.1.
pub(super) const FLOAT_STEP: &str = "x-float-step";

type Options<'a> = ValidationOptions<'a, Arc<dyn Retrieve>, Texts>;

enum Own {
    Step,
    Base64,
    Pattern(Arc<Pattern>),
    FloatStep(f64),
}

pub(super) fn register(
    options: Options<'_>,
    patterns: HashMap<String, Arc<Pattern>>,
) -> Options<'_> {
    options
        .with_keyword(STEP, |_, _, _| Ok(Box::new(Own::Step)))
        .with_keyword(BASE64, |_, _, _| Ok(Box::new(Own::Base64)))
        .with_keyword(FLOAT_STEP, |_, step, _| {
            Ok(Box::new(Own::FloatStep(step.as_f64().unwrap_or(1.0))))
        })
        .with_keyword(PATTERN, move |_, source, _| {
            let pattern = source.as_str().and_then(|source| patterns.get(source));
            let pattern = pattern.ok_or_else(|| ValidationError::schema("unknown pattern"))?;
            Ok(Box::new(Own::Pattern(pattern.clone())))
        })
}

impl<'i> Keyword<'i, Texts> for Own {
    fn validate(&self, instance: Instance<'i>) -> Result<(), ValidationError<'i>> {
        if self.is_valid(instance) {
            return Ok(());
        }
        budget::error();
        Err(ValidationError::custom(match self {
            Self::Step => "is too complex to check".to_owned(),
            Self::FloatStep(step) => format!("must be a multiple of {step}"),
            Self::Base64 => "must be bytes in Base64".to_owned(),
            Self::Pattern(pattern) => format!("must match the pattern {:.1000}", pattern.source),
        }))
    }

    fn is_valid(&self, instance: Instance<'i>) -> bool {
        match self {
            Self::Step => budget::step(),
            Self::Base64 => {
                (instance.as_string()).is_none_or(|text| digits::decode(&text).is_some())
            }
            Self::FloatStep(step) => instance.float().is_none_or(|number| {
                let count = number / step;
                (count - count.round()).abs() <= count.abs() * 4.0 * f64::EPSILON
            }),
            Self::Pattern(pattern) => pattern.allows(instance),
        }
    }
}
