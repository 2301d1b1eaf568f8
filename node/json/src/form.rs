//! Builds a tool call request from the fields of a form. Fields have no types, so the tool's schema supplies them.
//!
//! The checker gets the form as JSON, with a short placeholder for each file. Afterwards, the files replace these.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use jsonschema::JsonType;
use prost_types::Any;
use serde_json::Value as Json;
use snakepit_proto::bridge::{ExecuteToolRequest, ParameterSpec};
use snakepit_proto::text::decode;
use snakepit_proto::values::TYPE_URL_PREFIX;

use crate::arguments::Arguments;
use crate::markers;
use crate::schema::{Checker, Parameter};
use crate::text::Text;

/// axios and jQuery add it to the name of each item of a list.
const ITEM_SUFFIX: &str = "[]";

/// What a field's headers say about its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It has a file name.
    File,
    /// It is declared as JSON.
    Json,
    /// Anything else.
    Text,
}

/// One value in a form.
#[derive(Clone, Debug)]
pub struct Field {
    /// See [`Kind`].
    pub kind: Kind,
    /// The bytes as they were sent.
    pub content: Bytes,
}

/// A form's fields, by name.
#[derive(Clone, Debug, Default)]
pub struct Form(pub BTreeMap<String, Vec<Field>>);

/// Why a form can't become a request.
#[derive(Debug, PartialEq, Eq)]
pub enum FormError {
    /// The arguments don't match the schema, for these reasons.
    Mismatch(String),
    /// The converted arguments would exceed the size limit.
    TooLarge,
}

