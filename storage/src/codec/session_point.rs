//! Format of a session point: a session's rows after one of its events, for restoring its earlier states. It has a
//! version (1 byte) and, for each row, its column (1), length of the key (4, big-endian), key, length of the value
//! (4, big-endian), value. Stored answers are left out.

use super::keys::RowColumn;
use crate::error::CodecError;

/// Number of events between two points of a small session.
pub(crate) const POINT_EVENTS: u64 = 256;

const VERSION: u8 = 1;
const WHAT: &str = "session point";

/// Begin an encoded session point.
pub(crate) fn begin() -> Vec<u8> {
    vec![VERSION]
}

/// Add a row.
pub(crate) fn push(bytes: &mut Vec<u8>, column: RowColumn, key: &[u8], value: &[u8]) {
    bytes.push(column as u8);
    for part in [key, value] {
        bytes.extend_from_slice(&u32::try_from(part.len()).unwrap_or(u32::MAX).to_be_bytes());
        bytes.extend_from_slice(part);
    }
}

/// A row: its column, its key, its value.
pub(crate) type PointRow<'a> = (RowColumn, &'a [u8], &'a [u8]);

/// Decode the rows.
pub(crate) fn decode(bytes: &[u8]) -> Result<Vec<PointRow<'_>>, CodecError> {
    let truncated = || CodecError::damaged(WHAT, "it is truncated");
    let (version, mut rest) = bytes.split_first().ok_or_else(truncated)?;
    if *version != VERSION {
        return Err(CodecError::unknown_version(WHAT, *version, VERSION));
    }
    let mut rows = Vec::new();
    while let Some((column, remaining)) = rest.split_first() {
        let column = RowColumn::ALL
            .iter()
            .find(|known| **known as u8 == *column)
            .ok_or_else(|| CodecError::damaged(WHAT, format!("column {column} is not known")))?;
        let (key, remaining) = part(remaining).ok_or_else(truncated)?;
        let (value, remaining) = part(remaining).ok_or_else(truncated)?;
        rows.push((*column, key, value));
        rest = remaining;
    }
    Ok(rows)
}

fn part(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)
}
