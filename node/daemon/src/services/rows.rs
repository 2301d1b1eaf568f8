//! Reads long lists of rows in parts, and splits them into pages.

use std::io;

use snakepit_machine::{ProgramRow, VariableRow};
use snakepit_storage::StateView;

use crate::failure::Failure;

/// Maximum number of rows on a page.
pub(super) const PAGE_SIZE_MAX: usize = 1_000;
/// Total size of values after which a page ends.
pub(super) const PAGE_BYTES: u64 = 8 << 20;
/// Maximum number of rows in one read.
const READ_ROWS: usize = 256;

/// The variables of a session, sorted by name, after the one called `after`; empty: all.
pub(super) fn variables(
    state: &StateView<'_>,
    session_id: &str,
    after: String,
) -> impl Iterator<Item = io::Result<VariableRow>> {
    let read = move |after: Option<&str>| state.list_variables(session_id, after, READ_ROWS);
    list(after, read, |row| &row.name)
}

/// The programs of a session, or global ones if the session id is empty, sorted by id, after the one with the id
/// `after`; empty: all.
pub(super) fn programs(
    state: &StateView<'_>,
    session_id: &str,
    after: String,
) -> impl Iterator<Item = io::Result<ProgramRow>> {
    let read = move |after: Option<&str>| state.list_programs(session_id, after, READ_ROWS);
    list(after, read, |row| &row.id)
}

/// Calls `read` with the key of the last row until it returns fewer than [`READ_ROWS`] rows.
fn list<R>(
    after: String,
    read: impl Fn(Option<&str>) -> io::Result<Vec<R>>,
    key: impl Fn(&R) -> &String,
) -> impl Iterator<Item = io::Result<R>> {
    let mut last_key = (!after.is_empty()).then_some(after);
    let mut rows = Vec::new().into_iter();
    let mut is_last_read = false;
    std::iter::from_fn(move || {
        if rows.len() == 0 && !is_last_read {
            match read(last_key.as_deref()) {
                Ok(next_rows) => {
                    is_last_read = next_rows.len() < READ_ROWS;
                    last_key = next_rows.last().map(|row| key(row).clone());
                    rows = next_rows.into_iter();
                }
                Err(error) => {
                    is_last_read = true;
                    return Some(Err(error));
                }
            }
        }
        rows.next().map(Ok)
    })
}

/// One page of rows, and the token of the next page: the key of the last row on this page, or empty at the end. `select`
/// returns the key and the size of a row, or `None` if the row is not wanted.
pub(super) fn page<R>(
    rows: impl Iterator<Item = io::Result<R>>,
    size: usize,
    select: impl Fn(&R) -> Option<(&String, u64)>,
) -> io::Result<(Vec<R>, String)> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for row in rows {
        let row = row?;
        let Some((key, row_bytes)) = select(&row) else {
            continue;
        };
        bytes += row_bytes;
        let is_full = page.len() + 1 == size || bytes >= PAGE_BYTES;
        let token = is_full.then(|| key.clone());
        page.push(row);
        if let Some(token) = token {
            return Ok((page, token));
        }
    }
    Ok((page, String::new()))
}

/// The size of a page from a request, where 0 means `default`.
pub(super) fn page_size(field: &str, size: i32, default: usize) -> Result<usize, Failure> {
    match usize::try_from(size) {
        Ok(0) => Ok(default),
        Ok(size) if size <= PAGE_SIZE_MAX => Ok(size),
        _ => Err(Failure::Invalid(format!(
            "{field} is {size}; hint: give 1 to {PAGE_SIZE_MAX}, or 0 for {default}"
        ))),
    }
}
