use std::sync::Arc;

use super::Fold;
use crate::{PoolReleases, Release, RolloutOutcome, Row, RowKey, RowsError, RowsExt as _, stored};

pub(super) fn staged(fold: &mut Fold<'_>, body: &stored::ReleaseStaged) -> Result<(), RowsError> {
    let event = fold.event;
    change(fold, &body.pool, |releases, _| {
        let is_same = |it: &&Release| it.digest == body.digest && it.size == body.size;
        let parts = releases.all().find(is_same).map(|it| it.parts.clone());
        releases.candidate = Some(Release {
            rollout: body.rollout.clone(),
            digest: body.digest.clone(),
            size: body.size,
            definition_json: body.definition_json.clone(),
            git_commit: body.git_commit.clone(),
            git_dirty: body.git_dirty,
            staged: event.position,
            updated_ms: event.time_ms,
            parts: parts.unwrap_or_default(),
        });
        Some(())
    })
}

pub(super) fn part_put(
    fold: &mut Fold<'_>,
    body: &stored::ReleasePartPut,
) -> Result<(), RowsError> {
    let event = fold.event;
    let part = Row::ReleasePart(body.data.clone());
    fold.rows.put(RowKey::ReleasePart(event.position), part);
    change(fold, &body.pool, |releases, _| {
        let candidate = releases.candidate.as_mut()?;
        candidate.parts.push(event.position);
        candidate.updated_ms = event.time_ms;
        Some(())
    })
}

pub(super) fn ended(fold: &mut Fold<'_>, body: &stored::RolloutEnded) -> Result<(), RowsError> {
    let position = fold.event.position;
    change(fold, &body.pool, |releases, last_ended| {
        let candidate = releases.candidate.take()?;
        *last_ended = position;
        if body.outcome == RolloutOutcome::Deployed.name() {
            let replaced = releases.current.take();
            if let Some(replaced) = replaced.filter(|it| it.digest != candidate.digest) {
                releases.previous = Some(replaced);
            }
            releases.current = Some(candidate);
        }
        Some(())
    })
}

pub(super) fn pool_removed(fold: &mut Fold<'_>, pool: &str) -> Result<(), RowsError> {
    if !fold.rows.releases()?.pools.contains_key(pool) {
        return Ok(());
    }
    change(fold, pool, |releases, _| {
        *releases = PoolReleases::default();
        Some(())
    })
}

/// Change the releases of a pool and `last_ended`. Then delete the parts that none of them needs any more.
fn change(
    fold: &mut Fold<'_>,
    pool: &str,
    change: impl FnOnce(&mut PoolReleases, &mut u64) -> Option<()>,
) -> Result<(), RowsError> {
    let mut row = Arc::unwrap_or_clone(fold.rows.releases()?);
    let mut releases = row.pools.remove(pool).unwrap_or_default();
    let before = releases.parts();
    change(&mut releases, &mut row.last_ended)
        .ok_or_else(|| fold.invalid_event("its pool has no candidate"))?;
    for position in before.difference(&releases.parts()) {
        fold.rows.delete(RowKey::ReleasePart(*position));
    }
    if releases != PoolReleases::default() {
        row.pools.insert(pool.to_owned(), releases);
    }
    fold.head.pools_position = fold.event.position;
    fold.rows.put(RowKey::Releases, Row::Releases(row.into()));
    Ok(())
}
