//! Lists whose items have rows of their own, so that a change of the end writes only a little.
//!
//! The items are in chunks. The key of a chunk has the index of its first item, and each chunk names the one before it.
//! So a list can be read from both ends, and both can be changed without reading the rest. Dropping the oldest items does
//! not renumber the others.

use crate::rows::wrong_type;
use crate::{
    ChunkRow, ListEnd, ListItems, ListSpan, ListStart, Row, RowKey, RowPrefix, Rows, RowsError,
    RowsMut,
};

/// Size of the items in one chunk, in bytes. A larger item has a chunk of its own.
const CHUNK_BYTES: u64 = 16 << 10;
/// Maximum number and size of the dropped chunks that are read. Others are deleted without a look at them. These numbers
/// decide the bytes of rows, so they never change.
const DROP_CHUNKS_MAX: usize = 64;
pub(crate) const DROP_BYTES_MAX: u64 = 1 << 20;

/// The rows of one list.
#[derive(Clone, Copy, Debug)]
pub struct ListKey<'a> {
    /// The variable's session.
    pub session_id: &'a str,
    /// The variable's name.
    pub name: &'a str,
}

impl ListKey<'_> {
    fn chunk(&self, first: u64) -> RowKey {
        RowKey::Chunk(self.session_id.to_owned(), self.name.to_owned(), first)
    }

    /// Read the chunk that begins with this item.
    pub(crate) fn read<R: Rows + ?Sized>(
        &self,
        rows: &R,
        first: u64,
    ) -> Result<ChunkRow, RowsError> {
        let key = self.chunk(first);
        match rows.get(&key)? {
            Some(Row::Chunk(chunk)) if !chunk.items.is_empty() => Ok(chunk),
            Some(_) => Err(wrong_type(&key)),
            None => Err(missing(&key)),
        }
    }

    /// Read items in their order, without the first `skip` ones: at most `limit`, and no more after `bytes_max` bytes.
    pub fn items<R: Rows + ?Sized>(
        &self,
        rows: &R,
        span: impl Into<ListSpan>,
        skip: u64,
        limit: u64,
        bytes_max: u64,
    ) -> Result<ListItems, RowsError> {
        let span = span.into();
        let from = span.start.item.saturating_add(skip);
        let until = span.end.length.min(from.saturating_add(limit));
        let (mut items, mut bytes) = (ListItems::default(), 0);
        if from >= until || bytes_max == 0 {
            return Ok(items);
        }
        self.walk(rows, span, from, false, |first, mut chunk| {
            let next = first + chunk.len() as u64;
            let _ = chunk.split_off(index(until - first));
            let chunk = chunk.split_off(index(from.saturating_sub(first)));
            bytes += chunk.bytes();
            items.extend(chunk);
            next < until && bytes < bytes_max
        })?;
        Ok(items)
    }

    /// Read items from the end, the last one first, without the last `skip` ones. The limits are as in [`Self::items`].
    pub fn last_items<R: Rows + ?Sized>(
        &self,
        rows: &R,
        span: impl Into<ListSpan>,
        skip: u64,
        limit: u64,
        bytes_max: u64,
    ) -> Result<ListItems, RowsError> {
        let span = span.into();
        let until = span.end.length.saturating_sub(skip);
        let from = until.saturating_sub(limit).max(span.start.item);
        let (mut items, mut bytes) = (ListItems::default(), 0);
        if from >= until {
            return Ok(items);
        }
        self.walk(rows, span, until - 1, true, |first, mut chunk| {
            let _ = chunk.split_off(index(until.saturating_sub(first)));
            let mut chunk = chunk.split_off(index(from.saturating_sub(first)));
            chunk.reverse();
            bytes += chunk.bytes();
            items.extend(chunk);
            first > from && bytes < bytes_max
        })?;
        Ok(items)
    }

    /// Give `visit` the chunk with this item, and then its neighbours while it returns true.
    fn walk<R: Rows + ?Sized>(
        &self,
        rows: &R,
        span: ListSpan,
        mut item: u64,
        backwards: bool,
        mut visit: impl FnMut(u64, ListItems) -> bool,
    ) -> Result<(), RowsError> {
        let mut chunks = rows.list_chunks(&self.chunk(item), backwards);
        let mut next = match chunks {
            Some(_) => item,
            None => self.find(rows, span, item)?,
        };
        loop {
            let found = match &mut chunks {
                Some(chunks) => chunks.next().transpose()?,
                None => Some((next, self.read(rows, next)?)),
            };
            // An iterator would step over a missing row.
            let has_item = |(first, chunk): &(u64, ChunkRow)| {
                (*first..first + chunk.items.len() as u64).contains(&item)
            };
            let Some((first, chunk)) = found.filter(has_item) else {
                return Err(missing(&self.chunk(next)));
            };
            let end = first + chunk.items.len() as u64;
            (item, next) = match backwards {
                true => (first.saturating_sub(1), chunk.previous),
                false => (end, end),
            };
            if !visit(first, chunk.items) {
                return Ok(());
            }
        }
    }

    /// The index of the first item in the chunk with this item. Chunks have a limited size, so trying the indexes before
    /// the item takes the same time in lists of any length.
    fn find<R: Rows + ?Sized>(
        &self,
        rows: &R,
        span: ListSpan,
        item: u64,
    ) -> Result<u64, RowsError> {
        if item >= span.end.last_chunk {
            return Ok(span.end.last_chunk);
        }
        if item == span.start.item {
            return Ok(span.start.chunk);
        }
        for first in (item.saturating_sub(CHUNK_BYTES)..=item).rev() {
            if rows.get(&self.chunk(first))?.is_some() {
                return Ok(first);
            }
        }
        Err(missing(&self.chunk(item)))
    }

    /// Remove the first items.
    pub(crate) fn drop_first(
        &self,
        rows: &mut dyn RowsMut,
        span: &mut ListSpan,
        count: u64,
    ) -> Result<(), RowsError> {
        if count > 0 && count >= span.length() {
            return self.truncate(rows, span, 0);
        }
        let target = span.start.item + count;
        let (mut chunks, mut bytes) = (0, 0);
        while span.start.item < target {
            if chunks == DROP_CHUNKS_MAX || bytes >= DROP_BYTES_MAX {
                let chunk = self.find(rows, *span, target)?;
                let (session_id, name) = (self.session_id.to_owned(), self.name.to_owned());
                rows.clear(RowPrefix::ListBefore(session_id, name, chunk));
                span.start = ListStart {
                    item: target,
                    chunk,
                };
                break;
            }
            let first = span.start.chunk;
            let mut items = self.read(rows, first)?.items;
            let next = first + items.len() as u64;
            (chunks, bytes) = (chunks + 1, bytes + items.bytes());
            let _ = items.split_off(index(target - first));
            let dropped = items.split_off(index(span.start.item - first));
            span.end.bytes = span.end.bytes.saturating_sub(dropped.bytes());
            span.start.item = target.min(next);
            if target >= next {
                rows.delete(self.chunk(first));
                span.start.chunk = next;
            }
        }
        Ok(())
    }

    /// Delete all items.
    pub(crate) fn clear(&self, rows: &mut dyn RowsMut) {
        rows.clear(RowPrefix::List(
            self.session_id.to_owned(),
            self.name.to_owned(),
        ));
    }

    /// Keep only the first items.
    pub(crate) fn truncate(
        &self,
        rows: &mut dyn RowsMut,
        span: &mut ListSpan,
        length: u64,
    ) -> Result<(), RowsError> {
        if length == 0 {
            self.clear(rows);
            *span = ListSpan::default();
            return Ok(());
        }
        let (end, length) = (&mut span.end, span.start.item + length);
        while end.length > length {
            let first = end.last_chunk;
            let mut chunk = self.read(rows, first)?;
            let removed = chunk.items.split_off(index(length.saturating_sub(first)));
            end.bytes = end.bytes.saturating_sub(removed.bytes());
            end.length = end.length.saturating_sub(removed.len() as u64);
            if chunk.items.is_empty() {
                rows.delete(self.chunk(first));
                end.last_chunk = chunk.previous;
            } else {
                rows.put(self.chunk(first), Row::Chunk(chunk));
            }
        }
        Ok(())
    }

    /// Add items to the end.
    pub(crate) fn append(&self, rows: &mut dyn RowsMut, end: &mut ListEnd, items: ListItems) {
        let mut rest = items;
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |size: &u64| {
                bytes += *size;
                bytes <= CHUNK_BYTES
            };
            let count = rest.sizes().take_while(fits).count().max(1);
            let later = rest.split_off(count);
            let items = std::mem::replace(&mut rest, later);
            let first = end.length;
            end.bytes += items.bytes();
            end.length += items.len() as u64;
            let chunk = ChunkRow {
                previous: end.last_chunk,
                items,
            };
            end.last_chunk = first;
            rows.put(self.chunk(first), Row::Chunk(chunk));
        }
    }
}

