//! Answers what a schema expects of a single argument, for input that must be converted before it can be validated.

use jsonschema::JsonType;

use super::parts::{ANY, NOTHING, Part, PartId};
use super::{Checker, budget};
use crate::text::Text;

/// The schema of an argument, or of an item in it.
#[derive(Clone, Copy)]
pub(crate) struct Parameter<'a> {
    checker: &'a Checker,
    id: PartId,
}

impl Checker {
    pub(crate) fn parameter(&self, name: &str) -> Parameter<'_> {
        let id = self.parts[self.root].member(name);
        Parameter { checker: self, id }
    }

    pub(crate) fn required_parameters(&self) -> &[String] {
        &self.parts[self.root].required
    }

    /// Whether each argument's own schema is all that applies to its value.
    pub(crate) fn has_independent_parameters(&self) -> bool {
        let root = &self.parts[self.root];
        root.all.is_empty() && root.unions.is_empty() && !root.is_indirect
    }
}

impl<'a> Parameter<'a> {
    /// Whether it might accept values of this type.
    pub(crate) fn takes(self, kind: JsonType) -> bool {
        self.checker.takes(self.id, kind)
    }

    /// `value` must be tidy.
    pub(crate) fn accepts(self, value: &str) -> bool {
        self.checker.is_valid(self.id, Text::trusted(value))
    }

    /// Whether the schema says nothing about the type, because it accepts any or none.
    pub(crate) fn is_untyped(self) -> bool {
        self.id == NOTHING
            || ["\"\"", "0", "{}"]
                .into_iter()
                .all(|value| self.accepts(value))
    }

    /// Whether it accepts no value, like an unknown argument.
    pub(crate) fn is_forbidden(self) -> bool {
        self.id == NOTHING
    }

    /// Whether text can only be an item of it.
    pub(crate) fn is_list(self) -> bool {
        self.takes(JsonType::Array) && !self.takes(JsonType::String)
    }

    pub(crate) fn takes_bytes(self) -> bool {
        self.find(|part| part.is_base64).is_some()
    }

    /// Whether all Base64 strings are treated alike, whatever their content and length.
    pub(crate) fn takes_any_bytes(self) -> bool {
        let part = &self.checker.parts[self.id];
        let branches = part.unions.iter().flatten().map(|id| self.at(*id));
        let mut strings = branches.filter(|branch| branch.takes(JsonType::String));
        part.has_base64 && part.is_simple && budget::step() && strings.all(Self::takes_any_bytes)
    }

    pub(crate) fn item(self, index: usize) -> Self {
        let list = self.find(Part::has_items);
        self.at(list.map_or(ANY, |list| list.item(index)))
    }

    fn at(self, id: PartId) -> Self {
        Self { id, ..self }
    }

    /// Searches this part, its references and the branches of its unions.
    fn find(self, is_wanted: fn(&Part) -> bool) -> Option<&'a Part> {
        let part = &self.checker.parts[self.id];
        if is_wanted(part) {
            return Some(part);
        }
        let inner = part.all.iter().chain(part.unions.iter().flatten());
        inner
            .take_while(|_| budget::step())
            .find_map(|id| self.at(*id).find(is_wanted))
    }
}
