//! With `x-mcp-header`, a schema asks clients to repeat an argument in a header. Proxies decide by this header, so the tool
//! must not get another value.

use axum::http::HeaderMap;
use jsonschema::JsonType;
use serde_json::Value as Json;
use snakepit_json::schema::{Mirrored, equals};
use snakepit_json::text::Text;

use super::message::header_text;

const PREFIX: &str = "mcp-param-";

/// The headers of a request that repeat arguments.
#[derive(Clone, Debug, Default)]
pub(super) struct Mirrors {
    headers: HeaderMap,
    /// Clients of the legacy revisions do not know these headers.
    are_required: bool,
}

impl Mirrors {
    pub(super) fn new(sent: &HeaderMap, are_required: bool) -> Self {
        let own = sent
            .iter()
            .filter(|(name, _)| name.as_str().starts_with(PREFIX));
        Self {
            headers: own
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            are_required,
        }
    }

    /// The error is the name of a header that is missing or differs.
    pub(super) fn check(&self, mirrored: &[Mirrored], arguments: Text<'_>) -> Result<(), String> {
        let is_right = |Mirrored { header, path }: &&Mirrored| {
            let value = path.iter().try_fold(arguments, |map, name| map.get(name));
            let value = value.filter(|value| !value.is_null());
            match self.headers.get_all(header).iter().count() {
                0 => value.is_none() || !self.are_required,
                1 => (value.zip(header_text(&self.headers, header)))
                    .is_some_and(|(value, text)| is_same(value, &text)),
                _ => false,
            }
        };
        let wrong = mirrored.iter().find(|mirrored| !is_right(mirrored));
        wrong.map_or(Ok(()), |wrong| Err(wrong.header.clone()))
    }
}

fn is_same(value: Text<'_>, header: &str) -> bool {
    match value.kind() {
        JsonType::String => value.name() == header,
        JsonType::Number => header
            .parse()
            .is_ok_and(|number| equals(value, &Json::Number(number))),
        _ => value.as_str() == header,
    }
}
