//! Predicts from a tool's schema how many fields of a job's arguments its classes would ignore.
//!
//! Versions compare their counts, so a field that all of them ignore, such as a computed one, makes no difference.

use serde_json::{Map, Value as Json};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::session::Submit;
use snakepit_proto::values::any_to_json;

/// The key in a tool's metadata with the names of each field that has several, as JSON. Its schema has only one of them.
const FIELD_ALIASES: &str = "snakepit.field_aliases";
/// The parts of a schema are visited at most this often, because unions and references can multiply the work.
const VISITS_MAX: usize = 200_000;
/// Bounds the stack if references form a cycle.
const DEPTH_MAX: usize = 100;

/// The arguments that can have fields, as one object.
pub(super) fn values_of(submit: &Submit) -> Json {
    let parameters = submit.parameters.iter();
    let without_payload = parameters.filter(|it| !submit.binary_parameters.contains_key(it.0));
    let values = without_payload
        .filter_map(|(name, any)| Some((name.clone(), any_to_json(Some(any), &[]).ok()?)));
    Json::Object(values.collect())
}

/// How many keys of `values`, at any depth, belong to an object whose schema neither declares, allows nor forbids them.
pub(super) fn count(spec: &ToolSpec, values: &Json) -> usize {
    let schema: Json = serde_json::from_str(&spec.input_schema_json).unwrap_or_default();
    let aliases = spec.metadata.get(FIELD_ALIASES);
    let aliases = aliases.and_then(|text| serde_json::from_str(text).ok());
    let mut walk = Walk {
        root: &schema,
        aliases: &aliases.unwrap_or_default(),
        visits: 0,
    };
    walk.visit(&schema, values, 0).dropped
}

/// How badly a value suits a schema. The least member of a union is the one that would probably get the value.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Loss {
    /// Wrong types, wrong tags and missing fields.
    misfits: usize,
    dropped: usize,
}

impl std::ops::AddAssign for Loss {
    fn add_assign(&mut self, other: Self) {
        self.misfits += other.misfits;
        self.dropped += other.dropped;
    }
}

struct Walk<'a> {
    root: &'a Json,
    aliases: &'a Vec<Vec<String>>,
    visits: usize,
}

impl<'a> Walk<'a> {
    fn visit(&mut self, schema: &'a Json, value: &Json, depth: usize) -> Loss {
        self.visits += 1;
        if !schema.is_object() || self.visits > VISITS_MAX || depth > DEPTH_MAX {
            return Loss::default();
        }
        let mut loss = Loss {
            misfits: usize::from(!has_kind_of(schema, value)),
            dropped: 0,
        };
        let pointer = schema["$ref"].as_str().and_then(|it| it.strip_prefix('#'));
        if let Some(target) = pointer.and_then(|it| self.root.pointer(it)) {
            loss += self.visit(target, value, depth + 1);
        }
        for keyword in ["anyOf", "oneOf"] {
            let members = schema[keyword].as_array().into_iter().flatten();
            let losses = members.map(|member| self.visit(member, value, depth + 1));
            loss += losses.min().unwrap_or_default();
        }
        if let Some(fields) = value.as_object() {
            loss += self.visit_fields(schema, fields, depth + 1);
        }
        for (index, item) in value.as_array().into_iter().flatten().enumerate() {
            let part = schema["prefixItems"].get(index).unwrap_or(&schema["items"]);
            loss += self.visit(part, item, depth + 1);
        }
        loss
    }

    fn visit_fields(&mut self, schema: &'a Json, fields: &Map<String, Json>, depth: usize) -> Loss {
        let (declared, others) = (&schema["properties"], &schema["additionalProperties"]);
        let required = schema["required"].as_array().into_iter().flatten();
        let is_missing = |name: &&str| !self.names(name).any(|it| fields.contains_key(it));
        let mut loss = Loss {
            misfits: required.filter_map(Json::as_str).filter(is_missing).count(),
            dropped: 0,
        };
        for (key, value) in fields {
            let part = self.names(key).find_map(|it| declared.get(it));
            match part {
                Some(part) => loss += self.visit(part, value, depth),
                None if others.is_null() && declared.is_object() => loss.dropped += 1,
                None if *others == false => loss.misfits += 1,
                None => loss += self.visit(others, value, depth),
            }
        }
        loss
    }

