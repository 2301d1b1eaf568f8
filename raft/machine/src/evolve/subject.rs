use super::Fold;
use crate::{Row, RowKey, RowsError, RowsExt, SubjectRow, stored};

pub(super) fn put(fold: &mut Fold<'_>, body: &stored::SubjectPut) -> Result<(), RowsError> {
    if fold.rows.subject(&body.name)?.is_some() {
        return Err(fold.invalid_event("its subject has a key already"));
    }
    fold.head.subjects += 1;
    fold.head.subjects_position = fold.event.position;
    let row = SubjectRow {
        name: body.name.clone(),
        key_id: body.key_id.clone(),
        created_ms: fold.event.time_ms,
        erased_ms: 0,
    };
    fold.rows
        .put(RowKey::Subject(body.name.clone()), Row::Subject(row));
    Ok(())
}

pub(super) fn erased(fold: &mut Fold<'_>, name: &str) -> Result<(), RowsError> {
    let mut row = fold
        .rows
        .subject(name)?
        .ok_or_else(|| fold.invalid_event("its subject is not known"))?;
    row.erased_ms = fold.event.time_ms.max(1);
    fold.head.subjects_position = fold.event.position;
    fold.rows
        .put(RowKey::Subject(name.to_owned()), Row::Subject(row));
    Ok(())
}
