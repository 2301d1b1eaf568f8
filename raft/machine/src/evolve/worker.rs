use super::Fold;
use crate::{Binding, RowsError, stored};

pub(super) fn bound(fold: &mut Fold<'_>, body: &stored::WorkerBound) -> Result<(), RowsError> {
    let binding = Binding {
        node: body.node,
        worker: body.worker.clone(),
    };
    fold.session()?.bindings.insert(body.pool.clone(), binding);
    fold.record_use()
}

pub(super) fn unbound(fold: &mut Fold<'_>, pool: &str) -> Result<(), RowsError> {
    fold.session()?.bindings.remove(pool);
    fold.record_use()
}