fn missing(key: &RowKey) -> RowsError {
    RowsError {
        key: format!("{key:?}"),
        reason: "the list lacks this chunk".into(),
    }
}

fn index(index: u64) -> usize {
    usize::try_from(index).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryRows;

    const KEY: ListKey<'_> = ListKey {
        session_id: "s",
        name: "l",
    };

    fn numbers(range: std::ops::Range<u64>) -> ListItems {
        ListItems {
            json: range.map(|number| number.to_string()).collect(),
            sealed: Vec::new(),
        }
    }

    /// Lists with the same items, in chunks of different sizes.
    fn lists() -> Vec<(MemoryRows, ListEnd)> {
        let chunks: [&[u64]; 4] = [&[10], &[1, 9], &[3, 3, 4], &[1; 10]];
        let lists = chunks.into_iter().map(|sizes| {
            let (mut rows, mut end) = (MemoryRows::default(), ListEnd::default());
            for size in sizes {
                let items = numbers(end.length..end.length + size);
                KEY.append(&mut rows, &mut end, items);
            }
            (rows, end)
        });
        lists.collect()
    }

    #[test]
    fn items_are_read_from_both_ends() {
        for (rows, end) in lists() {
            assert_eq!((end.length, end.bytes), (10, 20));
            for from in 0..12 {
                for limit in 0..12 {
                    let until = (from + limit).min(10);
                    let expected = numbers(from.min(until)..until);
                    let items = KEY.items(&rows, end, from, limit, 1_000).unwrap();
                    assert_eq!(items, expected, "{limit} from {from}, {end:?}");
                    let mut items = KEY.last_items(&rows, end, from, limit, 1_000).unwrap();
                    items.reverse();
                    let until = 10_u64.saturating_sub(from);
                    let expected = numbers(until.saturating_sub(limit)..until);
                    assert_eq!(items, expected, "{limit} before the last {from}, {end:?}");
                }
            }
        }
    }

    #[test]
    fn reads_end_after_enough_bytes() {
        let (rows, end) = lists().pop().unwrap();
        assert_eq!(KEY.items(&rows, end, 2, 8, 3).unwrap(), numbers(2..4));
        assert_eq!(KEY.last_items(&rows, end, 2, 8, 1).unwrap(), numbers(7..8));
    }

    #[test]
    fn the_end_can_be_removed_and_written_again() {
        for (mut rows, end) in lists() {
            let mut span = ListSpan::from(end);
            for length in [9, 5, 4, 0] {
                KEY.truncate(&mut rows, &mut span, length).unwrap();
                let items = KEY.items(&rows, span, 0, 100, 1_000).unwrap();
                assert_eq!(items, numbers(0..length));
                assert_eq!((span.length(), span.end.bytes), (length, items.bytes()));
                KEY.append(&mut rows, &mut span.end, numbers(length..20));
                let items = KEY.items(&rows, span, 0, 100, 1_000).unwrap();
                assert_eq!(items, numbers(0..20));
            }
            KEY.truncate(&mut rows, &mut span, 0).unwrap();
            assert_eq!(rows, MemoryRows::default());
        }
    }

    proptest::proptest! {
        #[test]
        fn a_list_follows_its_model(
            steps in proptest::collection::vec((0..4_u64, 0..120_u64, 1..5_u64, 0..150_u64), 1..12),
            (skip, limit) in (0..40_u64, 0..200_u64),
        ) {
            let (mut rows, mut span) = (MemoryRows::default(), ListSpan::default());
            let (mut model, mut next) = (Vec::new(), 0);
            for (removed, chunks, size, dropped) in steps {
                model.truncate(model.len().saturating_sub(index(removed)));
                KEY.truncate(&mut rows, &mut span, model.len() as u64).unwrap();
                for _ in 0..chunks {
                    let items = numbers(next..next + size);
                    next += size;
                    model.extend(items.json.clone());
                    KEY.append(&mut rows, &mut span.end, items);
                }
                model.drain(..model.len().min(index(dropped)));
                KEY.drop_first(&mut rows, &mut span, dropped).unwrap();

                let all = KEY.items(&rows, span, 0, u64::MAX, u64::MAX).unwrap();
                assert_eq!((&all.json, span.length()), (&model, model.len() as u64));
                assert!(span.end.bytes >= all.bytes() && !span.is_larger_than(all.bytes()));
                let (from, most) = (index(skip), index(limit));
                let part = KEY.items(&rows, span, skip, limit, u64::MAX).unwrap();
                assert!(part.json.iter().eq(model.iter().skip(from).take(most)));
                let part = KEY.last_items(&rows, span, skip, limit, u64::MAX).unwrap();
                assert!(part.json.iter().eq(model.iter().rev().skip(from).take(most)));
                let first = rows.iter().next().map(|(key, _)| key.clone());
                assert_eq!(first, (!model.is_empty()).then(|| KEY.chunk(span.start.chunk)));
            }
        }
    }

    #[test]
    fn dropping_writes_little_in_a_list_of_any_length() {
        let changes = |length: u64, dropped: u64| {
            let (mut rows, mut span) = (MemoryRows::default(), ListSpan::default());
            for number in 0..length {
                KEY.append(&mut rows, &mut span.end, numbers(number..number + 1));
            }
            let mut overlay = crate::Overlay::new(&rows);
            KEY.drop_first(&mut overlay, &mut span, dropped).unwrap();
            let changes = overlay.into_changes();
            changes.rows.len() + changes.cleared.len()
        };
        assert_eq!([changes(100, 2), changes(10_000, 2)], [2, 2]);
        assert_eq!([changes(100, 90), changes(10_000, 5_000)], [1, 1]);
    }

    #[test]
    fn large_items_have_chunks_of_their_own() {
        let (mut rows, mut end) = (MemoryRows::default(), ListEnd::default());
        let large = "x".repeat(CHUNK_BYTES as usize + 1);
        let items = ListItems {
            json: vec!["1".into(), large.clone(), "2".into(), "3".into(), large],
            sealed: Vec::new(),
        };
        KEY.append(&mut rows, &mut end, items.clone());
        assert_eq!(rows.iter().count(), 4);
        assert_eq!(KEY.items(&rows, end, 0, 5, u64::MAX).unwrap(), items);
    }
}
