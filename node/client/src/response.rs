//! What wraps the value of a response: its log index, and its place in a paginated list.

use std::ops::Deref;

use snakepit_proto::headers;
use tonic::metadata::MetadataMap;

use crate::error::Result;

/// A value with the log index at which it is valid.
#[derive(Clone, Debug, PartialEq)]
pub struct Indexed<T> {
    /// Value.
    pub value: T,
    /// Log index from `x-snakepit-index`; 0 if the node did not send it.
    pub index: u64,
}

impl<T> Indexed<T> {
    /// Convert the value, and keep the index.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Indexed<U> {
        Indexed {
            value: convert(self.value),
            index: self.index,
        }
    }

    pub(crate) fn try_map<U>(self, convert: impl FnOnce(T) -> Result<U>) -> Result<Indexed<U>> {
        Ok(Indexed {
            value: convert(self.value)?,
            index: self.index,
        })
    }

    pub(crate) fn from_response(response: tonic::Response<T>) -> Self {
        let index = header(response.metadata(), headers::INDEX);
        Self {
            index: index.and_then(|index| index.parse().ok()).unwrap_or(0),
            value: response.into_inner(),
        }
    }
}

impl<T> Deref for Indexed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

/// One page of a list.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page<T> {
    /// Items of the page.
    pub items: Vec<T>,
    /// Token of the next page; empty on the last page.
    pub next: String,
}

/// The text of a header, if it is there.
pub(crate) fn header<'a>(metadata: &'a MetadataMap, name: &str) -> Option<&'a str> {
    metadata.get(name)?.to_str().ok()
}
