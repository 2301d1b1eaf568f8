//! Chooses the format that a manifest names. Auditors upgrade later than nodes, so it is the oldest one that fits.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

use snakepit_proto::events::schema::{Content, Type, Wire, shapes};

use super::form::Form;

const PACKAGE: &str = ".snakepit.events.v1.";
const EVENT: &str = ".snakepit.events.v1.Event";

/// The numbers of fields, by message.
type Fields = BTreeMap<&'static str, Vec<RangeInclusive<u32>>>;

snakepit_machine::text_enum! {
    /// The format of an export and of its manifest. The text is the name in manifests.
    pub(crate) enum ExportFormat as name {
        First = "snakepit-export/1",
        Second = "snakepit-export/2",
        Third = "snakepit-export/3",
        Fourth = "snakepit-export/4",
        Fifth = "snakepit-export/5",
        Sixth = "snakepit-export/6",
        Seventh = "snakepit-export/7",
        Eighth = "snakepit-export/8",
    }
}

/// Each format, and the fields that its verifiers know. These files never change, so a new field needs a new format.
const FORMATS: [(ExportFormat, &str); 8] = [
    (ExportFormat::First, include_str!("first_format.txt")),
    (ExportFormat::Second, include_str!("second_format.txt")),
    (ExportFormat::Third, include_str!("third_format.txt")),
    (ExportFormat::Fourth, include_str!("fourth_format.txt")),
    (ExportFormat::Fifth, include_str!("fifth_format.txt")),
    (ExportFormat::Sixth, include_str!("sixth_format.txt")),
    (ExportFormat::Seventh, include_str!("seventh_format.txt")),
    (ExportFormat::Eighth, include_str!("eighth_format.txt")),
];
const LATEST: usize = FORMATS.len() - 1;

static KNOWN: LazyLock<[Vec<KnownMessage>; FORMATS.len()]> =
    LazyLock::new(|| FORMATS.map(|(_, text)| resolve(&parse(text))));

/// What a format knows of a message. Names are resolved in advance, because every event of an audit is checked.
struct KnownMessage {
    name: &'static str,
    /// By number. A field that holds a message has the index of that message.
    fields: BTreeMap<u32, Option<usize>>,
}

/// The messages of the schema, beginning with the event.
fn resolve(known: &Fields) -> Vec<KnownMessage> {
    let mut all = Vec::from_iter(shapes());
    all.sort_by_key(|(name, _)| *name != EVENT);
    let messages = all.iter().map(|&(name, shape)| {
        let name = name.strip_prefix(PACKAGE).unwrap_or(name);
        let index_of = |number: u32| {
            // Maps contain only texts and bytes.
            let field = shape
                .fields
                .get(&number)
                .filter(|field| field.kind == Type::Message && !field.is_map)?;
            all.iter().position(|(name, _)| **name == field.message)
        };
        let numbers = known.get(name).into_iter().flatten().cloned().flatten();
        let fields = numbers.map(|number| (number, index_of(number))).collect();
        KnownMessage { name, fields }
    });
    messages.collect()
}

fn parse(text: &'static str) -> Fields {
    let range = |text: &str| {
        let (first, last) = text.split_once('-')?;
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    let messages = text.lines().filter_map(|line| {
        let mut words = line.split(' ');
        Some((words.next()?, words.filter_map(range).collect()))
    });
    messages.collect()
}

impl ExportFormat {
    /// The format of an export without events.
    pub fn of(form: Form) -> Self {
        match form {
            Form::Jsonl => Self::First,
            Form::Cloudevents => Self::Second,
            // Its tables have more columns than those of the second format.
            Form::Parquet => Self::Third,
        }
    }

    /// The format for any part of a log with removals. Earlier verifiers would accept one without removed events as untouched.
    pub fn with_removals(self) -> Self {
        match (self as usize) < Self::Eighth as usize {
            true => Self::Eighth,
            false => self,
        }
    }

    /// The format after one more stored event.
    pub fn with(self, event: &[u8]) -> Self {
        let own = FORMATS.iter().position(|(format, _)| *format == self);
        let mut older = own.unwrap_or(LATEST)..LATEST;
        let fitting = older.find(|index| first_unknown(&KNOWN[*index], 0, event).is_none());
        FORMATS[fitting.unwrap_or(LATEST)].0
    }
}

/// Describes the first field of a stored event that this release does not know.
pub(crate) fn unknown_field(event: &[u8]) -> Option<String> {
    let (message, number) = first_unknown(&KNOWN[LATEST], 0, event)?;
    Some(format!("{message} has an unknown field {number}"))
}

/// The first field of a message, or of the messages in it, that is not one of `known`: its message and its number.
fn first_unknown(
    known: &[KnownMessage],
    index: usize,
    bytes: &[u8],
) -> Option<(&'static str, u32)> {
    let (message, mut rest) = (known.get(index)?, Wire(bytes));
    std::iter::from_fn(|| rest.field()).find_map(|(number, content)| {
        match (message.fields.get(&number), content) {
            (None, _) => Some((message.name, number)),
            (Some(Some(index)), Content::Bytes(inner)) => first_unknown(known, *index, inner),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;

    const ADVICE: &str = "released verifiers would call exports with a new field damaged, so add a format: a file \
        with all fields, its lines in `ExportFormat` and `FORMATS`, and its name in python/src/snakepit/verify/_forms.py";

    /// A field with a message or a text.
    fn field(number: u32, content: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        prost::encoding::bytes::encode(number, &content.to_vec(), &mut bytes);
        bytes
    }

    #[test]
    fn the_latest_export_format_has_exactly_the_fields_of_the_schema() {
        let messages = shapes().iter().filter_map(|(name, shape)| {
            // Nested messages are the entries of maps.
            let name = name
                .strip_prefix(PACKAGE)
                .filter(|name| !name.contains('.'))?;
            Some((name, Vec::from_iter(shape.fields.keys().copied())))
        });
        let latest = parse(FORMATS[LATEST].1);
        let listed = latest
            .iter()
            .map(|(name, ranges)| (*name, Vec::from_iter(ranges.iter().cloned().flatten())));
        assert_eq!(Vec::from_iter(messages), Vec::from_iter(listed), "{ADVICE}");
    }

    #[test]
    fn the_fields_of_an_export_format_never_change() {
        let digests = FORMATS.map(|(_, text)| snakepit_proto::hex(&Sha256::digest(text)[..8]));
        assert_eq!(
            digests,
            [
                "5d7731d8a52d21fb",
                "cb79dcc809a7d52c",
                "507f3b5fdb6ebb22",
                "35b03f5d44ce4ec9",
                "c7e72eb054fdae6c",
                "241b97529f3a17b9",
                "1bf0165b108d09ef",
                "b45847a6f7c98526"
            ],
            "{ADVICE}"
        );
    }

    #[test]
    fn one_later_field_at_any_depth_needs_the_second_format() {
        let recorded_call = |number| field(73, &field(1, &field(number, b"x")));
        let (list_changed, committed_answer) = (field(39, b""), field(9, &field(18, b"")));
        assert_eq!(
            ExportFormat::First.with(&recorded_call(1)),
            ExportFormat::First
        );
        assert_eq!(
            ExportFormat::First.with(&recorded_call(19)),
            ExportFormat::Third
        );
        for later in [list_changed, committed_answer] {
            let format = ExportFormat::First.with(&later).with(&recorded_call(1));
            assert_eq!(format, ExportFormat::Second, "{later:?}");
        }
    }
}