impl Form {
    /// Reads the fields of an array as numbers or booleans, if they all are. Only the tool's description tells an array from a list
    /// of untyped items, whose fields stay strings.
    pub fn parse_arrays(&mut self, checker: &Checker, parameters: &[ParameterSpec]) {
        for (name, fields) in &mut self.0 {
            let name = name.strip_suffix(ITEM_SUFFIX).unwrap_or(name);
            let whole = checker.parameter(name);
            let is_array = whole.is_list() && whole.item(0).is_untyped();
            if is_array
                && parameters
                    .iter()
                    .any(|it| it.name == name && it.r#type == "any")
                && let Some(items) = fields.iter().map(Field::to_array_item).collect()
            {
                *fields = items;
            }
        }
    }

    /// Converts and validates the fields, and builds a request that contains only them.
    pub fn check(
        &self,
        checker: &Checker,
        bytes_max: usize,
    ) -> Result<ExecuteToolRequest, FormError> {
        let (mut members, mut bytes) = (Vec::new(), 0);
        let (mut files, mut listed_files) =
            (Vec::new(), BTreeMap::<&str, BTreeMap<usize, &Bytes>>::new());
        let mut absent =
            BTreeSet::from_iter(checker.required_parameters().iter().map(String::as_str));
        for (sent_name, fields) in &self.0 {
            let list = sent_name.strip_suffix(ITEM_SUFFIX).filter(|list| {
                checker.has_parameter(list)
                    && !checker.has_parameter(sent_name)
                    && !self.0.contains_key(*list)
            });
            let name = list.unwrap_or(sent_name);
            let whole = checker.parameter(name);
            let is_list = match fields.as_slice() {
                _ if list.is_some() => true,
                [field] if field.is_blank(whole) => continue,
                [field] => field.is_item(whole),
                _ => true,
            };
            absent.remove(name);
            let mismatch = |problem| FormError::Mismatch(format!("{name:.100} {problem}"));
            // axios sends each member of an object as a field of its own.
            if let Some((outer, _)) = name.split_once('[')
                && checker.has_parameter(outer)
                && whole.is_forbidden()
            {
                return Err(FormError::Mismatch(format!(
                    "{name:.100} is not a parameter; send {outer} as one field of JSON"
                )));
            }
            let mut values = Vec::new();
            for (index, field) in fields.iter().enumerate() {
                let parameter = if is_list { whole.item(index) } else { whole };
                if is_list && field.is_opaque_table(whole, parameter) {
                    field.text().map_err(mismatch)?;
                    return Err(mismatch(
                        "must be one field of JSON; only a parameter of bytes takes other files, such as CSV or Parquet",
                    ));
                }
                let is_bytes = field.is_bytes(parameter);
                bytes += match (is_bytes, is_list) {
                    (true, false) => field.content.len(),
                    (true, true) => field.content.len().div_ceil(3) * 4,
                    (false, _) => escaped_length(field.text().map_err(mismatch)?.as_bytes()),
                };
                if bytes > bytes_max {
                    return Err(FormError::TooLarge);
                }
                if !is_bytes {
                    values.push(field.to_json(parameter).map_err(mismatch)?);
                    continue;
                }
                // This is valid Base64, and unique in case the list is a set.
                values.push(format!("\"{index:08}\""));
                if is_list {
                    listed_files
                        .entry(name)
                        .or_default()
                        .insert(index, &field.content);
                } else {
                    files.push((name, &field.content));
                }
            }
            let (key, values) = (Json::from(name), values.join(","));
            members.push(match is_list {
                true => format!("{key}:[{values}]"),
                false => format!("{key}:{values}"),
            });
        }
        // A form can't express null, except by omitting the field.
        for name in absent {
            let parameter = checker.parameter(name);
            if parameter.accepts("null") && !parameter.is_untyped() {
                members.push(format!("{}:null", Json::from(name)));
            }
        }
        let arguments = Arguments(format!("{{{}}}", members.join(",")).into());
        drop(members);
        let mut request = arguments.check(checker).map_err(FormError::Mismatch)?;
        for (name, content) in files {
            let any = Any {
                type_url: format!("{TYPE_URL_PREFIX}bytes"),
                value: Vec::new(),
            };
            request.parameters.insert(name.to_owned(), any);
            request.binary_parameters.remove(name);
            if !content.is_empty() {
                request
                    .binary_parameters
                    .insert(name.to_owned(), content.clone());
            }
        }
        for (name, contents) in listed_files {
            if let Some(list) = request.parameters.get_mut(name) {
                list.value = with_files(&list.value, &contents).into_bytes();
            }
        }
        Ok(request)
    }
}

impl Field {
    /// Whether this is an input that was left empty, and can't mean an empty string or an empty file.
    fn is_blank(&self, parameter: Parameter<'_>) -> bool {
        if !self.content.is_empty() || parameter.is_untyped() {
            return false;
        }
        if self.kind == Kind::Text {
            return parameter.takes_bytes()
                || parameter.accepts("null")
                || !parameter.accepts("\"\"");
        }
        // Swagger UI sends each field of JSON as a file, even an untouched one.
        let takes_file = |it: Parameter<'_>| it.takes(JsonType::String) && !it.is_untyped();
        !takes_file(parameter) && !takes_file(parameter.item(0))
    }

    /// Tables and arrays are lists of untyped items. As one such item, a whole document would silently become a single cell.
    fn is_opaque_table(&self, list: Parameter<'_>, item: Parameter<'_>) -> bool {
        let is_document = self.kind == Kind::File || list.takes(JsonType::Object);
        is_document && item.is_untyped() && !list.is_untyped()
    }

    /// The type of the content, if it is JSON.
    fn json_type(&self) -> Option<JsonType> {
        let text = decode(&self.content).ok()?;
        Some(Text::parse(text.as_bytes()).ok()?.kind())
    }

    /// The content as text. A plain field is not a file, so it keeps a leading U+FEFF.
    fn text(&self) -> Result<Cow<'_, str>, &'static str> {
        let text = match self.kind {
            Kind::Text => std::str::from_utf8(&self.content).ok().map(Cow::from),
            // UTF-32 begins like UTF-16, and would decode to text with a NUL after every character.
            Kind::File | Kind::Json if self.content.starts_with(b"\xff\xfe\0\0") => None,
            Kind::File | Kind::Json => decode(&self.content).ok(),
        };
        text.ok_or(
            "is not UTF-8 text; save it as UTF-8, which in Excel is \"CSV UTF-8\", or let the tool take it as bytes",
        )
    }

