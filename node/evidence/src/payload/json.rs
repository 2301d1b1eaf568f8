//! Changes as JSON. The schema defines the fields, and proto/evidence-format.md their format.

use serde::ser::{Error as _, SerializeMap, SerializeSeq};
use serde::{Serialize, Serializer};
use serde_json::Value as Json;
use snakepit_machine::{Payload, Value, json};
use snakepit_proto::events::schema::{Content, Field, Shape, Type, Wire, shapes};
use snakepit_proto::{events, hex, values};

use super::values::{Decoder, Values, add_field, displayed_value, exported_value, has_values};

/// Messages that have got more fields since their first release, and the number of the first such field. These fields appear
/// only if the bytes have them, so that old events keep the JSON that signed exports have.
const ADDED_FIELDS: [(&str, u32); 13] = [
    ("UserPut", 5),
    ("ClusterRestored", 4),
    ("ListChanged", 11),
    ("CallEnded", 18),
    ("CallRecord", 19),
    ("JobSubmitted", 16),
    ("JobStarted", 12),
    ("JobPostponed", 11),
    ("JobStepStored", 6),
    ("JobEntryRecorded", 17),
    ("OutageEnded", 1),
    ("Removal", 9),
    ("EventRemoved", 1),
];

fn first_added(message: &str) -> u32 {
    let name = message.rsplit('.').next();
    let added = ADDED_FIELDS.iter().find(|(added, _)| Some(*added) == name);
    added.map_or(u32::MAX, |(_, number)| *number)
}

/// Serializes a change as the field `change`.
pub(crate) struct Change<'a> {
    payload: &'a Payload,
    /// `None` omits the field `values`.
    decoder: Option<Decoder>,
}

impl<'a> Change<'a> {
    /// With the values as their tool saw them, for output that no verifier recomputes.
    pub fn displayed(payload: &'a Payload) -> Self {
        Self {
            payload,
            decoder: Some(displayed_value),
        }
    }

    /// By the rules of exports and receipts.
    pub fn exported(payload: &'a Payload, with_values: bool) -> Self {
        let decoder: Decoder = exported_value;
        Self {
            payload,
            decoder: with_values.then_some(decoder),
        }
    }
}

impl Serialize for Change<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::with_capacity(self.payload.encoded_len());
        self.payload.encode(&mut bytes);
        // The payload is a field of the message `Event`.
        let (Some((_, Content::Bytes(bytes))), Some(shape)) = (
            Wire(&bytes).field(),
            events::schema::shape(self.payload.name()),
        ) else {
            return Err(S::Error::custom("the payload is not in the schema"));
        };
        Message {
            shape,
            bytes,
            first_added: first_added(self.payload.name()),
            values_of: Some(self.payload.name())
                .filter(|kind| has_values(kind))
                .zip(self.decoder),
        }
        .serialize(serializer)
    }
}

/// A message with all its fields, except links to other events.
struct Message<'a> {
    shape: &'static Shape,
    bytes: &'a [u8],
    /// See [`ADDED_FIELDS`].
    first_added: u32,
    /// The kind of the event and the decoder of its values, if they shall be added.
    values_of: Option<(&'static str, Decoder)>,
}

impl Serialize for Message<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut rest = Wire(self.bytes);
        let contents: Vec<_> = std::iter::from_fn(|| rest.field()).collect();
        let mut object = serializer.serialize_map(None)?;
        let mut values = Values::new();
        for (number, field) in &self.shape.fields {
            if field.name == "past" {
                continue;
            }
            let contents = contents.iter().filter(|(found, _)| found == number);
            let contents: Vec<_> = contents.map(|(_, content)| content).collect();
            if contents.is_empty() && *number >= self.first_added {
                continue;
            }
            if let (Some((kind, decoder)), Type::Bytes) = (self.values_of, field.kind) {
                for content in &contents {
                    if let Content::Bytes(bytes) = content {
                        add_field(&mut values, kind, &field.name, bytes, decoder);
                    }
                }
            }
            let name = field.name.strip_suffix("_json").unwrap_or(&field.name);
            object.serialize_entry(name, &FieldJson { field, contents })?;
        }
        if self.values_of.is_some() {
            object.serialize_entry("values", &values)?;
        }
        object.end()
    }
}

/// A field with its contents; none if it has its default value.
struct FieldJson<'a> {
    field: &'static Field,
    contents: Vec<&'a Content<'a>>,
}

