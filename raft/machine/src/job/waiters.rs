//! Finds the dependents of a job that still wait for it.
//!
//! A cancelled job stays among the dependents of the jobs that it has awaited, because they can be thousands. It is dropped
//! from a list when that is full.

use std::collections::BTreeMap;

use super::read::JobRows as _;
use super::rows::{Dependent, JobRow};
use crate::{JOB_DEPENDENTS_MAX, Rows, RowsError};

/// Remembers which dependents are open, because the jobs that one submit awaits often have the same.
#[derive(Default)]
pub(crate) struct Waiters {
    is_open: BTreeMap<Dependent, bool>,
}

impl Waiters {
    /// The dependents that a job keeps when it gets another one.
    pub(crate) fn of<R: Rows>(
        &mut self,
        rows: &R,
        job: &JobRow,
    ) -> Result<Vec<Dependent>, RowsError> {
        if job.dependents.len() < JOB_DEPENDENTS_MAX {
            return Ok(job.dependents.clone());
        }
        let mut kept = Vec::new();
        for dependent in &job.dependents {
            if !self.is_open.contains_key(dependent) {
                let row = rows.open_job(&job.session_id, &dependent.name)?;
                let is_open = row.is_some_and(|row| row.submitted == dependent.submitted);
                self.is_open.insert(dependent.clone(), is_open);
            }
            if self.is_open.get(dependent) == Some(&true) {
                kept.push(dependent.clone());
            }
        }
        Ok(kept)
    }

    /// Number of rows that were read so far.
    pub(crate) fn known(&self) -> usize {
        self.is_open.len()
    }
}
