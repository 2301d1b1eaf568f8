use super::Fold;
use crate::{Row, RowKey};

pub(super) fn ended(fold: &mut Fold<'_>) {
    fold.rows
        .put(RowKey::OutageEnd, Row::OutageEnd(fold.event.time_ms));
}
