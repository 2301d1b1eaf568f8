//! Counts the jobs that end, so that the metrics of a node need not decode its events.

use std::collections::BTreeMap;
use std::sync::Mutex;

use snakepit_machine::{JobOutcome, Payload, Postponement};

use crate::sync::lock;

/// Maximum number of different counts. Callers choose the names of tools, and nobody may take the counts.
const COUNTS_MAX: usize = 4_096;

/// The tool and the outcome of a job, or of one run of a cron job.
pub(crate) type JobEnd = (String, JobOutcome);

/// The end that an event records.
pub(crate) fn job_end(payload: &Payload) -> Option<JobEnd> {
    match payload {
        Payload::JobEnded(body) => Some((body.tool.clone(), JobOutcome::from_name(&body.outcome)?)),
        Payload::JobPostponed(body) if body.why == Postponement::Cron.name() => {
            let outcome = match body.call_outcome.as_str() {
                "ok" => JobOutcome::Succeeded,
                _ => JobOutcome::Failed,
            };
            Some((body.tool.clone(), outcome))
        }
        _ => None,
    }
}

/// The numbers of ends since they were last taken.
#[derive(Debug, Default)]
pub(crate) struct JobEnds(Mutex<BTreeMap<JobEnd, u64>>);

impl JobEnds {
    pub(crate) fn add(&self, ends: Vec<JobEnd>) {
        if ends.is_empty() {
            return;
        }
        let mut counts = lock(&self.0);
        for end in ends {
            if counts.len() < COUNTS_MAX || counts.contains_key(&end) {
                *counts.entry(end).or_default() += 1;
            }
        }
    }

    pub(crate) fn take(&self) -> BTreeMap<JobEnd, u64> {
        std::mem::take(&mut *lock(&self.0))
    }
}
