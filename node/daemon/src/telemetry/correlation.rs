//! Correlation ids tie together everything that belongs to one piece of work, across nodes and workers. Callers send
//! one in the `x-snakepit-correlation-id` header or, for tool calls, as `correlation_id` in the call's metadata.
//! Responses and errors echo it. A tool call without one gets a new id.

use std::sync::{Arc, Mutex};

use hyper::HeaderMap;
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::headers;

use crate::failure::{Failure, check_length};
use crate::locks::Locked as _;

const CORRELATION_ID_BYTES_MAX: usize = 256;
/// The key of the correlation id in a tool call's metadata.
pub(crate) const METADATA_KEY: &str = "correlation_id";

/// A request's correlation id, or an empty string. Clones share it, because a tool call can replace it with its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct CorrelationId(Arc<Mutex<String>>);

impl CorrelationId {
    pub(crate) fn new(id: String) -> Self {
        Self(Arc::new(Mutex::new(id)))
    }

    pub(crate) fn get(&self) -> String {
        self.0.locked().clone()
    }

    fn set(&self, id: &str) {
        *self.0.locked() = id.to_owned();
    }
}

/// The correlation id in a request's headers, or an empty string.
pub(crate) fn from_headers(headers: &HeaderMap) -> Result<String, Failure> {
    let id = headers::text(headers, headers::CORRELATION_ID)?.unwrap_or_default();
    check_length(headers::CORRELATION_ID, &id, CORRELATION_ID_BYTES_MAX)?;
    Ok(id.into_owned())
}

/// Resolves a tool call's correlation id: from its metadata, else from its request, else a new one. Stores the result
/// in both the request and the metadata.
pub(crate) fn resolve_for_call(
    call: &mut ExecuteToolRequest,
    request_correlation_id: &CorrelationId,
) -> Result<String, Failure> {
    let metadata = &mut call.metadata;
    if let Some(id) = metadata.get(METADATA_KEY).filter(|id| !id.is_empty()) {
        check_length("metadata correlation_id", id, CORRELATION_ID_BYTES_MAX)?;
        request_correlation_id.set(id);
        return Ok(id.clone());
    }
    let mut id = request_correlation_id.get();
    if id.is_empty() {
        id = uuid::Uuid::now_v7().to_string();
        request_correlation_id.set(&id);
    }
    metadata.insert(METADATA_KEY.to_owned(), id.clone());
    Ok(id)
}

#[cfg(test)]
mod tests {
    use tonic::metadata::MetadataMap;

    use super::*;

    fn call_with_ids(
        id_from_metadata: Option<&str>,
        header_id: Option<&str>,
    ) -> Result<(String, ExecuteToolRequest), Failure> {
        let mut metadata = MetadataMap::new();
        if let Some(id) = header_id {
            headers::insert_text(&mut metadata, headers::CORRELATION_ID, id);
        }
        let mut request = ExecuteToolRequest::default();
        if let Some(id) = id_from_metadata {
            let key = METADATA_KEY.to_owned();
            request.metadata.insert(key, id.to_owned());
        }
        let request_correlation_id = CorrelationId::new(from_headers(metadata.as_ref())?);
        let id = resolve_for_call(&mut request, &request_correlation_id)?;
        assert_eq!(request_correlation_id.get(), id);
        Ok((id, request))
    }

    #[test]
    fn metadata_takes_precedence_over_header() {
        let id =
            |id_from_metadata, header_id| call_with_ids(id_from_metadata, header_id).unwrap().0;
        assert_eq!(id(Some("metadata"), Some("header")), "metadata");
        assert_eq!(id(None, Some("header")), "header");
        assert_eq!(id(Some(""), Some("header")), "header");
        let (new_id, request) = call_with_ids(None, None).unwrap();
        assert_eq!(new_id.len(), 36);
        assert_eq!(request.metadata[METADATA_KEY], new_id);
    }

    #[test]
    fn ids_have_limits() {
        let longest = "x".repeat(256);
        let too_long = format!("{longest}x");
        assert_eq!(call_with_ids(Some(&longest), None).unwrap().0, longest);
        assert!(call_with_ids(Some(&too_long), None).is_err());
        assert!(call_with_ids(None, Some(&too_long)).is_err());
    }

    #[test]
    fn ids_may_have_any_characters() {
        for id in ["é", "a\nb", "c 1"] {
            assert_eq!(call_with_ids(Some(id), None).unwrap().0, id);
            assert_eq!(call_with_ids(None, Some(id)).unwrap().0, id);
        }
    }
}
