//! Explains the wait of the jobs that workers of 0.10.0 may not run.

use std::collections::BTreeMap;

use snakepit_client::WAITS_FOR_NEWER_WORKER;
use snakepit_machine::{JobRows as _, JobState};
use snakepit_pool::is_earlier_version;
use snakepit_proto::session::Job;

use super::Catalog;
use crate::failure::Failure;
use crate::jobs::{JobExt as _, needs_current_worker};

impl Catalog {
    /// Gives a reason to the ready jobs that may have begun under the current rules, if their tool has only such workers.
    pub(super) async fn explain_earlier_workers(&self, jobs: &mut [Job]) -> Result<(), Failure> {
        let mut by_tool = BTreeMap::new();
        let may_be_stranded = |job: &&mut Job| {
            let key = (job.tool.clone(), job.pool.clone());
            let find = || self.has_only_earlier_workers(&job.tool, &job.pool);
            job.is_in(JobState::Ready) && *by_tool.entry(key).or_insert_with(find)
        };
        let jobs = Vec::from_iter(jobs.iter_mut().filter(may_be_stranded));
        if jobs.is_empty() {
            return Ok(());
        }
        let ids = Vec::from_iter(jobs.iter().map(|job| job.id()));
        let read = self.replica.read_view(move |state, rows| {
            let is_stranded = |row: &_| needs_current_worker(state, rows, row).unwrap_or(false);
            let found = ids.iter().map(|id| rows.open_job(&id.session, &id.name));
            let stranded = found.map(|row| Ok(row?.as_deref().is_some_and(is_stranded)));
            stranded.collect::<Result<Vec<_>, Failure>>()
        });
        for (job, _) in jobs.into_iter().zip(read.await?).filter(|it| it.1) {
            job.reason = format!(
                "{WAITS_FOR_NEWER_WORKER}, because it began on one or was retried under this release, and the workers of 0.10.0 could misread its steps or repeat their effects; hint: start a worker of {} with snakepit-cluster {}",
                job.tool,
                env!("CARGO_PKG_VERSION")
            );
        }
        Ok(())
    }

    fn has_only_earlier_workers(&self, tool: &str, pool: &str) -> bool {
        let mut versions = self.versions(tool, pool, |_| ());
        versions.retain(super::Version::takes_job);
        !versions.is_empty() && versions.iter().all(|it| is_earlier_version(it.id))
    }
}
