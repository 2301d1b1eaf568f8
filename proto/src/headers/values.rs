//! Reads and writes the values of headers.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
use hyper::HeaderMap;
use snakepit_machine::wording::MissingObject;
use tonic::Status;
use tonic::metadata::{BinaryMetadataKey, MetadataMap, MetadataValue};

use super::{LIMIT, MISSING};

/// The form of binary headers. gRPC allows them with and without padding.
const BINARY: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(base64::engine::DecodePaddingMode::Indifferent),
);

/// A header that contains no text.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadHeader(String);

/// The text in a header. `None` if the header is missing.
///
/// # Errors
///
/// `name` has other characters than printable ASCII, or `name-bin` is not UTF-8.
pub fn text<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<Cow<'a, str>>, BadHeader> {
    // Most requests lack most headers. A look at their few names is faster than parsing and hashing this one.
    if !headers.keys().any(|key| key.as_str().starts_with(name)) {
        return Ok(None);
    }
    if let Some(value) = headers.get(name) {
        let text = value.to_str().map_err(|_| {
            BadHeader(format!(
                "{name} is not printable ASCII; hint: send it in {name}-bin, as UTF-8 encoded in Base64"
            ))
        })?;
        return Ok(Some(text.into()));
    }
    let is_binary = |key: &str| key.strip_suffix("-bin") == Some(name);
    let Some((binary_name, value)) = headers.iter().find(|(key, _)| is_binary(key.as_str())) else {
        return Ok(None);
    };
    let bytes = BINARY.decode(value).ok();
    match bytes.and_then(|bytes| String::from_utf8(bytes).ok()) {
        Some(text) => Ok(Some(text.into())),
        None => Err(BadHeader(format!(
            "{binary_name} is not text; hint: send UTF-8 encoded in Base64"
        ))),
    }
}

/// Add a header with any text.
///
/// # Panics
///
/// If `name` is not a valid name of a header.
pub fn insert_text(metadata: &mut MetadataMap, name: &'static str, text: &str) {
    let is_printable = |byte: u8| byte.is_ascii_graphic() || byte == b' ';
    if text.bytes().all(is_printable)
        && let Ok(value) = MetadataValue::try_from(text)
    {
        metadata.insert(name, value);
        return;
    }
    let name = BinaryMetadataKey::from_bytes(format!("{name}-bin").as_bytes());
    let name = name.expect("the name is valid");
    metadata.insert_bin(name, MetadataValue::from_bytes(text.as_bytes()));
}

/// What an error reports as missing.
pub fn missing(status: &Status) -> Option<MissingObject> {
    MissingObject::from_name(status.metadata().get(MISSING)?.to_str().ok()?)
}

/// The setting whose limit an error reports.
pub fn limit(status: &Status) -> Option<&str> {
    status.metadata().get(LIMIT)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers::{PRINCIPAL, REQUEST_ID};

    #[test]
    fn any_text_arrives_unchanged() {
        for name in ["", "ann", "ann b", "Zoë", "a\nb", "a\tb", "\u{7f}", "名前"] {
            let mut metadata = MetadataMap::new();
            insert_text(&mut metadata, PRINCIPAL, name);
            let headers = metadata.as_ref();
            assert_eq!(text(headers, PRINCIPAL).unwrap().unwrap(), name);
            assert!(text(headers, REQUEST_ID).unwrap().is_none());
            let is_plain = ["", "ann", "ann b"].contains(&name);
            assert_eq!(metadata.contains_key(PRINCIPAL), is_plain, "{name:?}");
        }
    }

    #[test]
    fn other_bytes_are_refused() {
        let mut metadata = MetadataMap::new();
        let not_text = MetadataValue::from_bytes(b"\xff");
        metadata.insert_bin("x-snakepit-principal-bin", not_text);
        let error = text(metadata.as_ref(), PRINCIPAL).unwrap_err().to_string();
        assert!(error.contains("x-snakepit-principal-bin"), "{error}");
        metadata.insert(PRINCIPAL, MetadataValue::try_from(&b"Zo\xeb"[..]).unwrap());
        let error = text(metadata.as_ref(), PRINCIPAL).unwrap_err().to_string();
        assert!(error.contains("x-snakepit-principal-bin"), "{error}");
    }
}
