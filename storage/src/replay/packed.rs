//! A sorted map of bytes whose entries are packed into small pages. Most rows have about 100 bytes, so separate
//! allocations would double their memory, and a search would miss the processor's cache with each comparison.

use std::collections::BTreeMap;
use std::iter;
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;

pub(super) type Bytes = Box<[u8]>;
/// A key and its value. A deletion has no value.
pub(super) type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// Only a page with a single entry can be larger. Pages are searched from their beginning.
const PAGE_BYTES_MAX: usize = 2 << 10;
/// Pages grow and shrink in these steps.
const STEP_BYTES: usize = 256;
/// Estimated memory of a page besides its entries and its lower bound.
const PAGE_OVERHEAD_BYTES: usize = 96;
/// An entry begins with the lengths of its key and its value, each a `u32`.
const HEADER_BYTES: usize = 8;
/// The length of a deletion's value.
const NO_VALUE: u32 = u32::MAX;

#[derive(Debug, Default)]
pub(super) struct PackedMap {
    /// By the lower bound of their keys. None is empty.
    pages: BTreeMap<Bytes, Page>,
    bytes: usize,
}

impl PackedMap {
    /// Its estimated memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Change<'_>> {
        let (_, page) = self.page(key)?;
        let place = page.find(key);
        (!place.is_empty()).then(|| page.entry(place.start).0)
    }

    /// The entries from a key on, in order.
    pub(super) fn starting_at(&self, key: &[u8]) -> impl Iterator<Item = Change<'_>> + use<'_> {
        let (bound, mut offset) = match self.page(key) {
            Some((bound, page)) => (&bound[..], page.find(key).start),
            None => (key, 0),
        };
        let pages = self.pages.range::<[u8], _>((Included(bound), Unbounded));
        let entries = pages.flat_map(move |(_, page)| page.entries(std::mem::take(&mut offset)));
        entries.map(|(change, _)| change)
    }

    pub(super) fn insert(&mut self, key: &[u8], value: Option<&[u8]>) {
        let value_bytes = value.map_or(NO_VALUE, |value| value.len() as u32);
        let header = [key.len() as u32, value_bytes].map(u32::to_le_bytes);
        let entry = [header.as_flattened(), key, value.unwrap_or_default()];
        let entry_bytes = total_bytes(&entry);
        loop {
            let mut pages = self.pages.range_mut::<[u8], _>((Unbounded, Included(key)));
            let Some((_, page)) = pages.next_back() else {
                self.add_page(Bytes::default(), Page::default());
                continue;
            };
            let place = page.find(key);
            let other_bytes = page.0.len() - place.len();
            self.bytes -= page.0.capacity();
            if other_bytes == 0 || other_bytes + entry_bytes <= PAGE_BYTES_MAX {
                page.replace(place, &entry);
                self.bytes += page.0.capacity();
                return;
            }
            let upper = page.split(place.start);
            self.bytes += page.0.capacity();
            let bound = upper.entries(0).next().map_or(key, |((first, _), _)| first);
            self.add_page(bound.into(), upper);
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        let mut pages = self.pages.range_mut::<[u8], _>((Unbounded, Included(key)));
        let Some((bound, page)) = pages.next_back() else {
            return;
        };
        self.bytes -= page.0.capacity();
        page.replace(page.find(key), &[]);
        if page.0.is_empty() {
            let bound = bound.clone();
            self.bytes -= PAGE_OVERHEAD_BYTES + bound.len();
            self.pages.remove(&bound);
        } else {
            self.bytes += page.0.capacity();
        }
    }

    /// The page that would contain a key, and its lower bound.
    fn page(&self, key: &[u8]) -> Option<(&Bytes, &Page)> {
        let mut pages = self.pages.range::<[u8], _>((Unbounded, Included(key)));
        pages.next_back()
    }

    fn add_page(&mut self, bound: Bytes, page: Page) {
        self.bytes += PAGE_OVERHEAD_BYTES + bound.len() + page.0.capacity();
        self.pages.insert(bound, page);
    }
}

/// Entries in order, each a header, a key and a value.
#[derive(Debug, Default)]
struct Page(Vec<u8>);

