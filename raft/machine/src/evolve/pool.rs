use super::Fold;
use crate::{PoolRow, Row, RowKey, RowsError, RowsExt, stored};

pub(super) fn put(fold: &mut Fold<'_>, body: &stored::PoolPut) -> Result<(), RowsError> {
    let existing = fold.rows.pool(&body.name)?;
    fold.head.pools += u64::from(existing.is_none());
    fold.head.pools_position = fold.event.position;
    let row = PoolRow {
        name: body.name.clone(),
        definition_json: body.definition_json.clone(),
        version: body.version,
        created_ms: existing.map_or(fold.event.time_ms, |existing| existing.created_ms),
        updated_ms: fold.event.time_ms,
    };
    fold.rows
        .put(RowKey::Pool(body.name.clone()), Row::Pool(row));
    Ok(())
}

pub(super) fn removed(fold: &mut Fold<'_>, name: &str) -> Result<(), RowsError> {
    fold.rows
        .pool(name)?
        .ok_or_else(|| fold.invalid_event("its pool does not exist"))?;
    fold.head.pools = fold.head.pools.saturating_sub(1);
    fold.head.pools_position = fold.event.position;
    fold.rows.delete(RowKey::Pool(name.to_owned()));
    Ok(())
}
