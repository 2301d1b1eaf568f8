//! The steps of a job follow it: into the epoch of its end, so that both are deleted together, and back when it is retried.

use std::sync::Arc;

use super::{Jobs, invalid_event};
use crate::job_lookup::journal_page_key;
use crate::job_signals::{may_be_run, record_consumption};
use crate::{JobRows as _, OPEN_EPOCH, Row, RowKey, RowsError, stored};

impl Jobs<'_> {
    pub(in crate::evolve) fn step_stored(
        &mut self,
        body: &stored::JobStepStored,
    ) -> Result<(), RowsError> {
        let (event, name) = (self.event, &body.name);
        let session_id = &event.session_id;
        let job = self.rows.open_job(session_id, name)?;
        let job = job.ok_or_else(|| invalid_event(event, "its job is not open"))?;
        let steps = self.rows.job_steps(session_id, OPEN_EPOCH, name)?;
        let mut steps = steps.unwrap_or_default();
        Arc::make_mut(&mut steps).insert(body.digest.clone(), event.position);
        let key = RowKey::JobSteps(session_id.clone(), OPEN_EPOCH, name.clone());
        self.rows.put(key, Row::JobSteps(steps));
        let wait = (&*body.variable, &*body.by);
        record_consumption(self.rows, event, wait, body.event, may_be_run(&job))
    }

    /// Move the steps or the journal of a job to another epoch. Without one, delete them.
    pub(super) fn move_steps(
        &mut self,
        name: &str,
        from: u64,
        to: Option<u64>,
    ) -> Result<(), RowsError> {
        let session_id = &self.event.session_id;
        let key = |epoch| RowKey::JobSteps(session_id.clone(), epoch, name.to_owned());
        if let Some(Row::Workflow(workflow)) = self.move_row(key(from), to.map(key))? {
            for page in 0..workflow.full_pages() {
                let key = |epoch| journal_page_key(session_id, epoch, name, page);
                self.move_row(key(from), to.map(key))?;
            }
        }
        Ok(())
    }

    fn move_row(&mut self, from: RowKey, to: Option<RowKey>) -> Result<Option<Row>, RowsError> {
        let row = self.rows.get(&from)?;
        if let Some(row) = &row {
            self.rows.delete(from);
            if let Some(to) = to {
                self.rows.put(to, row.clone());
            }
        }
        Ok(row)
    }
}