impl Page {
    /// The entry at an offset, and the offset of the next one.
    fn entry(&self, offset: usize) -> (Change<'_>, usize) {
        let (header, rest) = self.0[offset..].split_at(HEADER_BYTES);
        let length = |index: usize| u32::from_le_bytes(header.as_chunks().0[index]);
        let (key, rest) = rest.split_at(length(0) as usize);
        let value = (length(1) != NO_VALUE).then(|| &rest[..length(1) as usize]);
        let end = offset + HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len);
        ((key, value), end)
    }

    /// The entries from an offset on, and their places.
    fn entries(&self, mut offset: usize) -> impl Iterator<Item = (Change<'_>, Range<usize>)> {
        iter::from_fn(move || {
            let start = offset;
            let change;
            (change, offset) = (start < self.0.len()).then(|| self.entry(start))?;
            Some((change, start..offset))
        })
    }

    /// The place of a key's entry. If there is none, the place is empty, and is where the entry belongs.
    fn find(&self, key: &[u8]) -> Range<usize> {
        match self.entries(0).find(|((other, _), _)| *other >= key) {
            Some(((other, _), place)) if other == key => place,
            Some((_, place)) => place.start..place.start,
            None => self.0.len()..self.0.len(),
        }
    }

    /// Replace the bytes at a place with the concatenation of `parts`.
    fn replace(&mut self, place: Range<usize>, parts: &[&[u8]]) {
        let (old_length, end) = (self.0.len(), place.start + total_bytes(parts));
        let length = old_length - place.end + end;
        let capacity = length.next_multiple_of(STEP_BYTES);
        if length > old_length {
            self.0.reserve_exact(capacity - old_length);
            self.0.resize(length, 0);
        }
        self.0.copy_within(place.end..old_length, end);
        self.0.truncate(length);
        self.0.shrink_to(capacity);
        let mut offset = place.start;
        for part in parts {
            self.0[offset..][..part.len()].copy_from_slice(part);
            offset += part.len();
        }
    }

    /// Move the upper half of the entries to a new page. A single entry can't be halved, so the page is then split at
    /// `offset`, where the next entry belongs.
    fn split(&mut self, offset: usize) -> Self {
        let middle = self.entries(0).count() / 2;
        let offset = match self.entries(0).nth(middle) {
            Some((_, place)) if middle > 0 => place.start,
            _ => offset,
        };
        let mut upper = Self::default();
        upper.replace(0..0, &[&self.0[offset..]]);
        self.replace(offset..self.0.len(), &[]);
        upper
    }
}

fn total_bytes(parts: &[&[u8]]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    fn value_bytes() -> impl Strategy<Value = usize> {
        prop_oneof![4 => 0..300_usize, 1 => 0..2 * PAGE_BYTES_MAX]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn it_behaves_like_a_sorted_map(
            steps in vec((vec(0..4_u8, 0..4), option::of(option::of(value_bytes()))), 1..300),
        ) {
            let (mut map, mut model) = (PackedMap::default(), BTreeMap::new());
            for (filling, (key, action)) in (0..=u8::MAX).cycle().zip(steps) {
                if let Some(length) = action {
                    let value = length.map(|length| vec![filling; length]);
                    map.insert(&key, value.as_deref());
                    model.insert(key.clone(), value);
                } else {
                    map.remove(&key);
                    model.remove(&key);
                }
                let expected = model.get(&key).map(Option::as_deref);
                prop_assert_eq!(map.get(&key).map(|(_, value)| value), expected);
                let expected = model.range(key.clone()..);
                let expected = expected.map(|(key, value)| (&key[..], value.as_deref()));
                prop_assert!(map.starting_at(&key).eq(expected));
            }
            model.keys().for_each(|key| map.remove(key));
            prop_assert_eq!((map.pages.len(), map.bytes()), (0, 0));
        }
    }

    #[test]
    fn small_entries_take_little_more_memory_than_their_bytes() {
        // In order, and scattered.
        for factor in [1, 0x9e37_79b9_u32] {
            let mut map = PackedMap::default();
            for number in 0..10_000_u32 {
                map.insert(&number.wrapping_mul(factor).to_be_bytes(), Some(&[0; 96]));
            }
            assert!((100..140).contains(&(map.bytes() / 10_000)));
        }
    }
}
