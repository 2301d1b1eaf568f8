//! Flattens a schema into a list of subschemas, called *parts*, which refer to each other by index.
//!
//! The copy only contains keywords that are well-formed and within limits, and has no external references. Other
//! keywords are skipped and listed in [`Parts::unchecked`], so the tool can still be called.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use jsonschema::JsonType;
use serde_json::{Map, Value as Json, json};

use super::instance::digits_of;
use super::keywords;
use super::patterns::Patterns;

/// The index of a part.
pub(super) type PartId = usize;
/// The schemas `true` and `false`.
pub(super) const ANY: PartId = 0;
pub(super) const NOTHING: PartId = 1;
/// The approximate memory use of a compiled part.
pub(super) const PART_BYTES: usize = 2 << 10;
const PARTS_MAX: usize = 20_000;
/// Maximum number of `unevaluated…` keywords. Each one recompiles all of its sibling parts.
const UNEVALUATED_MAX: usize = 32;
/// Maximum digits of a number in a schema, when written without an exponent. Every `f64` has fewer.
const DIGITS_MAX: u64 = 400;
/// Maximum number of distinct entries in [`Parts::unchecked`].
const UNCHECKED_MAX: usize = 10;
/// Keywords for which only `jsonschema` can locate a mismatch.
const INDIRECT: [&str; 7] = [
    "if",
    "oneOf",
    "dependentSchemas",
    "patternProperties",
    "propertyNames",
    "unevaluatedItems",
    "unevaluatedProperties",
];

/// A subschema, reduced to what is needed to walk a value alongside it.
#[derive(Debug, Default)]
pub(super) struct Part {
    /// The part's index, as a string.
    pub(super) name: String,
    /// The allowed types. Empty means any.
    pub(super) types: Vec<JsonType>,
    pub(super) properties: BTreeMap<String, PartId>,
    pub(super) required: Vec<String>,
    /// The part for members that aren't in `properties`.
    pub(super) others: PartId,
    pub(super) first_items: Vec<PartId>,
    /// The part for items after `first_items`.
    pub(super) items: PartId,
    /// The value must also match all of these parts, and one branch of each union.
    pub(super) all: Vec<PartId>,
    pub(super) unions: Vec<Vec<PartId>>,
    pub(super) is_base64: bool,
    /// Whether this part or any nested part is Base64.
    pub(super) has_base64: bool,
    /// Whether the part has one of the [`INDIRECT`] keywords.
    pub(super) is_indirect: bool,
    /// Whether the part checks nothing but its type, its Base64 and the branches of `anyOf`.
    pub(super) is_simple: bool,
}

impl Part {
    pub(super) fn has_type(&self, kind: JsonType) -> bool {
        self.types.is_empty()
            || self.types.contains(&kind)
            || (kind == JsonType::Number && self.types.contains(&JsonType::Integer))
    }

    pub(super) fn member(&self, name: &str) -> PartId {
        self.properties.get(name).copied().unwrap_or(self.others)
    }

    pub(super) fn item(&self, index: usize) -> PartId {
        self.first_items.get(index).copied().unwrap_or(self.items)
    }

    /// Whether the part constrains a list's items.
    pub(super) fn has_items(&self) -> bool {
        self.items != ANY || !self.first_items.is_empty()
    }
}

#[derive(Debug, Default)]
pub(super) struct Parts {
    pub(super) list: Vec<Part>,
    pub(super) root: PartId,
    /// Each part's schema, by name.
    pub(super) schemas: Map<String, Json>,
    pub(super) patterns: Patterns,
    /// The total width of all `patternProperties` patterns.
    pub(super) name_width: u64,
    pub(super) unchecked: Vec<String>,
}

struct Reader<'a> {
    root: &'a Json,
    /// The schemas with an anchor or an id, keyed by the reference that targets them.
    anchors: HashMap<String, &'a Json>,
    /// Each part's source schema, and the reverse mapping from a source's memory address.
    sources: Vec<&'a Json>,
    ids: HashMap<usize, PartId>,
    /// Each part's parents.
    outer: Vec<Vec<PartId>>,
    current: PartId,
    /// The parts that accept more values than their source does.
    lenient: Vec<PartId>,
    unevaluated: usize,
    parts: Parts,
}

