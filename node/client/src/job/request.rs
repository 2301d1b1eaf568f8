//! What a submit says about a job.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value as Json;
use snakepit_proto::session::Submit;
use uuid::Uuid;

use crate::ClientError;
use crate::error::Result;
use crate::json::anys_from_json;

/// A job to submit. Options that are `None` come from the tool.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobRequest {
    /// Name of the tool.
    pub tool: String,
    /// Session of the job; empty for none.
    pub session: String,
    /// Empty for a random name. If the session has an equal job with this name, also an ended one, nothing happens.
    pub name: String,
    /// Parameters.
    pub parameters: BTreeMap<String, Json>,
    /// Metadata for the tool.
    pub metadata: BTreeMap<String, String>,
    /// Pool that must run the job; empty for any pool with the tool.
    pub pool: String,
    /// Cancel the job with this name, and submit this one in its place.
    pub replace: bool,
    /// Time from the submit to the earliest start.
    pub delay: Duration,
    /// The earliest start, milliseconds since 1970; 0 for none.
    pub start_at_ms: u64,
    /// The times of its runs, such as `30 2 * * * Europe/Berlin`; empty if it runs once. It needs a name.
    pub cron: String,
    /// Names of jobs of the same session that must end first.
    pub when_ended: Vec<String>,
    /// Whether the job starts again if its worker or node is lost.
    pub idempotent: Option<bool>,
    /// Further attempts after an exception or a time limit.
    pub retries: Option<u32>,
    /// The first pause before a retry. It doubles each time.
    pub retry_delay: Option<Duration>,
    /// Time limit of one attempt.
    pub timeout: Option<Duration>,
}

impl JobRequest {
    /// The message. It has a name, so that all attempts to send it mean the same job.
    pub(crate) fn into_message(self) -> Result<Submit> {
        let name = match self.name.as_str() {
            "" if !self.cron.is_empty() || self.replace => {
                return Err(ClientError::Invalid(
                    "the job has no name; hint: cron jobs and jobs that replace another job need a name"
                        .into(),
                ));
            }
            // Lists are sorted by name, and these names begin with their time.
            "" => Uuid::now_v7().simple().to_string(),
            _ => self.name,
        };
        let (parameters, binary_parameters) = anys_from_json(self.parameters);
        Ok(Submit {
            name,
            tool: self.tool,
            parameters,
            binary_parameters,
            metadata: self.metadata,
            pool: self.pool,
            replace: self.replace,
            delay_ms: millis(self.delay),
            start_at_ms: self.start_at_ms,
            cron: self.cron,
            when_ended: self.when_ended,
            idempotent: self.idempotent,
            retries: self.retries,
            retry_delay_ms: self.retry_delay.map(millis),
            timeout_ms: self.timeout.map(millis),
            ..Submit::default()
        })
    }
}

/// A duration in milliseconds. It is rounded up, so that nothing happens early.
pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_jobs_that_nobody_must_find_again_get_a_random_name() {
        let name = |job: JobRequest| job.into_message().map(|submit| submit.name);
        let random = || name(JobRequest::default()).unwrap();
        assert!(random() < random());
        let cron = JobRequest {
            cron: "* * * * *".into(),
            ..JobRequest::default()
        };
        let replacing = JobRequest {
            replace: true,
            ..JobRequest::default()
        };
        for mut job in [cron, replacing] {
            assert_eq!(name(job.clone()).unwrap_err().kind(), "invalid");
            job.name = "nightly".into();
            assert_eq!(name(job).unwrap(), "nightly");
        }
    }
}
