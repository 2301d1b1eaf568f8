//! Reports how applied entries changed jobs, so that the node doesn't have to scan rows or decode events: changed open jobs,
//! queues, timers, attempts and pauses go to a listener, and ended jobs are counted for the metrics.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

use snakepit_machine::{Changes, JobOutcome, Payload, Postponement, Row, RowKey};

use crate::sync::lock;
use crate::traits::JobListener;

/// The listener of one store, if it has one.
#[derive(Default)]
pub(crate) struct ListenerSlot(Mutex<Option<JobListener>>);

impl ListenerSlot {
    pub(crate) fn set(&self, listener: JobListener) {
        *lock(&self.0) = Some(listener);
    }

    /// Pass on the result of [`watched_rows`]. The rows must already be written.
    pub(crate) fn tell(&self, rows: &[(RowKey, Option<Row>)]) {
        if !rows.is_empty()
            && let Some(listener) = &*lock(&self.0)
        {
            listener(rows);
        }
    }
}

impl fmt::Debug for ListenerSlot {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ListenerSlot").finish_non_exhaustive()
    }
}

/// The changes that a listener gets. No prefix covers these rows, so they are only deleted one by one.
pub(crate) fn watched_rows(changes: &Changes) -> Vec<(RowKey, Option<Row>)> {
    let rows = changes.rows.iter().filter(|(key, _)| {
        matches!(
            key,
            RowKey::Job(..)
                | RowKey::Ready(_)
                | RowKey::JobTimer(..)
                | RowKey::Attempt(_)
                | RowKey::ToolJobs(_)
                | RowKey::Pauses
        )
    });
    rows.map(|(key, row)| (key.clone(), row.clone())).collect()
}

/// Maximum number of counters. Callers choose the tool names, and the counters might never be read.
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
