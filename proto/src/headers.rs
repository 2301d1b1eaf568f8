//! The metadata headers of requests and responses.
//!
//! gRPC allows only printable ASCII in headers with text. So [`insert_text`] sends other text as UTF-8 bytes in the
//! header `NAME-bin`, and [`text`] reads both.

#[cfg(feature = "grpc")]
use std::borrow::Cow;

#[cfg(feature = "grpc")]
use base64::Engine as _;
#[cfg(feature = "grpc")]
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
#[cfg(feature = "grpc")]
use hyper::HeaderMap;
#[cfg(feature = "grpc")]
use snakepit_machine::wording::{self, MissingObject};
#[cfg(feature = "grpc")]
use tonic::metadata::{BinaryMetadataKey, MetadataMap, MetadataValue};
#[cfg(feature = "grpc")]
use tonic::{Code, Status};

/// The name that the caller declares. In the event log, the name of a verified user comes before it.
pub const PRINCIPAL: &str = "x-snakepit-principal";
/// The token of a user, after `Bearer `.
pub const AUTHORIZATION: &str = "authorization";
/// Id of the request, so that a retry takes effect only once.
pub const REQUEST_ID: &str = "x-snakepit-request-id";
/// `yes` on a retry if an earlier attempt may have taken effect.
pub const REPEAT: &str = "x-snakepit-repeat";
/// `linearizable` (the default), `lease` or `stale`.
pub const CONSISTENCY: &str = "x-snakepit-consistency";
/// `no` on reads that shall not extend the life of their session, such as a search over many sessions.
pub const USE: &str = "x-snakepit-use";
/// On responses: the log index of the state that they are based on.
pub const INDEX: &str = "x-snakepit-index";
/// On responses of a restored cluster: its [`HistoryRank`](crate::history::HistoryRank). On requests: those that the
/// caller has seen, separated by commas. A node refuses the request if one of them has replaced its own history.
pub const HISTORY: &str = "x-snakepit-history";
/// On errors: the client address of the leader.
pub const LEADER: &str = "x-snakepit-leader";
/// On errors: the kind, one word.
pub const ERROR_KIND: &str = "x-snakepit-error-kind";
/// On errors of the kind `not_found`: `session`, `variable` or `program`, if one of these is missing.
pub const MISSING: &str = "x-snakepit-missing";
/// On errors: the name of the setting whose limit is reached, without its section.
pub const LIMIT: &str = "x-snakepit-limit";
/// On errors of the kind `circuit_open`: the time until the node accepts a call of the tool again.
pub const RETRY_AFTER_MS: &str = "x-snakepit-retry-after-ms";
/// On errors: `no` if the request definitely had no effect, `maybe` if it may have had one.
pub const DONE: &str = "x-snakepit-done";
/// Id of a tool call, so that a retry gets the response to the first attempt.
pub const IDEMPOTENCY_KEY: &str = "x-snakepit-idempotency-key";
/// On requests of a tool: the token of the call that sends them.
pub const CALL_TOKEN: &str = "x-snakepit-call-token";
/// On errors between nodes: the variables that the call read, an encoded `snakepit.peer.v1.CallReads`.
pub const CALL_READS: &str = "x-snakepit-call-reads-bin";
/// On calls between nodes: the sender and the receiver, an encoded `snakepit.peer.v1.Introduction`.
pub const INTRODUCTION: &str = "x-snakepit-introduction-bin";
/// Connects everything that belongs to the same piece of work, on all nodes and workers.
pub const CORRELATION_ID: &str = "x-snakepit-correlation-id";
/// On writes: the optimization that has locked the variables.
pub const OPTIMIZATION_ID: &str = "x-snakepit-optimization-id";
/// `raw` if the caller accepts embeddings and tensors as raw arrays. Otherwise they are sent as JSON.
pub const ARRAYS: &str = "x-snakepit-arrays";

/// The form of binary headers. gRPC allows them with and without padding.
#[cfg(feature = "grpc")]
const BINARY: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(base64::engine::DecodePaddingMode::Indifferent),
);

/// A header that contains no text.
#[cfg(feature = "grpc")]
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadHeader(String);

/// The text in a header. `None` if the header is missing.
///
/// # Errors
///
/// `name` has other characters than printable ASCII, or `name-bin` is not UTF-8.
#[cfg(feature = "grpc")]
pub fn text<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<Cow<'a, str>>, BadHeader> {
    // Most requests lack most headers. A look at their few names is faster than parsing and hashing this one.
    if !headers.keys().any(|key| key.as_str().starts_with(name)) {
        return Ok(None);
    }
    if let Some(value) = headers.get(name) {
        let text = value.to_str().map_err(|_| {
            BadHeader(format!(
                "{name} is not printable ASCII; hint: send it as UTF-8 in {name}-bin"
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
            "{binary_name} is not text; hint: encode it as UTF-8"
        ))),
    }
}

/// Add a header with any text.
///
/// # Panics
///
/// If `name` is not a valid name of a header.
#[cfg(feature = "grpc")]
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

/// What an error reports as missing. Without the header, as from older nodes, the text decides.
#[cfg(feature = "grpc")]
pub fn missing(status: &Status) -> Option<MissingObject> {
    match status.metadata().get(MISSING) {
        Some(name) => MissingObject::from_name(name.to_str().ok()?),
        None if status.code() == Code::NotFound => MissingObject::in_text(status.message()),
        None => None,
    }
}

/// The setting whose limit an error reports. Without the header, as from older nodes, the text decides.
#[cfg(feature = "grpc")]
pub fn limit(status: &Status) -> Option<&str> {
    match (status.metadata().get(LIMIT), status.code()) {
        (Some(name), _) => name.to_str().ok(),
        (None, Code::InvalidArgument | Code::ResourceExhausted) => wording::limit(status.message()),
        (None, _) => None,
    }
}

#[cfg(all(test, feature = "grpc"))]
mod tests {
    use super::*;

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
