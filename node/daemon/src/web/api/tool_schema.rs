//! Embeds tool schemas in the OpenAPI document. A model is a named type within a schema, such as a Pydantic class.
//! Workers inline their models and mark each with a `title`. Here every model becomes one OpenAPI component, so that
//! generated clients have one class for it.

use std::collections::{HashMap, HashSet};
use std::ptr;

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

/// Keywords whose keys are user-defined names, and keywords whose content is data rather than a schema.
const MAP_KEYWORDS: [&str; 3] = ["properties", "patternProperties", "dependentSchemas"];
const DATA_KEYWORDS: [&str; 4] = ["default", "const", "enum", "examples"];
/// Keywords that are removed from embedded schemas. They would change the meaning of references, or point at targets
/// that have moved. `title` is removed because code generators would prefer it to the component's name.
const REMOVED_KEYWORDS: [&str; 7] = [
    "$id",
    "$schema",
    "$defs",
    "definitions",
    "$dynamicRef",
    "discriminator",
    "title",
];
/// Keywords that describe one use of a model rather than the model itself. They stay next to the reference.
const USAGE_KEYWORDS: [&str; 3] = ["description", "default", "readOnly"];
/// Names that generated Python, Java and TypeScript code already uses.
const RESERVED_NAMES: &str = "Any ApiClient ApiException ApiResponse Array ArrayList Arrays AuthenticatedClient \
    BigDecimal Boolean Class Client Collections Configuration Consumer Date Double Duration Enum Exception False File \
    Float Generator HashMap HashSet HttpClient HttpRequest HttpResponse HttpStatus InputStream Integer Json JsonNode \
    Level List Literal LocalDate Locale Logger Long Map Mapping None Number Object Objects OffsetDateTime Optional \
    Override Pair Record Response Self Set String System T Thread True TypeVar Union Unset Uri Uuid Void";
/// The length limit for component names, which code generators turn into file names.
const NAME_BYTES_MAX: usize = 64;
/// How many models with the same title a new model is compared with.
const VARIANTS_MAX: usize = 32;

/// An identifier that code generators accept. Different inputs give different identifiers.
pub(super) fn identifier(text: &str) -> String {
    let name = text.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    match name == text {
        true => name,
        false => format!("{name}_{}", &blake3::hash(text.as_bytes()).to_hex()[..8]),
    }
}

/// The schema of a tool's arguments or result.
pub(super) struct SchemaSource<'a> {
    pub(super) tool: &'a str,
    pub(super) root: Value,
    pub(super) is_result: bool,
}

