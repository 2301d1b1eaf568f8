//! Compares the encoding of events with stored files. Events outlive releases, so any difference is a bug. When a kind
//! of event gets a new field, add it to the sample and move the old file to `earlier`. `GOLDEN_WRITE=1` writes missing
//! files.
//!
//! - `full`: a log with each kind of event, answer and value, with all their fields.
//! - `least`: the same kinds with only the fields that are needed to apply them.
//! - `earlier`: logs in earlier schemas, encoded by Google's protobuf library. `first` uses the first schema, `bridge`
//!   the last one in which writes did not contain the variable's type and access rules.

mod committed;
mod earlier;
mod full;
mod jobs;
mod least;
mod releases;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use prost::Message as _;
use snakepit_machine::{MemoryRows, Payload, RowsExt as _, Value, replay};

use super::schema::{Content, Field, Shape, Wire, shapes};
use super::{DecodeError, check_whole, decode, encode, to_stored};
use crate::stored;

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("golden/events")
        .join(name)
}

/// Read the bytes of a file. If it is missing and `GOLDEN_WRITE` is set, write `current` to it first.
fn golden(folder_name: &str, name: &str, current: Option<&[u8]>) -> Vec<u8> {
    let path = folder(folder_name).join(format!("{name}.hex"));
    if let Some(current) = current
        && std::env::var_os("GOLDEN_WRITE").is_some()
        && !path.exists()
    {
        let lines = current.chunks(32).map(|line| {
            let line: String = line.iter().map(|byte| format!("{byte:02x}")).collect();
            line + "\n"
        });
        std::fs::write(&path, lines.collect::<String>()).unwrap();
    }
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| {
        panic!(
            "{}: {error}; GOLDEN_WRITE=1 writes files that are missing",
            path.display()
        )
    });
    let digits: Vec<_> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
    let pair = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.chunks(2).map(pair).collect()
}

/// Names of the files in a folder, without their extension.
fn files(folder_name: &str) -> BTreeSet<String> {
    let listed = std::fs::read_dir(folder(folder_name)).unwrap();
    let name = |path: PathBuf| path.file_stem().unwrap().to_str().unwrap().to_owned();
    listed.map(|entry| name(entry.unwrap().path())).collect()
}

/// The event as the current code writes it: with a principal and a cause.
fn with_defaults(mut event: stored::Event) -> stored::Event {
    event.principal.get_or_insert_default();
    event.cause.get_or_insert_default();
    event
}

#[test]
fn encoding_of_full_events_has_not_changed() {
    let log = full::log();
    let mut rows = MemoryRows::default();
    for (name, event) in &log {
        let bytes = golden("full", name, Some(&encode(event.clone())));
        assert_eq!(
            encode(event.clone()),
            bytes,
            "{name} is encoded in another way"
        );
        assert_eq!(decode(&bytes).unwrap(), *event, "{name}");
        check_whole(&bytes).unwrap();
        replay(&mut rows, event).unwrap_or_else(|error| panic!("{name}: {error}"));
    }
    let names: BTreeSet<_> = log.into_iter().map(|(name, _)| name).collect();
    assert_eq!(files("full"), names);
}

#[test]
fn minimal_events_are_decoded_with_defaults() {
    let log = least::log();
    let mut rows = MemoryRows::default();
    for (name, event) in &log {
        let bytes = golden("least", name, Some(&event.encode_to_vec()));
        let decoded = decode(&bytes).unwrap();
        assert_eq!(
            to_stored(decoded.clone()),
            with_defaults(event.clone()),
            "{name}"
        );
        check_whole(&bytes).unwrap();
        replay(&mut rows, &decoded).unwrap_or_else(|error| panic!("{name}: {error}"));
    }
    let names: BTreeSet<_> = log.into_iter().map(|(name, _)| name).collect();
    assert_eq!(files("least"), names);
}