    /// A key, and the other names of the fields that have it.
    fn names<'k>(&'k self, key: &'k str) -> impl Iterator<Item = &'k str> {
        let fields = self.aliases.iter();
        let fields = fields.filter(move |names| names.iter().any(|it| it == key));
        std::iter::once(key).chain(fields.flatten().map(String::as_str))
    }
}

/// Checks only what tells the members of a union apart: tags, and whether they are containers.
fn has_kind_of(schema: &Json, value: &Json) -> bool {
    let is_listed = |choices: &Vec<Json>| choices.contains(value);
    let is_kind =
        |kind: &str| (kind == "object", kind == "array") == (value.is_object(), value.is_array());
    schema.get("const").is_none_or(|tag| tag == value)
        && schema["enum"].as_array().is_none_or(is_listed)
        && schema["type"].as_str().is_none_or(is_kind)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn dropped(schema: &Json, aliases: &str, value: &Json) -> usize {
        let spec = ToolSpec {
            input_schema_json: schema.to_string(),
            metadata: [(FIELD_ALIASES.to_owned(), aliases.to_owned())].into(),
            ..ToolSpec::default()
        };
        count(&spec, value)
    }

    #[test]
    fn only_keys_that_a_class_ignores_are_counted() {
        let model = json!({"type": "object", "properties": {"a": {}}});
        let with = |others: Json| json!({"properties": {}, "additionalProperties": others});
        let order = json!({"a": 1, "b": 2});
        for (schema, value, expected) in [
            (model.clone(), order.clone(), 1),
            (json!({"type": "object"}), order.clone(), 0),
            (with(json!(true)), order.clone(), 0),
            (with(json!(false)), order.clone(), 0),
            (with(model.clone()), json!({"x": order, "y": order}), 2),
            (json!({"items": model}), json!([order, order]), 2),
            (json!({"prefixItems": [model]}), json!([order, order]), 1),
            (
                json!({"anyOf": [model, {"type": "null"}]}),
                order.clone(),
                1,
            ),
            (
                json!({"$ref": "#/$defs/A", "$defs": {"A": model}}),
                order.clone(),
                1,
            ),
            (
                json!({"anyOf": [{"$ref": "#"}, {"$ref": "#"}]}),
                order.clone(),
                0,
            ),
        ] {
            assert_eq!(dropped(&schema, "", &value), expected, "{schema}");
        }
    }

    #[test]
    fn a_field_is_kept_under_any_of_its_names() {
        let schema = json!({"properties": {"ccy": {"properties": {}}}, "required": ["ccy"]});
        let aliases = r#"[["ccy", "currency"], ["sum", "total"]]"#;
        assert_eq!(dropped(&schema, "", &json!({"currency": {}})), 1);
        assert_eq!(dropped(&schema, aliases, &json!({"currency": {}})), 0);
        let value = json!({"currency": {"code": 1}, "total": 2});
        assert_eq!(dropped(&schema, aliases, &value), 2);
    }

    #[test]
    fn a_field_of_another_member_of_a_union_is_dropped() {
        let card = json!({"properties": {"kind": {"const": "card"}}});
        let bank = json!({"properties": {"kind": {"enum": ["bank"]}, "fee": {}}});
        let loan = json!({"properties": {"kind": {}, "fee": {}, "rate": {}}, "required": ["rate"]});
        let schema = json!({"oneOf": [card, bank, loan]});
        assert_eq!(dropped(&schema, "", &json!({"kind": "card", "fee": 1})), 1);
        assert_eq!(dropped(&schema, "", &json!({"kind": "bank", "fee": 1})), 0);
    }
}