impl Parts {
    pub(super) fn read(root: &Json) -> Self {
        let mut reader = Reader {
            root,
            anchors: HashMap::new(),
            sources: vec![&Json::Bool(true), &Json::Bool(false)],
            ids: HashMap::new(),
            outer: vec![Vec::new(); 2],
            current: ANY,
            lenient: Vec::new(),
            unevaluated: 0,
            parts: Self::default(),
        };
        reader.find_anchors(root);
        reader.parts.root = reader.id(root);
        let mut copies = Vec::new();
        while let Some(source) = reader.sources.get(copies.len()).copied() {
            reader.current = copies.len();
            copies.push(reader.copy(source));
        }
        reader.finish(copies)
    }
}

impl<'a> Reader<'a> {
    fn find_anchors(&mut self, value: &'a Json) {
        for (keyword, start) in [("$anchor", "#"), ("$dynamicAnchor", "#"), ("$id", "")] {
            if let Some(name) = value[keyword].as_str() {
                self.anchors.insert(format!("{start}{name}"), value);
            }
        }
        let members = value.as_object().into_iter().flat_map(Map::values);
        for inner in members.chain(value.as_array().into_iter().flatten()) {
            self.find_anchors(inner);
        }
    }

    fn skip(&mut self, what: String) {
        self.lenient.push(self.current);
        let unchecked = &mut self.parts.unchecked;
        if unchecked.len() < UNCHECKED_MAX && !unchecked.contains(&what) {
            unchecked.push(what);
        }
    }

    /// Returns the id for a subschema of the current part, and queues it for copying if it is new.
    fn id(&mut self, schema: &'a Json) -> PartId {
        let address = std::ptr::from_ref(schema).addr();
        let id = match (schema, self.ids.get(&address)) {
            (_, Some(id)) => *id,
            (Json::Bool(false), _) => return NOTHING,
            (Json::Bool(true), _) => return ANY,
            (Json::Object(map), _) if map.is_empty() => return ANY,
            (Json::Object(_), _) if self.sources.len() < PARTS_MAX => {
                self.ids.insert(address, self.sources.len());
                self.sources.push(schema);
                self.outer.push(Vec::new());
                self.sources.len() - 1
            }
            _ => {
                self.skip(match schema.is_object() {
                    true => format!("all after {PARTS_MAX} schemas"),
                    false => "a schema that is not an object".to_owned(),
                });
                return ANY;
            }
        };
        self.outer[id].push(self.current);
        id
    }

    fn copy(&mut self, source: &'a Json) -> (Part, Map<String, Json>) {
        let mut part = Part {
            name: self.current.to_string(),
            is_base64: source["contentEncoding"] == "base64",
            is_indirect: INDIRECT.iter().any(|name| source.get(name).is_some()),
            ..Part::default()
        };
        let (mut copy, mut all) = (Map::new(), Vec::new());
        for (keyword, value) in source.as_object().into_iter().flatten() {
            // Older drafts use different keywords for tuples.
            let keyword = match (keyword.as_str(), source["items"].is_array()) {
                ("items", true) => "prefixItems",
                ("additionalItems", true) => "items",
                (keyword, _) => keyword,
            };
            match (keyword, self.keyword(&mut part, keyword, value)) {
                (_, None) => self.skip(match value.as_str() {
                    Some(text) => format!("{keyword} {text:.100}"),
                    None => keyword.to_owned(),
                }),
                ("$ref" | "allOf", Some(Some(Json::Array(more)))) => all.extend(more),
                ("pattern", Some(Some(value))) => _ = copy.insert(keywords::PATTERN.into(), value),
                ("multipleOf", Some(Some(value))) if value.is_f64() => {
                    _ = copy.insert(keywords::FLOAT_STEP.into(), value)
                }
                (_, Some(Some(value))) => _ = copy.insert(keyword.into(), value),
                (_, Some(None)) => {}
            }
        }
        if source.get("patternProperties").is_some() {
            // `additionalProperties` only applies to keys that match no pattern.
            part.others = ANY;
            if !copy.contains_key("patternProperties") {
                copy.remove("additionalProperties");
            }
        }
        part.is_simple = all.is_empty() && copy.keys().all(|key| key == "type" || key == "anyOf");
        if part.is_base64 {
            copy.insert(keywords::BASE64.into(), true.into());
        }
        if !all.is_empty() {
            copy.insert("allOf".into(), all.into());
        }
        (part, copy)
    }

