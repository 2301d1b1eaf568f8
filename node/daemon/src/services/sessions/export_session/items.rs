//! Reads an earlier version of a list in its order. Events lead only backwards, so a first pass notes where each page
//! begins. Only these places stay in memory.

use std::io;

use snakepit_machine::{ListItems, VariableRow};
use snakepit_storage::StateStore;
use snakepit_storage::state_store::ListCursor;

/// Maximum size of a page with several items, in bytes.
const PAGE_BYTES_MAX: u64 = 1 << 20;

pub(super) struct EarlierItems<'a> {
    state: &'a StateStore,
    /// The end of each page that was not returned yet, and its number of items. The oldest page is the last one.
    pages: Vec<(ListCursor, u64)>,
}

impl<'a> EarlierItems<'a> {
    /// The items of a variable; none if it is no list with rows.
    pub(super) fn new(
        state: &'a StateStore,
        row: &VariableRow,
        page_bytes: u64,
    ) -> io::Result<Self> {
        let length = row.value.list_span().map_or(0, |span| span.length());
        let mut cursor = ListCursor::at_end(row.position(), length);
        let mut pages = Vec::new();
        while cursor.remaining > 0 {
            let end = cursor;
            let items = state.list_items_back(
                &mut cursor,
                u64::MAX,
                page_bytes.clamp(1, PAGE_BYTES_MAX),
            )?;
            if !items.is_empty() {
                pages.push((end, items.len() as u64));
            }
        }
        Ok(Self { state, pages })
    }

    /// The next items, and no more after `bytes_max` bytes.
    pub(super) fn next(&mut self, bytes_max: u64) -> io::Result<ListItems> {
        let (mut items, mut bytes) = (ListItems::default(), 0);
        while bytes < bytes_max
            && let Some((mut end, count)) = self.pages.pop()
        {
            let mut page = self.state.list_items_back(&mut end, count, u64::MAX)?;
            page.reverse();
            bytes += page.bytes();
            items.extend(page);
        }
        Ok(items)
    }
}
