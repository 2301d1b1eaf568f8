//! Puts the schema of a tool into the description of the API. There, its references need other targets.

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

/// Keywords whose keys are names of the user, and those whose content is data.
const MAPS: [&str; 3] = ["properties", "patternProperties", "dependentSchemas"];
const DATA: [&str; 4] = ["default", "const", "enum", "examples"];
/// These would give references another meaning, or name targets that have moved.
const REMOVED: [&str; 6] = [
    "$id",
    "$schema",
    "$defs",
    "definitions",
    "$dynamicRef",
    "discriminator",
];

/// A name that generators can use. Different texts give different names.
pub(super) fn identifier(text: &str) -> String {
    let name = text.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    match name == text {
        true => name,
        false => format!("{name}_{}", &blake3::hash(text.as_bytes()).to_hex()[..8]),
    }
}

/// Add the body of a tool's requests to the components, with all that it refers to. Returns the reference to the body.
pub(super) fn add(name: &str, root: &Value, components: &mut Value) -> Value {
    let mut mover = Mover {
        name,
        root,
        targets: Vec::new(),
    };
    let is_required = root["required"]
        .as_array()
        .is_some_and(|names| !names.is_empty());
    let content = json!({"application/json": {"schema": mover.copy(root)}});
    components["requestBodies"][name] = json!({"required": is_required, "content": content});
    while let Some((name, target)) = mover.targets.pop() {
        if components["schemas"].get(&name).is_none() {
            components["schemas"][name] = mover.copy(target);
        }
    }
    json!({"$ref": format!("#/components/requestBodies/{name}")})
}

struct Mover<'a> {
    name: &'a str,
    root: &'a Value,
    /// The schemas that the copies refer to, with their new names.
    targets: Vec<(String, &'a Value)>,
}

impl Mover<'_> {
    fn copy(&mut self, schema: &Value) -> Value {
        match schema {
            Value::Array(items) => items.iter().map(|item| self.copy(item)).collect(),
            Value::Object(map) => {
                let keywords = map
                    .iter()
                    .filter_map(|(key, value)| Some((key.clone(), self.keyword(key, value)?)));
                keywords.collect::<Map<_, _>>().into()
            }
            other => other.clone(),
        }
    }

    fn keyword(&mut self, key: &str, value: &Value) -> Option<Value> {
        match key {
            "$ref" => self.reference(value.as_str()?),
            _ if REMOVED.contains(&key) => None,
            _ if DATA.contains(&key) => Some(value.clone()),
            _ if MAPS.contains(&key) => {
                let members = value.as_object()?.iter();
                Some(
                    members
                        .map(|(name, schema)| (name.clone(), self.copy(schema)))
                        .collect(),
                )
            }
            _ => Some(self.copy(value)),
        }
    }

    /// `None` unless the target is in the schema. A generator would fail for all tools, or load a foreign address.
    fn reference(&mut self, text: &str) -> Option<Value> {
        let pointer = percent_decode_str(text.strip_prefix('#')?)
            .decode_utf8()
            .ok()?;
        let target = self
            .root
            .pointer(&pointer)
            .filter(|target| target.is_object())?;
        let own = identifier(pointer.strip_prefix("/$defs/").unwrap_or(&pointer));
        let name = format!("{}.{own}", self.name);
        let reference = format!("#/components/schemas/{name}");
        self.targets.push((name, target));
        Some(reference.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_follow_their_targets_and_foreign_ones_are_left_out() {
        let tree = |reference| json!({"items": {"$ref": reference}});
        let properties =
            json!({"default": {"$ref": "#/$defs/Tree"}, "definitions": {"$ref": "other.json"}});
        let schema = json!({"properties": properties, "$defs": {"Tree": tree("#/$defs/Tree")}});
        let (mut components, moved) = (json!({}), "#/components/schemas/grow.Tree");
        add("grow", &schema, &mut components);
        assert_eq!(components["schemas"], json!({"grow.Tree": tree(moved)}));
        let body = &components["requestBodies"]["grow"]["content"]["application/json"]["schema"];
        assert_eq!(
            body,
            &json!({"properties": {"default": {"$ref": moved}, "definitions": {}}})
        );
    }
}
