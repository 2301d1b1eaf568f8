//! The space in a response. A list of large items is filled through a [`Room`], so that it ends at a limit in bytes,
//! before the node has built a message that it cannot send. [`listings`] has the lists in which some items are more
//! important than others.

pub(crate) mod listings;

use prost::Message;

/// Space for the fields of a response besides its lists, in bytes.
const FIELDS_BYTES: usize = 512;
/// Maximum size of the tags and lengths around an item or an entry of a map, in bytes.
const ITEM_BYTES: usize = 16;

/// What is left of the space in a response.
#[derive(Debug)]
pub(super) struct Room {
    left: usize,
    is_empty: bool,
}

impl Room {
    /// The space in a response of at most this size.
    pub(super) fn new(message_bytes_max: usize) -> Self {
        Self {
            left: message_bytes_max.saturating_sub(FIELDS_BYTES),
            is_empty: true,
        }
    }

    /// The number of bytes that are left.
    pub(super) fn left(&self) -> u64 {
        self.left as u64
    }

    /// Take the space for an item, if it fits. The first one always does, so that each page makes progress.
    pub(super) fn take(&mut self, item: &impl Message) -> bool {
        self.take_entry("", item)
    }

    /// Like [`Self::take`], for an entry of a map.
    pub(super) fn take_entry(&mut self, key: &str, item: &impl Message) -> bool {
        let bytes = key.len() + item.encoded_len() + ITEM_BYTES;
        let fits = bytes <= self.left || self.is_empty;
        if fits {
            (self.left, self.is_empty) = (self.left.saturating_sub(bytes), false);
        }
        fits
    }

    /// Keep the first items that fit. Returns the number of the others.
    pub(super) fn shorten(&mut self, items: &mut Vec<impl Message>) -> u64 {
        let count = items.iter().take_while(|item| self.take(*item)).count();
        items.drain(count..).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_end_before_the_limit_but_have_an_item() {
        let shortened = |sizes: &[usize]| {
            let mut items: Vec<_> = sizes.iter().map(|size| "x".repeat(*size)).collect();
            let left_out = Room::new(FIELDS_BYTES + 1_000).shorten(&mut items);
            (items.len(), left_out)
        };
        assert_eq!(shortened(&[400, 400, 400, 1]), (2, 2));
        assert_eq!(shortened(&[5_000, 1]), (1, 1));
        assert_eq!(shortened(&[]), (0, 0));
    }
}
