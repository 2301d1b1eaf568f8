//! Outages, and the deadlines that they extend. See [`crate::lifetime`].

use super::Fold;
use crate::{Downtime, Lifetime, OutagesRow, Row, RowKey, RowsError, RowsExt as _, stored};

pub(super) fn ended(fold: &mut Fold<'_>, body: &stored::OutageEnded) -> Result<(), RowsError> {
    let mut outages = fold.rows.outages()?;
    let end_ms = fold.event.time_ms;
    match body.downtime_ms {
        0 => outages.add(end_ms, body.grace_max_ms),
        duration_ms => outages.add_downtime(Downtime {
            end_ms,
            duration_ms,
        }),
    }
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
fn put(fold: &mut Fold<'_>, mut outages: OutagesRow) {
    let end_ms = outages.uncapped_end_ms;
    let downtimes = std::mem::take(&mut outages.downtimes);
    let row = if !downtimes.is_empty() {
        Row::Downtimes(outages, downtimes)
    } else if outages == OutagesRow::uncapped(end_ms) {
        Row::OutageEnd(end_ms)
    } else {
        Row::Outages(outages)
    };
    fold.rows.put(RowKey::OutageEnd, row);
}
