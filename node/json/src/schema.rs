//! Validates arguments against a tool's JSON Schema, using the `jsonschema` crate.
//!
//! Both inputs are untrusted: callers choose the values, and any process that offers a tool chooses its schema. So
//! `jsonschema` sees neither directly. `parts` copies the safe subset of the schema, and `instance` exposes values
//! without building a tree, within a `budget`.

pub mod budget;
mod explain;
mod instance;
mod keywords;
mod mirrored;
mod parameter;
mod parts;
mod patterns;
mod rewrite;

use jsonschema::{Draft, JsonType, PatternOptions, PatternSyntax, Validator};
use serde_json::{Value as Json, json};

pub use self::instance::equals;
use self::instance::{Instance, Texts};
pub use self::mirrored::Mirrored;
pub(crate) use self::parameter::Parameter;
use self::parts::{ANY, NOTHING, Part, PartId, Parts};
pub use self::rewrite::{Tidy, tidy};
use crate::text::Text;

/// Lists the parts of a schema that a node can't check, such as a pattern that doesn't compile.
pub fn unchecked_parts(schema: &Json) -> Vec<String> {
    Parts::read(schema).unchecked
}

/// A tool's compiled argument schema. Its methods must run within a [`budget`].
#[derive(Debug)]
pub struct Checker {
    /// Validates an object whose only key is a part's name, so that one compiled validator serves all parts.
    validator: Validator<Texts>,
    parts: Vec<Part>,
    root: PartId,
    /// See [`unchecked_parts`].
    pub unchecked: Vec<String>,
    /// The arguments that MCP clients must mirror in a header.
    pub mirrored: Vec<Mirrored>,
    /// The estimated memory use.
    pub(crate) bytes: usize,
    /// See [`Parts::name_width`].
    pub(crate) name_width: u64,
}

impl Checker {
    /// Compiles a schema.
    pub fn new(schema: &Json) -> Result<Self, String> {
        let parts = Parts::read(schema);
        let names = PatternOptions::regex()
            .syntax(PatternSyntax::Engine)
            .size_limit(patterns::PATTERN_BYTES_MAX);
        let options = jsonschema::options_for::<Texts>()
            .offline()
            .with_draft(Draft::Draft202012)
            .with_pattern_options(names);
        let validator = keywords::register(options, parts.patterns.compiled)
            .build(&json!({"properties": parts.schemas}))
            .map_err(|error| format!("{:.200}", error.to_string()))?;
        Ok(Self {
            validator,
            bytes: parts.patterns.bytes + parts.list.len() * parts::PART_BYTES,
            parts: parts.list,
            root: parts.root,
            unchecked: parts.unchecked,
            mirrored: mirrored::mirrored(schema),
            name_width: parts.name_width,
        })
    }

    /// Whether a call's arguments match the schema.
    pub fn accepts(&self, arguments: Text<'_>) -> bool {
        self.is_valid(self.root, arguments)
    }

    /// Whether the schema describes an argument with this name.
    pub fn has_parameter(&self, name: &str) -> bool {
        self.parts[self.root].properties.contains_key(name)
    }

    fn is_valid(&self, id: PartId, value: Text<'_>) -> bool {
        match id {
            ANY => true,
            NOTHING => false,
            _ => (self.validator).is_valid(Instance::named(&self.parts[id].name, value)),
        }
    }

    /// Whether a part might accept values of this type. Numbers and integers count as one type.
    fn takes(&self, id: PartId, kind: JsonType) -> bool {
        let part = &self.parts[id];
        let takes = |inner: &PartId| self.takes(*inner, kind);
        budget::step()
            && part.has_type(kind)
            && part.all.iter().all(takes)
            && (part.unions.iter()).all(|choices| choices.iter().any(takes))
    }
}

#[cfg(test)]
mod tests;
