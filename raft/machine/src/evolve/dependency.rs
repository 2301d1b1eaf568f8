use std::sync::Arc;

use super::Fold;
use crate::{RowsError, stored};

pub(super) fn added(fold: &mut Fold<'_>, body: &stored::DependencyAdded) -> Result<(), RowsError> {
    let mut dependent = fold.variable(&body.from)?;
    Arc::make_mut(&mut dependent)
        .depends_on
        .insert(body.to.clone(), body.kind.clone());
    fold.put_variable(dependent);
    let mut source = fold.variable(&body.to)?;
    Arc::make_mut(&mut source)
        .dependents
        .insert(body.from.clone(), body.kind.clone());
    fold.put_variable(source);
    fold.record_use()
}

pub(super) fn removed(
    fold: &mut Fold<'_>,
    body: &stored::DependencyRemoved,
) -> Result<(), RowsError> {
    let mut dependent = fold.variable(&body.from)?;
    Arc::make_mut(&mut dependent).depends_on.remove(&body.to);
    fold.put_variable(dependent);
    let mut source = fold.variable(&body.to)?;
    Arc::make_mut(&mut source).dependents.remove(&body.from);
    fold.put_variable(source);
    fold.record_use()
}