    /// Copies a keyword's value. Returns `Some(None)` if it validates nothing, and `None` if it can't be checked.
    fn keyword(&mut self, part: &mut Part, keyword: &str, value: &'a Json) -> Option<Option<Json>> {
        let same_if = |is_right: bool| is_right.then(|| value.clone());
        let copy = match keyword {
            // Whitespace and padding are optional in Base64, so these can't be enforced.
            "minLength" | "maxLength" | "pattern" if part.is_base64 => return Some(None),
            "type" => {
                let names = texts(value).or_else(|| Some(vec![value.as_str()?.to_owned()]))?;
                let types = names.iter().map(|name| name.parse().ok());
                part.types = types.collect::<Option<_>>()?;
                (!names.is_empty()).then(|| names.into())?
            }
            "const" => same_if(has_small_numbers(value))?,
            "enum" => same_if(value.is_array() && has_small_numbers(value))?,
            "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" => {
                same_if(value.is_number() && has_small_numbers(value))?
            }
            "multipleOf" => same_if(has_small_numbers(value) && value.as_f64()? > 0.0)?,
            "minLength" | "maxLength" | "minItems" | "maxItems" | "minProperties"
            | "maxProperties" | "minContains" | "maxContains" => {
                let count = value
                    .as_f64()
                    .filter(|count| *count >= 0.0 && count.fract() == 0.0)?;
                (count as u64).into()
            }
            "uniqueItems" => same_if(value.is_boolean())?,
            "pattern" => same_if(self.parts.patterns.compile(value.as_str()?).is_some())?,
            "required" => {
                part.required = texts(value)?;
                part.required.clone().into()
            }
            "dependentRequired" => {
                let lists = value.as_object()?.iter();
                let lists = lists.map(|(name, list)| Some((name.clone(), texts(list)?.into())));
                lists.collect::<Option<Map<_, _>>>()?.into()
            }
            "$ref" => {
                let id = self.id(self.resolve(value.as_str()?)?);
                part.all.push(id);
                // Charge each reference, because only references can form a cycle or reach one part by many paths.
                json!([{"if": {keywords::STEP: true}, "then": reference(id)}])
            }
            "$dynamicRef" | "$recursiveRef" | "dependencies" => return None,
            "format" => {
                self.lenient.push(self.current);
                return Some(None);
            }
            _ => return self.applicator(part, keyword, value),
        };
        Some(Some(copy))
    }

    /// Like [`Self::keyword`], for keywords that contain subschemas.
    fn applicator(
        &mut self,
        part: &mut Part,
        keyword: &str,
        value: &'a Json,
    ) -> Option<Option<Json>> {
        let copy = match keyword {
            "items" => {
                part.items = self.id(value);
                reference(part.items)
            }
            "additionalProperties" => {
                part.others = self.id(value);
                reference(part.others)
            }
            // pydantic describes the keys of `dict[IntEnum, …]` as numbers, although they are sent as strings.
            "propertyNames" if !self.takes_only_text(value) => return None,
            "propertyNames" | "contains" | "not" | "if" | "then" | "else" => {
                reference(self.id(value))
            }
            "unevaluatedItems" | "unevaluatedProperties" => {
                self.unevaluated += 1;
                (self.unevaluated <= UNEVALUATED_MAX).then(|| reference(self.id(value)))?
            }
            "allOf" | "anyOf" | "oneOf" | "prefixItems" => {
                let schemas = value.as_array().filter(|schemas| !schemas.is_empty())?;
                let ids: Vec<_> = schemas.iter().map(|schema| self.id(schema)).collect();
                let copy = ids.iter().copied().map(reference).collect();
                if keyword == "oneOf" {
                    self.lenient.push(self.current);
                }
                match keyword {
                    "allOf" => part.all.extend(ids),
                    "prefixItems" => part.first_items = ids,
                    _ => part.unions.push(ids),
                }
                copy
            }
            "properties" | "patternProperties" | "dependentSchemas" => {
                let mut copy = Map::new();
                for (name, schema) in value.as_object()? {
                    if keyword == "patternProperties" {
                        let pattern = self.parts.patterns.compile(name);
                        let width = pattern.filter(|pattern| pattern.is_plain())?.width;
                        self.parts.name_width = self.parts.name_width.saturating_add(width);
                    }
                    let id = self.id(schema);
                    if keyword == "properties" {
                        part.properties.insert(name.clone(), id);
                    }
                    copy.insert(name.clone(), reference(id));
                }
                copy.into()
            }
            _ => return Some(None),
        };
        Some(Some(copy))
    }

