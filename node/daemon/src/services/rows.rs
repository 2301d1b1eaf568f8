//! Splits long lists of rows into pages.

use std::sync::Once;

use prost::Message;
use snakepit_machine::ID_BYTES_MAX;

use super::room::Room;
use crate::failure::Failure;
use crate::messages::convert::ViewContext;

/// Maximum number of rows on a page.
pub(super) const PAGE_SIZE_MAX: usize = 1_000;
/// Total size of values after which a page ends.
pub(super) const PAGE_BYTES: u64 = 8 << 20;

/// The pattern of a request, where none means all names.
pub(super) fn pattern(requested: &str) -> &str {
    if requested.len() > ID_BYTES_MAX {
        static WARNING: Once = Once::new();
        let bytes = requested.len();
        WARNING.call_once(|| tracing::warn!(bytes, "a pattern is longer than any id can be"));
    }
    if requested.is_empty() { "*" } else { requested }
}

/// One page of messages, and whether others may follow. Each message comes with the size of its value.
pub(super) fn fill<M: Message>(
    messages: impl Iterator<Item = Result<(M, u64), Failure>>,
    size: usize,
    view: &ViewContext,
) -> Result<(Vec<M>, bool), Failure> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    let mut room = Room::new(view.message_bytes_max);
    for message in messages {
        let (message, value_bytes) = message?;
        if !room.take(&message) {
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

/// The size of a page from a request, where 0 means `default`.
pub(super) fn page_size(field: &str, size: i32, default: usize) -> Result<usize, Failure> {
    match usize::try_from(size) {
        Ok(0) => Ok(default),
        Ok(size) if size <= PAGE_SIZE_MAX => Ok(size),
        _ => Err(Failure::Invalid(format!(
            "{field} is {size}; hint: use 1 to {PAGE_SIZE_MAX}, or 0 for {default}"
        ))),
    }
}
