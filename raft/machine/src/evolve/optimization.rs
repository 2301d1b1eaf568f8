use std::sync::Arc;

use super::Fold;
use crate::{Lock, RowsError, stored};

pub(super) fn started(
    fold: &mut Fold<'_>,
    body: &stored::OptimizationStarted,
) -> Result<(), RowsError> {
    let mut variable = fold.variable(&body.name)?;
    let row = Arc::make_mut(&mut variable);
    // Renewing a lock does not change its owner.
    let (started_ms, principal) = match row.lock.take() {
        Some(lock) if body.renewed => (lock.started_ms, lock.principal),
        _ => (fold.event.time_ms, fold.event.principal.name.clone()),
    };
    row.lock = Some(Lock {
        optimization_id: body.optimization_id.clone(),
        optimizer_id: body.optimizer_id.clone(),
        principal,
        config: body.config.clone(),
        started_ms,
        renewed_ms: fold.event.time_ms,
        lease_ms: body.lease_ms,
    });
    fold.put_variable(variable);
    fold.session()?.locked.insert(body.name.clone());
    fold.record_use()
}

pub(super) fn stopped(fold: &mut Fold<'_>, name: &str) -> Result<(), RowsError> {
    let mut row = fold.variable(name)?;
    Arc::make_mut(&mut row).lock = None;
    fold.put_variable(row);
    fold.session()?.locked.remove(name);
    fold.record_use()
}
