//! Rewrites arguments: removes duplicate keys, repairs common mistakes by language models, and adds the markers that
//! workers expect.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use jsonschema::JsonType;
use serde_json::Value as Json;
use snakepit_machine::json::DEPTH_MAX;

use super::instance::{are_distinct, items, members};
use super::parts::{NOTHING, PartId};
use super::{Checker, budget};
use crate::text::{Edits, Text};
use crate::{digits, markers};

/// Maximum number of members in a map with duplicate keys.
const DEDUPLICATED_MEMBERS_MAX: usize = 10_000;
/// Markers may grow the arguments by this much, plus a quarter of their size.
const GROWTH_BYTES_MAX: usize = 1 << 20;

/// The result of [`tidy`].
#[derive(Debug, Default)]
pub struct Tidy {
    /// The arguments with only the last value of each duplicate key, or `None` if there were no duplicates.
    pub changed: Option<String>,
    /// Whether any key looks like a marker.
    pub has_markers: bool,
}

/// Removes duplicate keys, and rejects lone surrogates and excessive nesting, so that the checker and the worker see
/// the same values. Arguments must go through this before they reach a [`Checker`].
pub fn tidy(arguments: Text<'_>) -> Result<Tidy, String> {
    let (mut edits, mut tidy) = (Edits::new(arguments), Tidy::default());
    tidy.value(arguments, 0, &mut edits)?;
    tidy.changed = edits.finish();
    Ok(tidy)
}

impl Tidy {
    fn value<'a>(
        &mut self,
        value: Text<'a>,
        depth: usize,
        edits: &mut Edits<'a>,
    ) -> Result<(), String> {
        match value.kind() {
            JsonType::Array | JsonType::Object if depth > DEPTH_MAX => {
                Err(format!("has more than {DEPTH_MAX} levels"))
            }
            JsonType::Array => items(value).try_for_each(|item| self.value(item, depth + 1, edits)),
            JsonType::Object => self.map(value, depth, edits),
            JsonType::String if value.string().is_none() => {
                Err("has half of a surrogate pair".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn map<'a>(
        &mut self,
        map: Text<'a>,
        depth: usize,
        edits: &mut Edits<'a>,
    ) -> Result<(), String> {
        let named = |name: &str, problem: String| match depth {
            0 => format!("{name:.100} {problem}"),
            _ => problem,
        };
        let state = RandomState::new();
        let mut last = HashMap::new();
        if !are_distinct(members(map).map(|(key, _)| state.hash_one(key.name()))) {
            if members(map).count() > DEDUPLICATED_MEMBERS_MAX {
                return Err(named("the call", "has a key twice".to_owned()));
            }
            last.extend(
                members(map)
                    .enumerate()
                    .map(|(index, (key, _))| (key.name(), index)),
            );
        }
        let mut is_first = true;
        for (index, (key, value)) in members(map).enumerate() {
            let name = key.string();
            let name =
                name.ok_or_else(|| named("a name", "has half of a surrogate pair".into()))?;
            if last.get(&name).is_some_and(|last| *last != index) {
                edits.remove(key, value, is_first);
                continue;
            }
            is_first = false;
            self.has_markers |= name.starts_with(markers::PREFIX);
            let tidied = self.value(value, depth + 1, edits);
            tidied.map_err(|problem| named(&name, problem))?;
        }
        Ok(())
    }
}

impl Checker {
    /// Repairs common mistakes by language models, where the schema would reject them. Returns `None` if nothing
    /// changed. The result may need another pass.
    pub fn repair_arguments(&self, arguments: Text<'_>) -> Option<String> {
        let mut edits = Edits::new(arguments);
        self.repair(self.root, arguments, true, &mut edits);
        edits.finish()
    }

    fn repair<'a>(&self, id: PartId, value: Text<'a>, is_call: bool, edits: &mut Edits<'a>) {
        if id == NOTHING || !budget::step() || self.is_valid(id, value) {
            return;
        }
        let (part, count) = (&self.parts[id], edits.count());
        match value.kind() {
            JsonType::String if !self.takes(id, JsonType::String) => return unquote(value, edits),
            JsonType::Array if part.has_items() => {
                for (index, item) in items(value).enumerate() {
                    self.repair(part.item(index), item, false, edits);
                }
            }
            JsonType::Object => self.repair_members(id, value, is_call, edits),
            JsonType::Array => {}
            _ => return,
        }
        // Edits only move forward through the text, so only one part can change the value per pass.
        for inner in &part.all {
            if edits.count() == count {
                self.repair(*inner, value, is_call, edits);
            }
        }
        for choices in &part.unions {
            if edits.count() == count && !choices.iter().any(|id| self.is_valid(*id, value)) {
                self.repair_choice(choices, value, edits);
            }
        }
    }

    fn repair_members<'a>(&self, id: PartId, map: Text<'a>, is_call: bool, edits: &mut Edits<'a>) {
        let (part, mut is_first) = (&self.parts[id], true);
        for (key, value) in members(map) {
            let name = key.name();
            let inner = part.member(&name);
            // Some models must send every field, and use null for those that they don't want to set. Drop such nulls,
            // except in a map with arbitrary keys, which would lose an entry.
            let is_optional = || {
                (is_call || inner == NOTHING || part.properties.contains_key(&*name))
                    && budget::read(part.required.len())
                    && !part.required.iter().any(|required| *required == name)
            };
            if value.is_null() && !self.is_valid(inner, value) && is_optional() {
                edits.remove(key, value, is_first);
            } else {
                is_first = false;
                self.repair(inner, value, false, edits);
            }
        }
    }

    /// Repairs a value for the first union branch that makes it valid, or else for the first that changes it.
    fn repair_choice<'a>(&self, choices: &[PartId], value: Text<'a>, edits: &mut Edits<'a>) {
        let fitting = choices.iter().filter(|id| self.takes(**id, value.kind()));
        let fitting: Vec<_> = fitting.copied().collect();
        for must_be_valid in [true, false] {
            for id in fitting
                .iter()
                .filter(|_| fitting.len() > 1 || !must_be_valid)
            {
                let change = |edits: &mut Edits<'a>| self.repair(*id, value, false, edits);
                if edits.attempt(value, change, |new| {
                    !must_be_valid || self.is_valid(*id, new)
                }) {
                    return;
                }
            }
        }
    }

    /// Wraps Base64 strings in bytes markers where the schema expects bytes, and escapes keys that look like markers.
    /// Returns `None` if nothing changed.
    pub fn mark(&self, arguments: Text<'_>, has_markers: bool) -> Result<Option<String>, String> {
        let mut marker = Marker {
            checker: self,
            edits: Edits::new(arguments),
            has_markers,
            growth_max: GROWTH_BYTES_MAX + arguments.as_str().len() / 4,
        };
        match marker.value(vec![self.root], arguments, true) {
            true => Ok(marker.edits.finish()),
            false => Err(
                "the call has too many short values of bytes; hint: send fewer, or join them"
                    .into(),
            ),
        }
    }
}

