//! The filters of job lists that need only a job's message.

use snakepit_machine::wording::without_hint;
use snakepit_machine::{JobState, glob};
use snakepit_proto::session::{Job, ListJobsRequest};

use crate::sender_filter::is_user;

/// A job must match all fields that are set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobFilter {
    /// The job's principal or its first submitter is `user` or `user/…`.
    pub user: String,
    /// A glob pattern for the whole name.
    pub name: String,
    /// Text that the reason contains, in any case.
    pub reason: String,
    /// The earliest end of a finished job, or submit of an open one; milliseconds since 1970.
    pub since_ms: u64,
    /// The first such time that is too late.
    pub until_ms: u64,
}

impl JobFilter {
    /// Whether a job passes.
    pub fn matches(&self, job: &Job) -> bool {
        let reason = without_hint(&job.reason).to_lowercase();
        self.matches_without_reason(job) && reason.contains(&self.reason.to_lowercase())
    }

    /// Whether a job passes, whatever its reason is.
    pub fn matches_without_reason(&self, job: &Job) -> bool {
        let is_open = JobState::from_name(&job.state).is_some_and(JobState::is_open);
        let time_ms = if is_open {
            job.submitted_ms
        } else {
            job.ended_ms
        };
        (is_user(&self.user, &job.principal) || is_user(&self.user, &job.first_principal))
            && (self.name.is_empty() || glob::matches(&self.name, &job.name))
            && self.since_ms <= time_ms
            && (self.until_ms == 0 || time_ms < self.until_ms)
    }
}

impl From<&ListJobsRequest> for JobFilter {
    fn from(request: &ListJobsRequest) -> Self {
        Self {
            user: request.user.clone(),
            name: request.name.clone(),
            reason: request.reason.clone(),
            since_ms: request.since_ms,
            until_ms: request.until_ms,
        }
    }
}
