//! The format of new exports, and the event fields that this release knows.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use snakepit_proto::events::schema::{Content, Type, Wire, shapes};

/// The format that new manifests name. `ninth_format.txt` lists its event fields.
pub(super) const NAME: &str = "snakepit-export/9";

const PACKAGE: &str = ".snakepit.events.v1.";
const EVENT: &str = ".snakepit.events.v1.Event";

/// The messages of the schema, beginning with the event.
static MESSAGES: LazyLock<Vec<KnownMessage>> = LazyLock::new(resolve_messages);

/// The fields of a message. Names are resolved in advance, because every event of an audit is checked.
struct KnownMessage {
    name: &'static str,
    /// By number. A field that holds a message has the index of that message.
    fields: BTreeMap<u32, Option<usize>>,
}

fn resolve_messages() -> Vec<KnownMessage> {
    let mut all = Vec::from_iter(shapes());
    all.sort_by_key(|(name, _)| *name != EVENT);
    let messages = all.iter().map(|&(name, shape)| {
        let fields = shape.fields.iter().map(|(number, field)| {
            // Maps contain only texts and bytes.
            let is_message = field.kind == Type::Message && !field.is_map;
            let index = all.iter().position(|(name, _)| **name == field.message);
            (*number, index.filter(|_| is_message))
        });
        KnownMessage {
            name: name.strip_prefix(PACKAGE).unwrap_or(name),
            fields: fields.collect(),
        }
    });
    messages.collect()
}

/// Describes the first field of a stored event that this release does not know.
pub(crate) fn unknown_field(event: &[u8]) -> Option<String> {
    let (message, number) = first_unknown(&MESSAGES[0], event)?;
    Some(format!("{message} has an unknown field {number}"))
}

/// The first unknown field of a message, or of the messages in it: its message and its number.
fn first_unknown(message: &KnownMessage, bytes: &[u8]) -> Option<(&'static str, u32)> {
    let mut rest = Wire(bytes);
    std::iter::from_fn(|| rest.field()).find_map(|(number, content)| {
        match (message.fields.get(&number), content) {
            (None, _) => Some((message.name, number)),
            (Some(Some(index)), Content::Bytes(inner)) => first_unknown(&MESSAGES[*index], inner),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;

    /// One line per message, with the ranges of its field numbers.
    const FIELDS: &str = include_str!("ninth_format.txt");
    const ADVICE: &str = "released verifiers would call exports with a new field damaged, so start a new format: \
        replace the list of fields, change `NAME`, and add the name to python/src/snakepit/verify/_forms.py";

    /// A field with a message or a text.
    fn field(number: u32, content: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        prost::encoding::bytes::encode(number, &content.to_vec(), &mut bytes);
        bytes
    }

    #[test]
    fn the_export_format_has_exactly_the_fields_of_the_schema() {
        let messages = shapes().iter().filter_map(|(name, shape)| {
            // Nested messages are the entries of maps.
            let name = name
                .strip_prefix(PACKAGE)
                .filter(|name| !name.contains('.'))?;
            Some((name, Vec::from_iter(shape.fields.keys().copied())))
        });
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap();
            first.parse::<u32>().unwrap()..=last.parse().unwrap()
        };
        let listed = FIELDS.lines().map(|line| {
            let mut words = line.split(' ');
            (words.next().unwrap(), Vec::from_iter(words.flat_map(range)))
        });
        let (messages, listed) = (BTreeMap::from_iter(messages), BTreeMap::from_iter(listed));
        assert_eq!(messages, listed, "{ADVICE}");
    }

    #[test]
    fn the_fields_of_an_export_format_never_change() {
        let digest = snakepit_proto::hex(&Sha256::digest(FIELDS)[..8]);
        let released = ("snakepit-export/9", "ffad096a5e147d6c");
        assert_eq!((NAME, digest.as_str()), released, "{ADVICE}");
    }

    #[test]
    fn unknown_fields_are_found_in_nested_messages() {
        let recorded_call = |number| field(73, &field(1, &field(number, b"x")));
        assert_eq!(unknown_field(&recorded_call(1)), None);
        assert_eq!(
            unknown_field(&recorded_call(999)).as_deref(),
            Some("CallRecord has an unknown field 999")
        );
    }
}
