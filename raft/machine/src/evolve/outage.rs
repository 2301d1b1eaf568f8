//! Outages, and the deadlines that they extend. See [`crate::lifetime`].

use super::Fold;
use crate::{Lifetime, OutagesRow, Row, RowKey, RowsError, RowsExt as _};

pub(super) fn ended(fold: &mut Fold<'_>, grace_max_ms: u64) -> Result<(), RowsError> {
    let mut outages = fold.rows.outages()?;
    outages.add(fold.event.time_ms, grace_max_ms);
    put(fold, outages);
    Ok(())
}

/// List a session or a global program under a later deadline than its own.
pub(super) fn extend(
    fold: &mut Fold<'_>,
    row: &impl Lifetime,
    deadline_ms: u64,
) -> Result<(), RowsError> {
    unlist(fold, row)?;
    fold.rows.put(row.deadline_key(deadline_ms), Row::Deadline);
    fold.rows
        .put(row.extension_key(), Row::Extension(deadline_ms));
    count_extensions(fold, row, 1)
}

/// Remove a session or a global program from the index of deadlines, and delete its extension.
pub(super) fn unlist(fold: &mut Fold<'_>, row: &impl Lifetime) -> Result<(), RowsError> {
    let Some(deadline_ms) = fold.rows.extension_ms(row, fold.event.time_ms)? else {
        fold.rows.delete(row.deadline_key(row.own_deadline_ms()));
        return Ok(());
    };
    fold.rows.delete(row.deadline_key(deadline_ms));
    fold.rows.delete(row.extension_key());
    count_extensions(fold, row, -1)
}

fn count_extensions(
    fold: &mut Fold<'_>,
    row: &impl Lifetime,
    change: i64,
) -> Result<(), RowsError> {
    let mut outages = fold.rows.outages()?;
    let count = match row.session_id() {
        Some(_) => &mut outages.extended_sessions,
        None => &mut outages.extended_programs,
    };
    *count = count.saturating_add_signed(change);
    put(fold, outages);
    Ok(())
}

/// Use the older kind of row whenever it suffices, because stored events must always give the same bytes.
fn put(fold: &mut Fold<'_>, outages: OutagesRow) {
    let end_ms = outages.uncapped_end_ms;
    let row = match outages == OutagesRow::uncapped(end_ms) {
        true => Row::OutageEnd(end_ms),
        false => Row::Outages(outages),
    };
    fold.rows.put(RowKey::OutageEnd, row);
}