impl Serialize for FieldJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.field.is_map {
            return self.serialize_map(serializer);
        }
        if let (Type::Uint64, [Content::Bytes(packed)]) = (self.field.kind, &self.contents[..]) {
            let mut rest: &[u8] = packed;
            let numbers = std::iter::from_fn(|| prost::encoding::decode_varint(&mut rest).ok());
            return serializer.collect_seq(numbers);
        }
        if self.field.repeated {
            let mut items = serializer.serialize_seq(Some(self.contents.len()))?;
            for content in &self.contents {
                items.serialize_element(&Item(self.field, content))?;
            }
            return items.end();
        }
        match (self.contents.last(), self.field.kind) {
            (Some(content), _) => Item(self.field, content).serialize(serializer),
            (None, _) if self.field.optional => serializer.serialize_unit(),
            // Bytes of calls are empty if they were not journaled.
            (None, Type::Bytes) if !is_hash(&self.field.name) => serializer.serialize_unit(),
            (None, Type::Bytes | Type::String) => {
                Item(self.field, &Content::Bytes(&[])).serialize(serializer)
            }
            (None, Type::Message) => serializer.serialize_unit(),
            (None, _) => Item(self.field, &Content::Number(0)).serialize(serializer),
        }
    }
}

impl FieldJson<'_> {
    /// A map of texts or numbers as an object. Of a map of bytes, only the keys, as an array.
    fn serialize_map<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entries = self.contents.iter().filter_map(|content| match content {
            Content::Bytes(bytes) => Some(entry(bytes)),
            _ => None,
        });
        let entry_shape = shapes().get(&self.field.message);
        let value_kind = entry_shape.and_then(|shape| Some(shape.fields.get(&2)?.kind));
        match value_kind {
            Some(Type::Bytes) => serializer.collect_seq(entries.map(|(key, ..)| key)),
            Some(Type::Uint64) => {
                serializer.collect_map(entries.map(|(key, _, number)| (key, number)))
            }
            _ => serializer.collect_map(entries.map(|(key, text, _)| (key, text))),
        }
    }
}

/// The key of a map entry, and its value, which is either a text or a number.
fn entry(bytes: &[u8]) -> (&str, &str, u64) {
    let (mut key, mut text, mut number) = ("", "", 0);
    let mut rest = Wire(bytes);
    while let Some(field) = rest.field() {
        match field {
            (1, Content::Bytes(bytes)) => key = str::from_utf8(bytes).unwrap_or_default(),
            (_, Content::Bytes(bytes)) => text = str::from_utf8(bytes).unwrap_or_default(),
            (_, Content::Number(value)) => number = value,
            (_, Content::Fixed) => {}
        }
    }
    (key, text, number)
}

/// One content of a field.
struct Item<'a>(&'static Field, &'a Content<'a>);

impl Serialize for Item<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(field, content) = self;
        match (field.kind, content) {
            (Type::Bool, Content::Number(number)) => serializer.serialize_bool(*number != 0),
            (_, Content::Number(number)) => serializer.serialize_u64(*number),
            (Type::Bytes, Content::Bytes(bytes)) if is_hash(&field.name) => {
                serializer.serialize_str(&hex(bytes))
            }
            (Type::Bytes, Content::Bytes(bytes)) => {
                value_json(&Value::Bytes(bytes.to_vec())).serialize(serializer)
            }
            (Type::String, Content::Bytes(bytes)) => {
                let text = std::str::from_utf8(bytes).map_err(S::Error::custom)?;
                match field.name.ends_with("_json") {
                    true => document(text).serialize(serializer),
                    false => serializer.serialize_str(text),
                }
            }
            (_, Content::Bytes(bytes)) if field.message.ends_with(".Value") => {
                match events::decode_value(bytes).map_err(S::Error::custom)? {
                    Value::String(text) => serializer.serialize_str(&text),
                    value => value_json(&value).serialize(serializer),
                }
            }
            (_, Content::Bytes(bytes)) => match shapes().get(&field.message) {
                Some(shape) => Message {
                    shape,
                    bytes,
                    first_added: first_added(&field.message),
                    values_of: None,
                }
                .serialize(serializer),
                None => Err(S::Error::custom("the message is not in the schema")),
            },
            (_, Content::Fixed) => Err(S::Error::custom("the schema has no such numbers")),
        }
    }
}

/// Whether the bytes of a field are a hash, which is written in hexadecimal.
fn is_hash(name: &str) -> bool {
    name.ends_with("_digest") || ["root", "hash", "digest"].contains(&name)
}

/// JSON that is stored as text; `null` if the text is empty or not valid.
fn document(text: &str) -> Json {
    match text {
        "" => Json::Null,
        text => json::read(text).unwrap_or(Json::Null),
    }
}

/// A value as JSON.
pub fn value_json(value: &Value) -> Json {
    match value {
        Value::String(text) => Json::String(text.clone()),
        _ => json::read(&values::to_json_text(value)).unwrap_or(Json::Null),
    }
}