    /// The same field as JSON, if its text is a number or a boolean.
    fn to_array_item(&self) -> Option<Self> {
        let content = match &*self.content {
            b"True" | b"true" => Bytes::from_static(b"true"),
            b"False" | b"false" => Bytes::from_static(b"false"),
            _ if matches!(self.json_type()?, JsonType::Number | JsonType::Integer) => {
                self.content.clone()
            }
            _ => return None,
        };
        let kind = Kind::Json;
        (self.kind != Kind::File).then_some(Self { kind, content })
    }

    fn is_bytes(&self, parameter: Parameter<'_>) -> bool {
        parameter.takes_bytes() || (self.kind == Kind::File && parameter.is_untyped())
    }

    /// Whether the only field with its name is the item of a list, rather than the whole argument.
    fn is_item(&self, parameter: Parameter<'_>) -> bool {
        let is_whole = || self.json_type().is_some_and(|kind| parameter.takes(kind));
        // In a list of bytes or strings, a file is an item, whatever it contains.
        let item = parameter.item(0);
        let is_document =
            || self.kind == Kind::File && item.takes(JsonType::String) && !item.is_untyped();
        parameter.is_list() && (is_document() || !is_whole())
    }

    /// Text stays a string if the schema allows that, so that a postcode keeps its leading zeros.
    fn to_json(&self, parameter: Parameter<'_>) -> Result<String, &'static str> {
        let (text, document) = (&*self.text()?, decode(&self.content).unwrap_or_default());
        let parsed = Text::parse(document.as_bytes()).ok();
        if self.kind == Kind::Json {
            let json = parsed.ok_or("is declared as JSON, but is not valid")?;
            return Ok(json.as_str().to_owned());
        }
        let string = Json::from(text).to_string();
        if parameter.accepts(&string) {
            return Ok(string);
        }
        // `requests` sends Python's spelling, and a checkbox sends `on`.
        let boolean = match text {
            "True" | "on" | "1" => Some("true"),
            "False" | "off" | "0" => Some("false"),
            _ => None,
        };
        // People type numbers that JSON doesn't allow, such as `007` and `.5`.
        let number = match (text.parse::<i128>(), text.parse::<f64>()) {
            (Ok(whole), _) => Some(whole.to_string()),
            (_, Ok(number)) if number.is_finite() => Some(format!("{number:?}")),
            _ => None,
        };
        let is_wanted =
            |json: &Text<'_>| json.kind() != JsonType::String && parameter.takes(json.kind());
        let others = [boolean, number.as_deref()].map(|it| it.map(Text::trusted));
        let json = parsed
            .into_iter()
            .chain(others.into_iter().flatten())
            .find(is_wanted);
        if parsed.is_none() && json.is_none() && parameter.takes(JsonType::Object) {
            return Err("is not valid JSON");
        }
        Ok(json.map_or(string, |json| json.as_str().to_owned()))
    }
}

/// An upper bound for the length of text inside a JSON string.
fn escaped_length(text: &[u8]) -> usize {
    let length = |byte: &u8| match *byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2_usize,
        0..=0x1f => 6,
        _ => 1,
    };
    text.iter().map(length).sum()
}

/// Replaces the placeholders in a JSON list. Only whole arguments have a binary payload, so items need Base64.
fn with_files(list: &[u8], contents: &BTreeMap<usize, &Bytes>) -> String {
    let list = Text::trusted(std::str::from_utf8(list).unwrap_or("[]"));
    let mut output = String::from("[");
    for (index, item) in list.items().enumerate() {
        if index > 0 {
            output.push(',');
        }
        match contents.get(&index) {
            Some(content) => {
                output.extend(["{\"", markers::BYTES, "\":\""]);
                BASE64.encode_string(content, &mut output);
                output.push_str("\"}");
            }
            None => output.push_str(item.as_str()),
        }
    }
    output + "]"
}

#[cfg(test)]
mod tests;
