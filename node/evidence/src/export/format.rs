//! Chooses the format that a manifest names. Auditors upgrade later than nodes, so it is the oldest one that fits.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

use snakepit_proto::events::schema::{Content, Type, Wire, shapes};

use super::form::Form;

const PACKAGE: &str = ".snakepit.events.v1.";

/// The numbers of the fields that verifiers of the first format know, by message. This never changes.
static FIRST_FIELDS: LazyLock<BTreeMap<&str, Vec<RangeInclusive<u32>>>> = LazyLock::new(|| {
    let range = |text: &str| {
        let (first, last) = text.split_once('-')?;
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    let messages = include_str!("first_format.txt").lines().filter_map(|line| {
        let mut words = line.split(' ');
        Some((words.next()?, words.filter_map(range).collect()))
    });
    messages.collect()
});

snakepit_machine::text_enum! {
    /// The format of an export and of its manifest. The lines are the same in both. The text is the name in manifests.
    pub(crate) enum ExportFormat as name {
        First = "snakepit-export/1",
        Second = "snakepit-export/2",
    }
}

impl ExportFormat {
    /// The format of an export without events.
    pub fn of(form: Form) -> Self {
        match form {
            Form::Jsonl => Self::First,
            Form::Cloudevents | Form::Parquet => Self::Second,
        }
    }

    /// The format after one more stored event.
    pub fn with(self, event: &[u8]) -> Self {
        match self {
            Self::First if is_known(&format!("{PACKAGE}Event"), event) => Self::First,
            _ => Self::Second,
        }
    }
}

/// Whether verifiers of the first format know all fields of a message, and of the messages in it.
fn is_known(message: &str, bytes: &[u8]) -> bool {
    let name = message.strip_prefix(PACKAGE).unwrap_or(message);
    let (Some(known), Some(shape)) = (FIRST_FIELDS.get(name), shapes().get(message)) else {
        return false;
    };
    let mut rest = Wire(bytes);
    std::iter::from_fn(|| rest.field()).all(|(number, content)| {
        known.iter().any(|range| range.contains(&number))
            && match (shape.fields.get(&number), content) {
                // Maps contain only texts and bytes.
                (Some(field), Content::Bytes(inner))
                    if field.kind == Type::Message && !field.is_map =>
                {
                    is_known(&field.message, inner)
                }
                (field, _) => field.is_some(),
            }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A field with a message or a text.
    fn field(number: u32, content: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        prost::encoding::bytes::encode(number, &content.to_vec(), &mut bytes);
        bytes
    }

    #[test]
    fn one_later_field_at_any_depth_needs_the_second_format() {
        let recorded_call = |number| field(73, &field(1, &field(number, b"x")));
        let (list_changed, committed_answer) = (field(39, b""), field(9, &field(18, b"")));
        assert_eq!(
            ExportFormat::First.with(&recorded_call(1)),
            ExportFormat::First
        );
        for later in [recorded_call(99), list_changed, committed_answer] {
            let format = ExportFormat::First.with(&later).with(&recorded_call(1));
            assert_eq!(format, ExportFormat::Second, "{later:?}");
        }
    }
}
