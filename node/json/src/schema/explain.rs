//! Explains why a value doesn't match a schema, so that a model can correct it.
//!
//! `jsonschema` would collect every error from every branch of a union. So this module first locates the mismatch
//! itself, and only asks `jsonschema` about that part of the value.

use std::fmt;

use jsonschema::error::{TypeKind, ValidationErrorKind as Kind};
use jsonschema::{JsonType, ValidationError};

use super::instance::{Instance, items, members};
use super::parts::{NOTHING, Part, PartId};
use super::{Checker, budget};
use crate::text::Text;

/// Maximum number of invalid arguments listed in one error.
const PROBLEMS_MAX: usize = 5;
/// Maximum size of a value in which `jsonschema` is allowed to search for the mismatch.
const SEARCH_BYTES_MAX: usize = 16 << 10;
const NO_MATCH: &str = "does not match the schema";

struct Mismatch {
    /// The path from the value to the mismatch, such as `.points[2].x`.
    place: String,
    problem: String,
}

impl Mismatch {
    fn new(problem: impl Into<String>) -> Self {
        Self {
            place: String::new(),
            problem: problem.into(),
        }
    }

    /// Prepends a path segment, making the mismatch relative to the enclosing list or map.
    fn inside(mut self, step: impl fmt::Display) -> Self {
        self.place = format!("{step}{:.200}", self.place);
        self
    }

    fn in_member(self, name: &str) -> Self {
        self.inside(format_args!(".{name:.100}"))
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = self.place.strip_prefix('.').unwrap_or("the call");
        write!(formatter, "{place:.200} {:.1000}", self.problem)
    }
}

impl Checker {
    /// Describes what is wrong with arguments that the schema rejects.
    pub fn problems(&self, arguments: Text<'_>) -> Vec<String> {
        let root = &self.parts[self.root];
        let is_missing = |name: &&String| !members(arguments).any(|(key, _)| key.name() == **name);
        let missing = root.required.iter().filter(is_missing);
        let missing = missing.map(|name| Mismatch::new("is missing").in_member(name));
        let all = missing.chain(self.wrong_members(root, arguments));
        let mut all: Vec<_> = all.take(PROBLEMS_MAX).collect();
        if all.is_empty() {
            all.push(self.explain(self.root, arguments));
        }
        all.iter().map(Mismatch::to_string).collect()
    }

    fn wrong_members(&self, part: &Part, map: Text<'_>) -> impl Iterator<Item = Mismatch> {
        members(map).filter_map(move |(key, value)| {
            let name = key.name();
            let mismatch = match part.member(&name) {
                NOTHING if !part.properties.contains_key(&*name) => unknown(part),
                id => self.mismatch(id, value)?,
            };
            Some(mismatch.in_member(&name))
        })
    }

    fn mismatch(&self, id: PartId, value: Text<'_>) -> Option<Mismatch> {
        (!self.is_valid(id, value)).then(|| self.explain(id, value))
    }

    /// Locates and describes a mismatch. `value` must be invalid for the part.
    fn explain(&self, id: PartId, value: Text<'_>) -> Mismatch {
        let part = &self.parts[id];
        if id == NOTHING || !budget::step() {
            return Mismatch::new("is not allowed");
        }
        if !part.has_type(value.kind()) {
            return Mismatch::new(other_type(part.types.iter().copied()));
        }
        let wrong_item = || {
            let mut items = items(value).take_while(|_| part.has_items()).enumerate();
            items.find_map(|(index, item)| {
                let mismatch = self.mismatch(part.item(index), item)?;
                Some(mismatch.inside(format_args!("[{index}]")))
            })
        };
        (self.wrong_members(part, value).next())
            .or_else(wrong_item)
            .or_else(|| part.all.iter().find_map(|id| self.mismatch(*id, value)))
            .or_else(|| (part.unions.iter()).find_map(|choices| self.explain_union(choices, value)))
            .unwrap_or_else(|| self.ask(part, value))
    }

