//! Validates mirrored arguments. With `x-mcp-header`, a schema asks clients to repeat an argument in a header. Proxies
//! make decisions based on that header, so the tool must not receive a different value.

use axum::http::{HeaderMap, HeaderName};
use jsonschema::JsonType;
use serde_json::Value as Json;
use snakepit_json::schema::{Mirrored, equals};
use snakepit_json::text::Text;

use super::message::header_text;

const PREFIX: &str = "mcp-param-";

/// The headers of a request that mirror arguments.
#[derive(Clone, Debug, Default)]
pub(super) struct MirroredHeaders {
    headers: HeaderMap,
    /// False for legacy clients, which don't know these headers.
    are_required: bool,
}

impl MirroredHeaders {
    pub(super) fn new(request_headers: &HeaderMap, are_required: bool) -> Self {
        let is_mirror = |(name, _): &(&HeaderName, _)| name.as_str().starts_with(PREFIX);
        let mirrors = request_headers.iter().filter(is_mirror);
        let mirrors = mirrors.map(|(name, value)| (name.clone(), value.clone()));
        Self {
            headers: mirrors.collect(),
            are_required,
        }
    }

    /// Fails with the name of a header that is missing or doesn't match.
    pub(super) fn check(&self, mirrored: &[Mirrored], arguments: Text<'_>) -> Result<(), String> {
        let is_valid = |Mirrored { header, path }: &&Mirrored| {
            let value = path.iter().try_fold(arguments, |map, name| map.get(name));
            let value = value.filter(|value| !value.is_null());
            match self.headers.get_all(header).iter().count() {
                0 => value.is_none() || !self.are_required,
                1 => (value.zip(header_text(&self.headers, header)))
                    .is_some_and(|(value, text)| matches_header(value, &text)),
                _ => false,
            }
        };
        let invalid = mirrored.iter().find(|mirrored| !is_valid(mirrored));
        invalid.map_or(Ok(()), |invalid| Err(invalid.header.clone()))
    }
}

fn matches_header(value: Text<'_>, header: &str) -> bool {
    match value.kind() {
        JsonType::String => value.name() == header,
        JsonType::Number => header
            .parse()
            .is_ok_and(|number| equals(value, &Json::Number(number))),
        _ => value.as_str() == header,
    }
}
