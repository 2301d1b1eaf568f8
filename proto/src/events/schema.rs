//! The schema of events as data, and a reader for protobuf fields.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use prost::Message as _;
use prost_types::field_descriptor_proto::Label;
pub use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};

const PACKAGE: &str = "snakepit.events.v1";

/// A message of the schema.
#[derive(Debug, Default)]
pub struct Shape {
    /// Its fields, by number.
    pub fields: BTreeMap<u32, Field>,
}

/// A field of a message.
#[derive(Debug)]
pub struct Field {
    /// Its name.
    pub name: String,
    /// Type of the content.
    pub kind: Type,
    /// Full name of the message type of the field.
    pub message: String,
    /// Whether it is a map. Each entry is a message with a key and a value.
    pub is_map: bool,
    /// Whether it can occur several times.
    pub repeated: bool,
    /// Whether its absence differs from its default value.
    pub optional: bool,
    /// Index of its oneof, if it belongs to one.
    pub oneof: Option<i32>,
}

/// A message of the schema, by its name without the package.
pub fn shape(message: &str) -> Option<&'static Shape> {
    shapes().get(&format!(".{PACKAGE}.{message}"))
}

/// Content of a field.
pub enum Content<'a> {
    /// An integer or a truth value.
    Number(u64),
    /// A text, bytes, a message, or packed numbers.
    Bytes(&'a [u8]),
    /// A number of fixed size.
    Fixed,
}

/// A reader for bytes in protobuf encoding.
pub struct Wire<'a>(pub &'a [u8]);

impl<'a> Wire<'a> {
    /// The next field; `None` at the end, or if the bytes are not a valid field.
    pub fn field(&mut self) -> Option<(u32, Content<'a>)> {
        let key = self.number()?;
        let content = match key & 7 {
            0 => Content::Number(self.number()?),
            1 => self.take(8).map(|_| Content::Fixed)?,
            2 => {
                let length = usize::try_from(self.number()?).ok()?;
                Content::Bytes(self.take(length)?)
            }
            5 => self.take(4).map(|_| Content::Fixed)?,
            _ => return None,
        };
        Some((u32::try_from(key >> 3).ok()?, content))
    }

    fn number(&mut self) -> Option<u64> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = *self.take(1)?.first()?;
            let bits = u64::from(byte & 0x7f);
            // Only one bit of the tenth byte fits into 64 bits.
            if shift == 63 && bits > 1 {
                return None;
            }
            value |= bits << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }
}

/// All messages of the schema, by their full names.
pub fn shapes() -> &'static BTreeMap<String, Shape> {
    static SHAPES: OnceLock<BTreeMap<String, Shape>> = OnceLock::new();
    SHAPES.get_or_init(|| {
        // If the descriptors from the build were damaged, every event would have unknown fields.
        let files = FileDescriptorSet::decode(crate::DESCRIPTORS).unwrap_or_default();
        let mut shapes = BTreeMap::new();
        let own = files.file.iter().filter(|file| file.package() == PACKAGE);
        for message in own.flat_map(|file| &file.message_type) {
            insert(&mut shapes, &format!(".{PACKAGE}"), message);
        }
        shapes
    })
}

fn insert(shapes: &mut BTreeMap<String, Shape>, scope: &str, message: &DescriptorProto) {
    let name = format!("{scope}.{}", message.name());
    let is_entry = |type_name: &str| {
        message.nested_type.iter().any(|nested| {
            type_name == format!("{name}.{}", nested.name())
                && nested
                    .options
                    .as_ref()
                    .is_some_and(|options| options.map_entry())
        })
    };
    let fields = message.field.iter().map(|field| {
        let known = Field {
            name: field.name().to_owned(),
            kind: field.r#type(),
            message: field.type_name().to_owned(),
            is_map: is_entry(field.type_name()),
            repeated: field.label() == Label::Repeated,
            optional: field.proto3_optional(),
            // The descriptor gives each optional field a oneof of its own, which may be empty.
            oneof: field.oneof_index.filter(|_| !field.proto3_optional()),
        };
        (u32::try_from(field.number()).unwrap_or(0), known)
    });
    let shape = Shape {
        fields: fields.collect(),
    };
    for nested in &message.nested_type {
        insert(shapes, &name, nested);
    }
    shapes.insert(name, shape);
}