    fn explain_union(&self, choices: &[PartId], value: Text<'_>) -> Option<Mismatch> {
        if choices.iter().any(|id| self.is_valid(*id, value)) {
            return None;
        }
        // The caller probably meant the branch that matches the value's type.
        if let Some(meant) = choices.iter().find(|id| self.takes(**id, value.kind())) {
            return Some(self.explain(*meant, value));
        }
        let mut problems = Vec::new();
        for id in choices.iter().take(2 * PROBLEMS_MAX) {
            let problem = format!("{:.200}", self.explain(*id, value).problem);
            if !problems.contains(&problem) {
                problems.push(problem);
            }
        }
        Some(Mismatch::new(problems.join(", or ")))
    }

    /// Asks `jsonschema` for the error, when the mismatch can't be narrowed down any further.
    fn ask(&self, part: &Part, value: Text<'_>) -> Mismatch {
        let is_container = matches!(value.kind(), JsonType::Array | JsonType::Object);
        if part.is_indirect && is_container && value.as_str().len() > SEARCH_BYTES_MAX {
            return Mismatch::new(NO_MATCH);
        }
        let Err(error) = self.validator.validate(Instance::named(&part.name, value)) else {
            return Mismatch::new(NO_MATCH);
        };
        // Skip the first path segment, which is the part's name.
        let path = error.instance_path().as_str().split('/').skip(2);
        let path: Vec<_> = path
            .map(|step| step.replace("~1", "/").replace("~0", "~"))
            .collect();
        let inside = |inner: Mismatch, step: &String| match step.parse::<usize>() {
            Ok(index) => inner.inside(format_args!("[{index}]")),
            Err(_) => inner.in_member(step),
        };
        path.iter().rev().fold(wording(&error), inside)
    }
}

fn unknown(part: &Part) -> Mismatch {
    let known: Vec<_> = part.properties.keys().map(String::as_str).collect();
    Mismatch::new(match known.is_empty() {
        true => "is unknown".to_owned(),
        false => format!("is unknown; known names are {}", known.join(", ")),
    })
}

fn other_type(types: impl Iterator<Item = JsonType>) -> String {
    let names: Vec<_> = types.map(|kind| kind.to_string()).collect();
    format!("must have the type {}", names.join(" or "))
}

fn wording(error: &ValidationError<'_>) -> Mismatch {
    Mismatch::new(match error.kind() {
        Kind::Type { kind } => match kind {
            TypeKind::Single(kind) => other_type([*kind].into_iter()),
            TypeKind::Multiple(kinds) => other_type(kinds.iter()),
        },
        Kind::Constant { expected_value } => format!("must be {expected_value}"),
        Kind::Enum { options } => format!("must be one of {options}"),
        Kind::Minimum { limit } => format!("must be at least {limit}"),
        Kind::Maximum { limit } => format!("must be at most {limit}"),
        Kind::ExclusiveMinimum { limit } => format!("must be above {limit}"),
        Kind::ExclusiveMaximum { limit } => format!("must be below {limit}"),
        Kind::MultipleOf { multiple_of } => format!("must be a multiple of {multiple_of}"),
        Kind::MinLength { limit } => format!("must have at least {limit} characters"),
        Kind::MaxLength { limit } => format!("must have at most {limit} characters"),
        Kind::MinItems { limit } => format!("must have at least {limit} items"),
        Kind::MaxItems { limit } => format!("must have at most {limit} items"),
        Kind::MinProperties { limit } => format!("must have at least {limit} entries"),
        Kind::MaxProperties { limit } => format!("must have at most {limit} entries"),
        Kind::UniqueItems => "must not contain duplicate items".into(),
        Kind::Contains => "must contain an item that matches `contains`".into(),
        Kind::MinContains { limit } => {
            format!("must contain at least {limit} items that match `contains`")
        }
        Kind::MaxContains { limit } => {
            format!("must contain at most {limit} items that match `contains`")
        }
        Kind::Not { .. } | Kind::FalseSchema => "is not allowed".into(),
        Kind::UnevaluatedItems { .. } => "has items that are not allowed".into(),
        Kind::PropertyNames { error } => format!("has a key that {}", wording(error).problem),
        Kind::Custom { message, .. } => message.clone(),
        Kind::Required { property } => {
            return Mismatch::new("is missing").in_member(property.as_str().unwrap_or_default());
        }
        Kind::AdditionalProperties { unexpected } | Kind::UnevaluatedProperties { unexpected } => {
            let name = unexpected.first().map_or("", String::as_str);
            return Mismatch::new("is unknown").in_member(name);
        }
        _ => NO_MATCH.into(),
    })
}
