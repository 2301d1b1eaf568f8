//! Keeps responses within their size limit. Lists are filled against a [`ResponseBudget`] and split into pages, so that
//! a node never builds a message that it can't send.

use std::sync::Once;

use prost::Message;
use snakepit_machine::ID_BYTES_MAX;

use super::convert::ViewContext;
use crate::failure::Failure;

/// Bytes reserved for a response's other fields.
const RESPONSE_OVERHEAD_BYTES: usize = 512;
/// The maximum protobuf overhead (tags and lengths) per list item or map entry, in bytes.
const ITEM_OVERHEAD_BYTES: usize = 16;

/// The space remaining in a response.
#[derive(Debug)]
pub(crate) struct ResponseBudget {
    remaining: usize,
    is_empty: bool,
}

impl ResponseBudget {
    /// Creates the budget for a response of at most `message_bytes_max`.
    pub(crate) fn new(message_bytes_max: usize) -> Self {
        Self {
            remaining: message_bytes_max.saturating_sub(RESPONSE_OVERHEAD_BYTES),
            is_empty: true,
        }
    }

    /// Returns the remaining bytes.
    pub(crate) fn remaining(&self) -> u64 {
        self.remaining as u64
    }

    /// Charges an item to the budget, and returns whether it fit. The first item always fits, so that every page makes
    /// progress.
    pub(crate) fn try_add(&mut self, item: &impl Message) -> bool {
        self.try_add_entry("", item)
    }

    /// Like [`Self::try_add`], for a map entry.
    pub(crate) fn try_add_entry(&mut self, key: &str, item: &impl Message) -> bool {
        let bytes = key.len() + item.encoded_len() + ITEM_OVERHEAD_BYTES;
        let fits = bytes <= self.remaining || self.is_empty;
        if fits {
            (self.remaining, self.is_empty) = (self.remaining.saturating_sub(bytes), false);
        }
        fits
    }

    /// Truncates `items` to those that fit. Returns how many were removed.
    pub(crate) fn truncate_to_fit(&mut self, items: &mut Vec<impl Message>) -> u64 {
        let count = items.iter().take_while(|item| self.try_add(*item)).count();
        items.drain(count..).count() as u64
    }
}

/// Maximum number of rows per page.
pub(crate) const PAGE_SIZE_MAX: usize = 1_000;
/// A page ends once its values reach this total size.
pub(crate) const PAGE_BYTES: u64 = 8 << 20;

/// Returns a request's glob pattern. An empty one matches all names.
pub(crate) fn pattern_or_wildcard(requested: &str) -> &str {
    if requested.len() > ID_BYTES_MAX {
        static WARNING: Once = Once::new();
        let bytes = requested.len();
        WARNING.call_once(|| tracing::warn!(bytes, "a pattern is longer than any id can be"));
    }
    if requested.is_empty() { "*" } else { requested }
}

/// Collects one page from pairs of message and value size. Also returns whether more messages may follow.
pub(crate) fn fill_page<M: Message>(
    messages: impl Iterator<Item = Result<(M, u64), Failure>>,
    size: usize,
    view: &ViewContext,
) -> Result<(Vec<M>, bool), Failure> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    let mut budget = ResponseBudget::new(view.message_bytes_max);
    for message in messages {
        let (message, value_bytes) = message?;
        if !budget.try_add(&message) {
            return Ok((page, true));
        }
        page.push(message);
        bytes += value_bytes;
        if page.len() == size || bytes >= PAGE_BYTES {
            return Ok((page, true));
        }
    }
    Ok((page, false))
}

/// Validates a requested page size. 0 means `default`.
pub(crate) fn page_size(field: &str, size: i32, default: usize) -> Result<usize, Failure> {
    match usize::try_from(size) {
        Ok(0) => Ok(default),
        Ok(size) if size <= PAGE_SIZE_MAX => Ok(size),
        _ => Err(Failure::Invalid(format!(
            "{field} is {size}; hint: use 1 to {PAGE_SIZE_MAX}, or 0 for {default}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_end_before_the_limit_but_have_an_item() {
        let shortened = |sizes: &[usize]| {
            let mut items: Vec<_> = sizes.iter().map(|size| "x".repeat(*size)).collect();
            let left_out =
                ResponseBudget::new(RESPONSE_OVERHEAD_BYTES + 1_000).truncate_to_fit(&mut items);
            (items.len(), left_out)
        };
        assert_eq!(shortened(&[400, 400, 400, 1]), (2, 2));
        assert_eq!(shortened(&[5_000, 1]), (1, 1));
        assert_eq!(shortened(&[]), (0, 0));
    }
}
