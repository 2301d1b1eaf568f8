use std::sync::Arc;

use super::{Fold, outage};
use crate::{Lifetime as _, ProgramRow, Row, RowKey, RowsError, RowsExt, stored};

pub(super) fn put(fold: &mut Fold<'_>, body: &stored::ProgramPut) -> Result<(), RowsError> {
    let existing = fold
        .rows
        .program(&fold.event.session_id, &body.program_id)?;
    let row = ProgramRow {
        id: body.program_id.clone(),
        value: fold.value(&body.value)?,
        metadata: body.metadata.clone(),
        version: body.version,
        created_ms: existing
            .as_ref()
            .map_or(fold.event.time_ms, |existing| existing.created_ms),
        updated_ms: fold.event.time_ms,
        ttl_ms: body.ttl_ms,
    };
    let added = u64::from(existing.is_none());
    if fold.event.session_id.is_empty() {
        fold.head.programs += added;
        if let Some(existing) = existing {
            outage::unlist(fold, &*existing)?;
        }
        fold.rows.put(
            RowKey::ProgramDeadline(row.own_deadline_ms(), row.id.clone()),
            Row::Deadline,
        );
    } else {
        fold.session()?.programs += added;
        fold.record_use()?;
    }
    fold.rows.put(
        RowKey::Program(fold.event.session_id.clone(), row.id.clone()),
        Row::Program(Arc::new(row)),
    );
    Ok(())
}

pub(super) fn ended(fold: &mut Fold<'_>, program_id: &str) -> Result<(), RowsError> {
    let existing = fold
        .rows
        .program(&fold.event.session_id, program_id)?
        .ok_or_else(|| fold.invalid_event("its program does not exist"))?;
    if fold.event.session_id.is_empty() {
        fold.head.programs = fold.head.programs.saturating_sub(1);
        outage::unlist(fold, &*existing)?;
    } else {
        let session = fold.session()?;
        session.programs = session.programs.saturating_sub(1);
        fold.record_use()?;
    }
    fold.rows.delete(RowKey::Program(
        fold.event.session_id.clone(),
        existing.id.clone(),
    ));
    Ok(())
}

/// An outage has postponed the program's expiry.
pub(super) fn extended(
    fold: &mut Fold<'_>,
    body: &stored::ProgramExtended,
) -> Result<(), RowsError> {
    let row = fold
        .rows
        .program("", &body.program_id)?
        .ok_or_else(|| fold.invalid_event("its program does not exist"))?;
    outage::extend(fold, &*row, body.deadline_ms)
}

/// After an outage, the time to live began again. List the program under its new deadline.
pub(super) fn renewed(fold: &mut Fold<'_>, program_id: &str) -> Result<(), RowsError> {
    let mut row = fold
        .rows
        .program("", program_id)?
        .ok_or_else(|| fold.invalid_event("its program does not exist"))?;
    outage::unlist(fold, &*row)?;
    Arc::make_mut(&mut row).updated_ms = fold.event.time_ms;
    fold.rows
        .put(row.deadline_key(row.own_deadline_ms()), Row::Deadline);
    let key = RowKey::Program(String::new(), row.id.clone());
    fold.rows.put(key, Row::Program(row));
    Ok(())
}
