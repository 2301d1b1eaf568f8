//! Generates the types of events from their schema.

// The rules of the state machine do not apply to its build.
#![allow(clippy::disallowed_methods)]

use std::fmt::Write as _;
use std::path::PathBuf;

const FOLDER: &str = "../../proto";
const FILE: &str = "snakepit/events/v1/events.proto";
const PACKAGE: &str = ".snakepit.events.v1";

fn main() {
    println!("cargo:rerun-if-changed={FOLDER}/{FILE}");
    let descriptors = protox::compile([FILE], [FOLDER])
        .unwrap_or_else(|error| panic!("the schema does not compile: {error:?}"));
    let event = descriptors.file.iter().flat_map(|file| &file.message_type);
    let event = event
        .filter(|message| message.name() == "Event")
        .flat_map(|message| &message.field);
    // The name of an event is the name of its message.
    let names = event
        .filter(|field| field.oneof_index.is_some())
        .filter_map(|field| field.type_name().rsplit('.').next())
        .map(str::to_owned);
    let names: Vec<_> = names.collect();
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    std::fs::write(out.join("payload_names.rs"), payload_names(&names))
        .expect("OUT_DIR can be written");
    let calls = "#[derive(serde::Serialize, serde::Deserialize)]";
    let bytes = r#"#[serde(with = "crate::byte_string")]"#;
    let optional = r#"#[serde(default, skip_serializing_if = "crate::event::is_default")]"#;
    prost_build::Config::new()
        .btree_map(["."])
        .extern_path(format!("{PACKAGE}.Value"), "crate::Value")
        .extern_path(format!("{PACKAGE}.Sealed"), "crate::Sealed")
        .type_attribute(format!("{PACKAGE}.CallRecord"), calls)
        // Commands must keep their bytes. They have the code in `worker`.
        .field_attribute(format!("{PACKAGE}.CallRecord.code"), "#[serde(skip)]")
        .type_attribute(format!("{PACKAGE}.CallRead"), calls)
        .type_attribute(format!("{PACKAGE}.Token"), calls)
        .type_attribute(format!("{PACKAGE}.JobOptions"), calls)
        .type_attribute(format!("{PACKAGE}.JobRules"), calls)
        .type_attribute(format!("{PACKAGE}.JobEntryRecorded"), calls)
        .field_attribute(format!("{PACKAGE}.JobEntryRecorded.arguments"), bytes)
        .field_attribute(format!("{PACKAGE}.JobEntryRecorded.result"), bytes)
        .field_attribute(format!("{PACKAGE}.JobEntryRecorded.state"), bytes)
        // See `AppendJournal::entries`.
        .field_attribute(format!("{PACKAGE}.JobEntryRecorded.exclude_submitter"), "#[serde(skip)]")
        .field_attribute(format!("{PACKAGE}.JobEntryRecorded.consumes_signal"), "#[serde(skip)]")
        .type_attribute(format!("{PACKAGE}.WaitCondition"), calls)
        .type_attribute(format!("{PACKAGE}.Removal"), calls)
        // Manifests and signed statements of 0.10.0 lack these fields.
        .field_attribute(format!("{PACKAGE}.Removal.rules"), optional)
        .field_attribute(format!("{PACKAGE}.Removal.calls"), optional)
        .compile_fds(descriptors)
        .expect("the schema generates code");
}

fn payload_names(names: &[String]) -> String {
    let mut arms = String::new();
    for name in names {
        let _ = writeln!(arms, "Self::{name}(_) => {name:?},");
    }
    format!(
        "impl Payload {{
            /// The names of all kinds of events.
            pub const NAMES: [&'static str; {}] = {names:?};

            /// The name of the kind, which is the name of its message in the schema.
            pub fn name(&self) -> &'static str {{
                match self {{ {arms} }}
            }}
        }}",
        names.len()
    )
}
