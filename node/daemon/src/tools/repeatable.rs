//! Decides whether a version of a tool may run a job more than once.

use snakepit_client::WAITS_FOR_REPEATABLE_CODE;
use snakepit_machine::stored::JobOptions;
use snakepit_machine::{JobRow, JobRows as _, JobState};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::session::Job;

use super::Catalog;
use crate::failure::Failure;
use crate::jobs::{CurrentTools, JobExt as _};

/// `spec` is `None` for an adapter that accepts any tool.
pub(crate) fn is_repeatable(spec: Option<&ToolSpec>, options: &JobOptions) -> bool {
    let is_marked = |key: &str| {
        let value = spec.and_then(|spec| spec.metadata.get(key));
        value.is_some_and(|value| value == "true")
    };
    let durable = spec.and_then(|spec| spec.durable).unwrap_or_default();
    spec.is_some_and(|spec| spec.atomic)
        || is_marked("snakepit.workflow")
        || options.retries.unwrap_or(durable.retries) > 0
        || options.idempotent.unwrap_or(is_marked("idempotent"))
}

impl Catalog {
    /// Gives a reason to the ready jobs whose retry none of the connected versions may run.
    pub(super) async fn explain_stranded_retries(&self, jobs: &mut [Job]) -> Result<(), Failure> {
        let may_be_retry = |job: &&mut Job| job.is_in(JobState::Ready) && job.attempt > 0;
        let jobs = Vec::from_iter(jobs.iter_mut().filter(may_be_retry));
        if jobs.is_empty() {
            return Ok(());
        }
        let ids = Vec::from_iter(jobs.iter().map(|job| job.id()));
        let read = self.replica.read_view(move |_, rows| {
            let found = ids.iter().map(|id| rows.open_job(&id.session, &id.name));
            Ok(found.collect::<Result<Vec<_>, _>>()?)
        });
        for (job, row) in jobs.into_iter().zip(read.await?) {
            let versions = row
                .filter(|row| row.is_retry())
                .map(|row| self.repeatability(&row));
            if versions.is_some_and(|it| !it.is_empty() && !it.contains(&true)) {
                job.reason = format!(
                    "{WAITS_FOR_REPEATABLE_CODE}, because an attempt has failed or was lost, and the current {} declares neither retries nor idempotent; hint: bring back the code that does, or cancel the job, and retry it with --force if that is harmless",
                    job.tool
                );
            }
        }
        Ok(())
    }

    /// For each version that could get a job, whether it may repeat it.
    fn repeatability(&self, job: &JobRow) -> Vec<bool> {
        let versions = self.versions(&job.tool, &job.pool, |tool| {
            is_repeatable(tool.spec, &job.options)
        });
        let versions = versions.into_iter().filter(|it| it.takes_job());
        versions.map(|it| it.value).collect()
    }
}

impl CurrentTools for Catalog {
    fn has_renamed(&self, job: &JobRow, new_tool: &str) -> bool {
        self.is_renamed(job, new_tool)
    }

    fn has_unrepeatable_code(&self, job: &JobRow) -> bool {
        self.repeatability(job).contains(&false)
    }
}