    /// Whether a schema's `type`, `const` and `enum` only mention strings, as object keys require.
    fn takes_only_text(&self, schema: &'a Json) -> bool {
        let target = schema["$ref"]
            .as_str()
            .and_then(|reference| self.resolve(reference));
        let schema = target.unwrap_or(schema);
        let is_text = |values: &Vec<Json>| values.iter().all(Json::is_string);
        schema.get("type").is_none_or(|kind| kind == "string")
            && schema.get("const").is_none_or(Json::is_string)
            && schema["enum"].as_array().is_none_or(is_text)
    }

    /// Resolves a reference, if its target is in this schema.
    fn resolve(&self, reference: &str) -> Option<&'a Json> {
        if let Some(schema) = self.anchors.get(reference) {
            return Some(schema);
        }
        let (id, pointer) = reference.split_once('#')?;
        let base = match id {
            "" => self.root,
            id => self.anchors.get(id)?,
        };
        (base.pointer(pointer)).or_else(|| base.pointer(&percent_decoded(pointer)?))
    }

    /// Returns, for each part, whether it is one of `ids` or contains one.
    fn containing(&self, mut ids: Vec<PartId>) -> Vec<bool> {
        let mut found = vec![false; self.sources.len()];
        while let Some(id) = ids.pop() {
            if id != ANY && !std::mem::replace(&mut found[id], true) {
                ids.extend(&self.outer[id]);
            }
        }
        found
    }

    fn finish(mut self, copies: Vec<(Part, Map<String, Json>)>) -> Parts {
        let base64 = (0..copies.len()).filter(|id| copies[*id].0.is_base64);
        let has_base64 = self.containing(base64.collect());
        let is_lenient = self.containing(self.lenient.clone());
        let is_loose = |schema: &Json| {
            let id = schema["$ref"]
                .as_str()
                .and_then(|path| path.rsplit('/').next());
            id.and_then(|id| id.parse::<PartId>().ok())
                .is_some_and(|id| is_lenient[id])
        };
        let lacks_condition = copies
            .iter()
            .any(|(_, copy)| copy.get("if").is_some_and(is_loose));
        for (id, (mut part, mut copy)) in copies.into_iter().enumerate() {
            // If an `if` is dropped, there is no telling which members its branches would have evaluated.
            for keyword in ["unevaluatedItems", "unevaluatedProperties"] {
                if lacks_condition && is_lenient[id] && copy.remove(keyword).is_some() {
                    self.skip(keyword.to_owned());
                }
            }
            // Under `not` and `if`, a match can cause a rejection, so a lenient part would reject valid values.
            for keyword in ["not", "if"] {
                if copy.get(keyword).is_some_and(is_loose) {
                    copy.remove(keyword);
                    self.skip(keyword.to_owned());
                }
            }
            // Relax `oneOf` to `anyOf`. pydantic emits it for unions with a callable discriminator, where a valid value
            // can match several branches.
            if copy.contains_key("oneOf") {
                let union = json!({"anyOf": copy.remove("oneOf")});
                let all = copy.entry("allOf").or_insert_with(|| json!([]));
                if let Some(all) = all.as_array_mut() {
                    all.push(union);
                }
            }
            part.has_base64 = has_base64[id];
            self.parts.schemas.insert(part.name.clone(), copy.into());
            self.parts.list.push(part);
        }
        self.parts
    }
}

fn reference(id: PartId) -> Json {
    match id {
        ANY | NOTHING => (id == ANY).into(),
        _ => json!({"$ref": format!("#/properties/{id}")}),
    }
}

/// Returns the distinct strings in an array, or `None` if it isn't an array of strings.
fn texts(list: &Json) -> Option<Vec<String>> {
    let mut seen = BTreeSet::new();
    let texts: Vec<_> = (list.as_array()?.iter().map(Json::as_str)).collect::<Option<_>>()?;
    let texts = texts.into_iter().filter(|text| seen.insert(*text));
    Some(texts.map(str::to_owned).collect())
}

fn has_small_numbers(value: &Json) -> bool {
    match value {
        Json::Number(number) => digits_of(number.as_str()) <= DIGITS_MAX,
        Json::Array(items) => items.iter().all(has_small_numbers),
        Json::Object(map) => map.values().all(has_small_numbers),
        _ => true,
    }
}

fn percent_decoded(text: &str) -> Option<String> {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}