/// The components of an OpenAPI document.
pub(super) struct Models<'a> {
    schemas: Map<String, Value>,
    /// The names in use, normalized by [`fold_name`].
    taken: HashSet<String>,
    /// The distinct models that share each title. An entry has the model's source, its schema and its component name.
    variants: HashMap<String, Vec<(&'a SchemaSource<'a>, &'a Value, String)>>,
    /// The name assigned to each subschema so far.
    names: HashMap<*const Value, String>,
    /// Models that have a name but no component yet.
    pending: Vec<(&'a SchemaSource<'a>, &'a Value, String)>,
}

impl<'a> Models<'a> {
    /// `schemas` are the API's own components, which keep their names.
    pub(super) fn new(mut schemas: Map<String, Value>) -> Self {
        let mut taken: HashSet<_> = RESERVED_NAMES.split(' ').map(fold_name).collect();
        for (name, schema) in &mut schemas {
            taken.insert(fold_name(name));
            taken.extend(inner_classes(name, schema).map(|(class, ..)| class));
        }
        Self {
            schemas,
            taken,
            variants: HashMap::new(),
            names: HashMap::new(),
            pending: Vec::new(),
        }
    }

    /// Returns a source's schema with its models replaced by references. The first model with a given title gets that
    /// title as its name.
    pub(super) fn add(&mut self, source: &'a SchemaSource<'a>) -> Value {
        let copy = match source.is_result {
            true => self.convert_schema(source, &source.root),
            false => self.convert_keywords(source, &source.root, |_| true),
        };
        while let Some((source, model, name)) = self.pending.pop() {
            let schema = self.convert_keywords(source, model, |key| !USAGE_KEYWORDS.contains(&key));
            self.schemas.insert(name, schema);
        }
        copy
    }

    /// Adds a component with a name derived from `name`, and returns a reference to it.
    pub(super) fn insert(&mut self, name: &str, schema: Value) -> Value {
        let name = self.reserve_name(&class_name(name), None, 0);
        let reference = json!({"$ref": component_ref(&name)});
        self.schemas.insert(name, schema);
        reference
    }

    pub(super) fn into_schemas(mut self) -> Map<String, Value> {
        let components: HashSet<_> = self.schemas.keys().map(|name| fold_name(name)).collect();
        for (name, schema) in &mut self.schemas {
            for (class, property, inner) in inner_classes(name, schema) {
                // The class generated for this property would collide with a component, so give it another name.
                if components.contains(&class) {
                    inner["title"] = class_name(&format!("{property} value")).into();
                }
            }
        }
        self.schemas
    }

    fn convert_schema(&mut self, source: &'a SchemaSource<'a>, schema: &'a Value) -> Value {
        if let Some(items) = schema.as_array() {
            return items
                .iter()
                .map(|item| self.convert_schema(source, item))
                .collect();
        }
        let Some(title) = model_title(schema) else {
            return self.convert_keywords(source, schema, |_| true);
        };
        let mut copy = self.convert_keywords(source, schema, |key| USAGE_KEYWORDS.contains(&key));
        copy["$ref"] = self.model_ref(source, schema, title).into();
        copy
    }

    fn convert_keywords(
        &mut self,
        source: &'a SchemaSource<'a>,
        schema: &'a Value,
        is_wanted: fn(&str) -> bool,
    ) -> Value {
        let Some(keywords) = schema.as_object() else {
            return schema.clone();
        };
        let wanted = keywords.iter().filter(|(key, _)| is_wanted(key));
        wanted
            .filter_map(|(key, value)| {
                Some((key.clone(), self.convert_keyword(source, key, value)?))
            })
            .collect()
    }

    fn convert_keyword(
        &mut self,
        source: &'a SchemaSource<'a>,
        key: &str,
        value: &'a Value,
    ) -> Option<Value> {
        match key {
            "$ref" => {
                let text = value.as_str()?;
                let model = resolve_ref(source, text)?;
                let title = model_title(model).or(text.rsplit('/').next())?;
                Some(self.model_ref(source, model, title).into())
            }
            _ if REMOVED_KEYWORDS.contains(&key) => None,
            _ if DATA_KEYWORDS.contains(&key) => Some(value.clone()),
            _ if MAP_KEYWORDS.contains(&key) => {
                let members = value.as_object()?.iter();
                let copies = members
                    .map(|(name, schema)| (name.clone(), self.convert_schema(source, schema)));
                Some(copies.collect())
            }
            _ => Some(self.convert_schema(source, value)),
        }
    }

    /// The reference to a model's component. Equal models with the same title share one.
    fn model_ref(&mut self, source: &'a SchemaSource<'a>, model: &'a Value, title: &str) -> String {
        if let Some(name) = self.names.get(&ptr::from_ref(model)) {
            return component_ref(name);
        }
        let class = class_name(title);
        let variants = self.variants.get(&class).map_or(&[][..], Vec::as_slice);
        let (count, mut recent_variants) =
            (variants.len(), variants.iter().rev().take(VARIANTS_MAX));
        let equal_variant =
            recent_variants.find(|other| are_models_equal((source, model), (other.0, other.1)));
        let existing_name = equal_variant.map(|other| other.2.clone());
        let name = existing_name.unwrap_or_else(|| {
            let suffix = match count {
                0 => "Model".to_owned(),
                _ if source.is_result => "Output".to_owned(),
                _ => format!("Of{}", class_name(source.tool)),
            };
            let name = self.reserve_name(&class, Some(suffix), count);
            let variant = (source, model, name.clone());
            self.pending.push(variant.clone());
            self.variants.entry(class).or_default().push(variant);
            name
        });
        let component_ref = component_ref(&name);
        self.names.insert(ptr::from_ref(model), name);
        component_ref
    }

    /// Takes the first free name: `class` alone, then with `suffix`, then with a number above `count`.
    fn reserve_name(&mut self, class: &str, suffix: Option<String>, count: usize) -> String {
        let numbers = (count.max(1) + 1..).map(|number| number.to_string());
        let suffixes = [String::new()].into_iter().chain(suffix).chain(numbers);
        let mut names = suffixes.map(|suffix| format!("{class}{suffix}"));
        names
            .find(|name| self.taken.insert(fold_name(name)))
            .unwrap_or_default()
    }
}

fn component_ref(name: &str) -> String {
    format!("#/components/schemas/{name}")
}

/// A model's title. Third-party workers also put titles on single fields, which aren't models.
fn model_title(schema: &Value) -> Option<&str> {
    let is_model = schema["properties"].is_object() || schema["enum"].is_array();
    schema["title"].as_str().filter(|_| is_model)
}

/// Resolves a reference within its own schema. Any other reference would make a code generator fail for all tools, or
/// fetch an external URL.
fn resolve_ref<'a>(source: &'a SchemaSource<'_>, reference: &str) -> Option<&'a Value> {
    let pointer = percent_decode_str(reference.strip_prefix('#')?).decode_utf8();
    let target = source.root.pointer(&pointer.ok()?);
    target.filter(|target| target.is_object())
}

/// Whether two models are equal, regardless of which parts are inlined and which are referenced.
fn are_models_equal<'a>(
    one: (&'a SchemaSource<'_>, &'a Value),
    other: (&'a SchemaSource<'_>, &'a Value),
) -> bool {
    let defining_keywords = |schema: &'a Value| {
        let is_model = model_title(schema).is_some();
        let keywords = schema.as_object().into_iter().flatten();
        keywords.filter(move |(key, _)| {
            !is_model || !(USAGE_KEYWORDS.contains(&key.as_str()) || *key == "$defs")
        })
    };
    let (mut pending, mut compared_pairs) = (vec![(one.1, other.1)], HashSet::new());
    while let Some((left, right)) = pending.pop() {
        if !compared_pairs.insert((ptr::from_ref(left), ptr::from_ref(right))) {
            continue;
        }
        let left_target = left["$ref"]
            .as_str()
            .and_then(|text| resolve_ref(one.0, text));
        let right_target = right["$ref"]
            .as_str()
            .and_then(|text| resolve_ref(other.0, text));
        match (left, right) {
            _ if left_target.is_some() || right_target.is_some() => {
                pending.push((left_target.unwrap_or(left), right_target.unwrap_or(right)));
            }
            (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
                pending.extend(left.iter().zip(right));
            }
            (Value::Object(_), Value::Object(others))
                if defining_keywords(left).count() == defining_keywords(right).count() =>
            {
                for (key, value) in defining_keywords(left) {
                    let Some(counterpart) = others.get(key) else {
                        return false;
                    };
                    pending.push((value, counterpart));
                }
            }
            _ if left == right => {}
            _ => return false,
        }
    }
    true
}

/// Converts text to a class name: `Page[Cat]` becomes `PageCat`.
fn class_name(text: &str) -> String {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    let words = words.filter(|word| !word.is_empty());
    let mut name = String::new();
    for word in words {
        name += &word[..1].to_ascii_uppercase();
        name += &word[1..];
    }
    if !name.starts_with(|letter: char| letter.is_ascii_alphabetic()) {
        name.insert_str(0, "Model");
    }
    name.truncate(NAME_BYTES_MAX);
    name
}

/// Normalizes a name for comparison. Code generators change case and separators, so those don't distinguish names.
fn fold_name(name: &str) -> String {
    name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "")
        .to_ascii_lowercase()
}

/// The properties of a component for which code generators create a class, such as `JobState` for `Job.state`. Yields
/// the folded class name, the property's name and its schema.
fn inner_classes<'a>(
    name: &'a str,
    schema: &'a mut Value,
) -> impl Iterator<Item = (String, &'a String, &'a mut Value)> {
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    let properties = properties.into_iter().flatten();
    properties
        .filter(|(_, inner)| inner["enum"].is_array() || inner["type"] == "object")
        .map(move |(property, inner)| (fold_name(&format!("{name}{property}")), property, inner))
}

#[cfg(test)]
mod tests;
