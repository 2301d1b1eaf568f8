use super::Fold;
use crate::{BackupRow, Row, RowKey, RowsError, SegmentRow, stored};

pub(super) fn archived(
    fold: &mut Fold<'_>,
    body: &stored::EventsArchived,
) -> Result<(), RowsError> {
    if body.first != fold.head.archived + 1
        || body.last < body.first
        || body.last >= fold.event.position
    {
        return Err(fold.invalid_event("its range does not follow the last archived event"));
    }
    fold.head.archived = body.last;
    let row = SegmentRow {
        first: body.first,
        last: body.last,
        root: body.root.clone(),
        hash: body.hash.clone(),
        archived_ms: fold.event.time_ms,
    };
    fold.rows
        .put(RowKey::Segment(body.first), Row::Segment(row));
    Ok(())
}

pub(super) fn backed_up(fold: &mut Fold<'_>, position: u64) -> Result<(), RowsError> {
    if position >= fold.event.position {
        return Err(fold.invalid_event("it is about later events"));
    }
    let row = BackupRow {
        position,
        time_ms: fold.event.time_ms,
    };
    fold.rows.put(RowKey::Backup, Row::Backup(row));
    Ok(())
}

pub(super) fn restored(fold: &mut Fold<'_>, body: &stored::ClusterRestored) {
    // Only the new node is a member. The next change of the nodes begins with the members.
    fold.rows.delete(RowKey::Nodes);
    // Earlier backups have the old log, and are about to be deleted.
    let has_rewritten = |last: &stored::Removal| last.old_size >= body.position;
    if body.removals.last().is_some_and(has_rewritten) {
        fold.rows.delete(RowKey::Backup);
    }
}