/// Replaces a string with the JSON that it contains. Some models send numbers, lists and maps as strings.
fn unquote<'a>(value: Text<'a>, edits: &mut Edits<'a>) {
    let content = value.name();
    if budget::read(content.len())
        && let Ok(inner) = Text::parse(content.as_bytes())
        && inner.kind() != JsonType::String
    {
        edits.replace(value).push_str(inner.as_str());
    }
}

struct Marker<'a> {
    checker: &'a Checker,
    edits: Edits<'a>,
    has_markers: bool,
    growth_max: usize,
}

impl<'a> Marker<'a> {
    /// Adds markers to a value that matches the parts `ids`. Returns `false` if the arguments grow too much.
    fn value(&mut self, ids: Vec<PartId>, value: Text<'a>, is_call: bool) -> bool {
        let ids = self.with_inner(ids, value);
        if ids.is_empty() && !self.has_markers {
            return true;
        }
        let checker = self.checker;
        let parts = || ids.iter().map(|id| &checker.parts[*id]);
        if value.kind() == JsonType::String && parts().any(|part| part.is_base64) {
            let output = self.edits.replace(value);
            output.extend(["{\"", markers::BYTES, "\":\""]);
            // The checker has already validated the string.
            let bytes = digits::decode(&value.name()).unwrap_or_default();
            BASE64.encode_string(bytes, output);
            output.push_str("\"}");
        }
        self.edits.growth() <= self.growth_max
            && items(value).enumerate().all(|(index, item)| {
                self.value(parts().map(|part| part.item(index)).collect(), item, false)
            })
            && members(value).all(|(key, member)| {
                let name = key.name();
                // Top-level keys are argument names, which need no escaping.
                if let Some(escaped) = markers::escaped(&name).filter(|_| !is_call) {
                    *self.edits.replace(key) += &Json::from(escaped).to_string();
                }
                self.value(
                    parts().map(|part| part.member(&name)).collect(),
                    member,
                    false,
                )
            })
    }

    /// Expands `ids` through `allOf`, references and each union's first valid branch, keeping only the parts that
    /// contain Base64.
    fn with_inner(&self, mut ids: Vec<PartId>, value: Text<'_>) -> Vec<PartId> {
        let (checker, mut found) = (self.checker, Vec::new());
        while let Some(id) = ids.pop() {
            let part = &checker.parts[id];
            if part.has_base64 && budget::read(found.len()) && !found.contains(&id) {
                found.push(id);
                ids.extend(&part.all);
                for choices in &part.unions {
                    ids.extend(choices.iter().find(|id| checker.is_valid(**id, value)));
                }
            }
        }
        found
    }
}
