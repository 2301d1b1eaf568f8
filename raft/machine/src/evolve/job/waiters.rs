//! The index of the jobs that wait for a variable. A write makes them ready without an event of their own, just as the end of
//! a job releases its dependents.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Fold, Jobs, change};
use crate::{JobRows as _, Row, RowKey, RowsError, glob};

/// Wake the jobs that wait for the event's principal to write a variable.
pub(in crate::evolve) fn wake_waiters(
    fold: &mut Fold<'_>,
    variable: &str,
) -> Result<(), RowsError> {
    let event = fold.event;
    if !fold.wakes_jobs {
        return Ok(());
    }
    let Some(waiters) = fold.rows.job_waiters(&event.session_id, variable)? else {
        return Ok(());
    };
    let woken = waiters
        .iter()
        .filter(|(_, by)| glob::matches(by, &event.principal.name));
    let names: Vec<_> = woken.map(|(name, _)| name.clone()).collect();
    // Without this reference, the row can change in place.
    drop(waiters);
    change(fold, |jobs| {
        names.iter().try_for_each(|name| {
            if jobs.rows.workflow(&event.session_id, name)?.is_some() {
                return jobs.signal_workflow(name, variable);
            }
            let job = jobs.take(name)?;
            jobs.leave(&job)?;
            jobs.wait_for_turn(job)
        })
    })
}

impl Jobs<'_> {
    /// Add jobs to the waiters of a variable, or remove them.
    pub(super) fn change_waiters(
        &mut self,
        variable: &str,
        apply: impl FnOnce(&mut BTreeMap<String, String>),
    ) -> Result<(), RowsError> {
        let key = RowKey::JobWaiters(self.event.session_id.clone(), variable.to_owned());
        self.change_waiters_at(key, apply)
    }

    pub(super) fn change_waiters_at(
        &mut self,
        key: RowKey,
        apply: impl FnOnce(&mut BTreeMap<String, String>),
    ) -> Result<(), RowsError> {
        let mut waiters = match self.rows.take(&key)? {
            Some(Row::JobWaiters(waiters)) => waiters,
            _ => Arc::default(),
        };
        apply(Arc::make_mut(&mut waiters));
        match waiters.is_empty() {
            true => self.rows.delete(key),
            false => self.rows.put(key, Row::JobWaiters(waiters)),
        }
        Ok(())
    }
}