#[test]
fn every_kind_has_a_file() {
    let full: Vec<_> = full::log();
    let names: BTreeSet<_> = full.iter().map(|(_, event)| event.payload.name()).collect();
    assert_eq!(names, Payload::NAMES.into_iter().collect());
    assert_eq!(names.len(), Payload::NAMES.len(), "a name occurs twice");
    let least = least::log();
    let least = least.iter().map(|(_, event)| {
        let decoded = decode(&event.encode_to_vec()).unwrap();
        decoded.payload.name()
    });
    assert_eq!(names, least.collect());

    // The schema must have the same kinds of events, answers and values.
    let names_in_schema = |oneof: &str, message: &str| -> BTreeSet<String> {
        let shape = &shapes()[&format!(".snakepit.events.v1.{message}")];
        let fields = shape.fields.values().filter(|field| field.oneof.is_some());
        let name = |field: &Field| match oneof {
            "payload" => field.message.rsplit('.').next().unwrap().to_owned(),
            _ => field.name.clone(),
        };
        fields.map(name).collect()
    };
    let event_names: BTreeSet<_> = names.into_iter().map(str::to_owned).collect();
    assert_eq!(names_in_schema("payload", "Event"), event_names);
    let answers = full
        .iter()
        .filter_map(|(_, event)| to_stored(event.clone()).answer);
    let answers: BTreeSet<_> = answers
        .map(|answer| set_member(".snakepit.events.v1.Answer", &answer.encode_to_vec()))
        .collect();
    assert_eq!(names_in_schema("kind", "Answer"), answers);
    let values = full
        .iter()
        .filter_map(|(_, event)| match to_stored(event.clone()).payload {
            Some(stored::event::Payload::VariableSet(body)) => body.value,
            _ => None,
        });
    let values: BTreeSet<_> = values
        .map(|value| set_member(".snakepit.events.v1.Value", &value.encode_to_vec()))
        .collect();
    assert_eq!(names_in_schema("kind", "Value"), values);
}

/// The member of a oneof that is set.
fn set_member(message: &str, bytes: &[u8]) -> String {
    let (number, _) = Wire(bytes).field().unwrap();
    shapes()[message].fields[&number].name.clone()
}

#[test]
fn full_events_have_all_fields() {
    for (name, event) in full::log() {
        // They were recorded before they got more fields. Later events of the same kinds have them.
        let older = [
            "ClusterRestored",
            "ClusterRestored-ranked",
            "ClusterRestored-rewritten",
            "EventRemoved",
            "ListChanged",
            "JobStarted",
            "JobStarted-again",
            "JobPostponed",
            "JobStarted-second",
            "JobStepStored",
            "JobEntryRecorded",
            "JobEntryRecorded-excluding",
            "OutageEnded",
            "OutageEnded-capped",
            "UserPut",
        ];
        if older.contains(&name.as_str()) {
            continue;
        }
        let shape = &shapes()[".snakepit.events.v1.Event"];
        let bytes = encode(event.clone());
        let mut missing = find_missing_fields(shape, "", &bytes);
        // Some events belong to no session, and only the last event of a request has an answer.
        missing.retain(|field| !["answer", "session_id", "revision"].contains(&field.as_str()));
        // Only the events that were recorded for it have a code identity.
        let is_code = |field: &str| field.ends_with(".code") || field.ends_with(".tool_version");
        missing.retain(|field| name.ends_with("-code") || !is_code(field));
        missing.retain(|field| name.ends_with("-journal") || field != "job_submitted.journal");
        missing.retain(|field| name.ends_with("-downtime") || field != "cause.keeps_answers");
        assert_eq!(missing, Vec::<String>::new(), "{name}");
    }
}

/// All missing fields at any depth, except members of oneofs.
fn find_missing_fields(shape: &Shape, path: &str, bytes: &[u8]) -> Vec<String> {
    let mut missing: BTreeSet<_> = shape.fields.keys().copied().collect();
    let mut missing_fields = Vec::new();
    let mut rest = Wire(bytes);
    while let Some((number, content)) = rest.field() {
        let field = &shape.fields[&number];
        missing.remove(&number);
        if let (Content::Bytes(inner), Some(shape)) = (content, shapes().get(&field.message)) {
            let path = format!("{path}{}.", field.name);
            missing_fields.extend(find_missing_fields(shape, &path, inner));
        }
    }
    let missing = missing.into_iter().map(|number| &shape.fields[&number]);
    let missing = missing.filter(|field| field.oneof.is_none());
    missing_fields.extend(missing.map(|field| format!("{path}{}", field.name)));
    missing_fields
}

