//! The forms of events in an export.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::ser::{Serialize, SerializeMap as _, Serializer};
use serde_json::Value as Json;
use snakepit_client::StoredEvent;
use snakepit_machine::Event;
use snakepit_proto::hex;
use snakepit_report::Result;
use snakepit_report::format::time;

use crate::event::put_fields;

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
        let line = std::str::from_utf8(line.strip_suffix(b"\n")?).ok()?;
        let line = snakepit_machine::json::read(line).ok()?;
        let fields = match self {
            Self::Cloudevents => line.get("data")?,
            Self::Jsonl | Self::Parquet => &line,
        };
        let text = |name: &str| line.get(name).and_then(Json::as_str);
        let (hash, bytes) = self.names();
        let hash = blake3::Hash::from_hex(text(hash)?).ok()?;
        Some(StoredEvent {
            position: fields.get("position")?.as_u64()?,
            event: STANDARD.decode(text(bytes)?).ok()?.into(),
            hash: hash.as_bytes().to_vec().into(),
        })
    }
}

/// An event as a JSON object: its readable fields, its hash and its stored bytes.
pub struct Line<'a> {
    /// The form of the line.
    pub form: Form,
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
            Form::Jsonl | Form::Parquet => put_fields(self.event, &mut object)?,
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
                object.serialize_entry("data", &Fields(event))?;
            }
        }
        let (hash, bytes) = self.form.names();
        object.serialize_entry(hash, &hex(&self.stored.hash))?;
        object.serialize_entry(bytes, &STANDARD.encode(&self.stored.event))?;
        object.end()
    }
}

/// The readable fields of an event.
struct Fields<'a>(&'a Event);

impl Serialize for Fields<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        put_fields(self.0, &mut object)?;
        object.end()
    }
}
