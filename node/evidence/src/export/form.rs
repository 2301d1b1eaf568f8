//! The forms of events in an export.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::ser::{Serialize, SerializeMap as _, Serializer};
use serde_json::value::RawValue;
use snakepit_client::StoredEvent;
use snakepit_machine::Event;
use snakepit_proto::hex;
use snakepit_report::Result;
use snakepit_report::format::time;

use crate::event::put_fields;
use crate::payload::values::has_values;

snakepit_machine::text_enum! {
    /// The form of an export. The text is the name in manifests.
    #[derive(Default)]
    pub enum Form as name {
        /// One JSON object on each line
        #[default]
        Jsonl = "jsonl",
        /// One CloudEvents 1.0 object on each line
        Cloudevents = "cloudevents",
        /// A table in Apache Parquet
        Parquet = "parquet",
    }
}

impl Form {
    /// The names of the hash and of the stored bytes in a line.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Cloudevents => ("snakepithash", "snakepitbytes"),
            Self::Jsonl | Self::Parquet => ("hash", "bytes"),
        }
    }

    /// The stored event of a line; `None` if the line is incomplete or is not from an export in this form.
    pub fn parse(self, line: &[u8]) -> Option<StoredEvent> {
        self.parse_line(line).map(|(stored, _)| stored)
    }

    /// Like [`Self::parse`]. If the event can hold values, this also returns whether the line has them.
    pub(super) fn parse_line(self, line: &[u8]) -> Option<(StoredEvent, Option<bool>)> {
        let line = members(std::str::from_utf8(line.strip_suffix(b"\n")?).ok()?)?;
        let fields = match self {
            Self::Cloudevents => &members(line.get("data")?.get())?,
            Self::Jsonl | Self::Parquet => &line,
        };
        let text = |value: &RawValue| serde_json::from_str::<String>(value.get()).ok();
        let (hash, bytes) = self.names();
        let hash = blake3::Hash::from_hex(text(line.get(hash)?)?).ok()?;
        let stored = StoredEvent {
            position: fields.get("position")?.get().parse().ok()?,
            event: STANDARD.decode(text(line.get(bytes)?)?).ok()?.into(),
            hash: hash.as_bytes().to_vec().into(),
        };
        let shows_values = match has_values(&text(fields.get("event")?)?) {
            true => Some(members(fields.get("change")?.get())?.contains_key("values")),
            false => None,
        };
        Some((stored, shows_values))
    }
}

/// The members of a JSON object. They are not parsed, so they may be nested to any depth.
fn members(text: &str) -> Option<BTreeMap<&str, &RawValue>> {
    serde_json::from_str(text).ok()
}

/// An event as a JSON object: its readable fields, its hash and its stored bytes.
pub struct Line<'a> {
    /// The form of the line.
    pub form: Form,
    /// Whether arguments and results also appear as values.
    pub with_values: bool,
    /// Origin of the log, which CloudEvents name.
    pub origin: &'a str,
    /// The decoded event.
    pub event: &'a Event,
    /// The same event as it is stored.
    pub stored: &'a StoredEvent,
}

impl Serialize for Line<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        match self.form {
            Form::Jsonl | Form::Parquet => put_fields(self.event, self.with_values, &mut object)?,
            Form::Cloudevents => {
                let event = self.event;
                object.serialize_entry("specversion", "1.0")?;
                object.serialize_entry("id", &event.position.to_string())?;
                object.serialize_entry("source", &format!("/{}", self.origin))?;
                let kind = format!("snakepit.{}", event.payload.name());
                object.serialize_entry("type", &kind)?;
                let time = time(event.time_ms);
                if !time.is_empty() {
                    object.serialize_entry("time", &time)?;
                }
                if !event.session_id.is_empty() {
                    object.serialize_entry("subject", &event.session_id)?;
                }
                object.serialize_entry("datacontenttype", "application/json")?;
                object.serialize_entry("data", &Fields(self))?;
            }
        }
        let (hash, bytes) = self.form.names();
        object.serialize_entry(hash, &hex(&self.stored.hash))?;
        object.serialize_entry(bytes, &STANDARD.encode(&self.stored.event))?;
        object.end()
    }
}

/// The readable fields of an event.
struct Fields<'a>(&'a Line<'a>);

impl Serialize for Fields<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        put_fields(self.0.event, self.0.with_values, &mut object)?;
        object.end()
    }
}