#[test]
fn events_of_earlier_builds_are_decoded_and_applied() {
    let mut names = BTreeSet::new();
    for (build, log) in earlier::logs() {
        let mut rows = MemoryRows::default();
        for (position, (name, expected)) in (1..).zip(log) {
            let name = format!("{build}-{position:02}-{name}");
            let bytes = golden("earlier", &name, None);
            let event = decode(&bytes).unwrap();
            assert_eq!(to_stored(event.clone()), with_defaults(expected), "{name}");
            check_whole(&bytes).unwrap();
            replay(&mut rows, &event).unwrap_or_else(|error| panic!("{name}: {error}"));
            names.insert(name);
        }
        let session = rows.session("s").unwrap().unwrap();
        assert_eq!(session.imported_from, "");
        let x = rows.variable_named("s", "x").unwrap().unwrap();
        // The type comes from the registration, because these writes did not contain it.
        assert_eq!(
            (x.type_name.as_str(), x.access_json.as_str()),
            ("float", "")
        );
        assert_eq!(x.value, Value::Float(2.5), "{build}");
    }
    assert_eq!(files("earlier"), names);
}

#[test]
fn unknown_fields_and_kinds_are_detected() {
    // An unknown field in the event, and one in a nested message.
    let (_, event) = full::log().swap_remove(0);
    let mut bytes = encode(event.clone());
    bytes.extend([0xf8, 0x3f, 1]);
    let error = check_whole(&bytes).unwrap_err();
    let expected =
        "this release cannot read all of the event: Event has an unknown field 1023; hint: ";
    assert!(error.to_string().starts_with(expected), "{error}");
    // The event can still be decoded and applied. Its original bytes are stored and hashed.
    assert_eq!(decode(&bytes).unwrap(), event);

    let principal = [0x0a, 0x01, b'a', 0xf8, 0x3f, 1];
    let mut inner = vec![0x3a, principal.len() as u8];
    inner.extend(principal);
    let error = check_whole(&inner).unwrap_err().to_string();
    assert!(
        error.contains("Principal has an unknown field 1023"),
        "{error}"
    );

    // An unknown kind of event, value or answer.
    let unknown = stored::Event {
        position: 1,
        ..Default::default()
    };
    let mut bytes = unknown.encode_to_vec();
    bytes.extend([0xc2, 0x3f, 0]);
    let error = decode(&bytes).unwrap_err();
    assert!(matches!(error, DecodeError::Unknown("payload")), "{error}");
    assert!(error.to_string().contains("hint: read it with the release"));
    let event = stored::Event {
        answer: Some(stored::Answer::default()),
        payload: Some(Payload::SessionTouched(stored::SessionTouched {})),
        ..unknown
    };
    let error = decode(&event.encode_to_vec()).unwrap_err();
    assert!(matches!(error, DecodeError::Unknown("answer")), "{error}");
    let event = stored::Event {
        payload: Some(Payload::ProgramPut(stored::ProgramPut::default())),
        ..Default::default()
    };
    let error = decode(&event.encode_to_vec()).unwrap_err();
    assert!(matches!(error, DecodeError::Unknown("value")), "{error}");
    // A `ProgramPut` whose value is empty.
    let error = check_whole(&[0xc2, 2, 2, 0x12, 0]).unwrap_err().to_string();
    assert!(error.contains("Value has no content"), "{error}");
    // A `ProgramPut` whose value is an array without a type.
    let error = decode(&[0xc2, 2, 4, 0x12, 2, 0x52, 0]).unwrap_err();
    assert!(error.to_string().contains("an array has a kind"), "{error}");
    // A `ProgramPut` whose value has field 20.
    let error = decode(&[0xc2, 2, 5, 0x12, 3, 0xa2, 1, 0]).unwrap_err();
    assert!(error.to_string().contains("a value has a kind"), "{error}");
}

#[test]
fn encodings_that_lose_information_are_rejected() {
    let error = |bytes: &[u8]| check_whole(bytes).unwrap_err().to_string();
    assert!(error(&[8, 1, 8, 1]).contains("Event.position occurs twice"));
    assert!(error(&[0xaa, 1, 0, 0xb2, 1, 0]).contains("occurs twice"));
    assert!(error(&[0x3a, 2, 0x10, 2]).contains("Principal.verified is 2"));
    for cut in [[8].as_slice(), &[0x3a, 2, 0x10], &[0x0b], &[0xff; 11]] {
        assert!(error(cut).contains("ends in the middle"), "{cut:?}");
    }
    // A duplicate key in the metadata.
    let entry = [0x0a, 5, 0x0a, 1, b'a', 0x12, 0];
    let created = [entry, entry].concat();
    let mut bytes = vec![0xa2, 1, created.len() as u8];
    bytes.extend(created);
    assert!(error(&bytes).contains("SessionCreated.metadata has a duplicate key"));
}
