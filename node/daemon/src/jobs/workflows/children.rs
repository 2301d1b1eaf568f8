//! The jobs that a workflow depends on.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use snakepit_machine::{JobRow, JobRows as _, JobState, Payload, check_job_name};
use snakepit_storage::StateStore;

use super::take_entry;
use crate::failure::Failure;
use crate::jobs::Jobs;
use crate::jobs::entry::Entry;
use crate::jobs::outline::journal_positions;
use crate::jobs::read::submit_event_at;
use crate::replica::events::event_at;
use crate::request::RequestContext;

/// Maximum number of children in a response.
const CHILDREN_MAX: usize = 5_000;

impl Jobs {
    /// Moves each awaited job on to its latest retry, but never to another job that has taken its name. The local rows have
    /// every retry that came before the workflow's attempt.
    pub(super) async fn follow_retries(
        &self,
        parent: &JobRow,
        mut awaited: BTreeMap<String, u64>,
    ) -> Result<BTreeMap<String, u64>, Failure> {
        let session_id = parent.session_id.clone();
        let read = self.replica.read_view(move |state, rows| {
            for (name, pinned) in &mut awaited {
                if *pinned > 0
                    && check_job_name(name).is_ok()
                    && let Some(latest) = rows.job(&session_id, name)?
                    && repeats(state, latest.submitted, *pinned)?
                {
                    *pinned = latest.submitted;
                }
            }
            Ok(awaited)
        });
        read.await
    }

    /// The ids of the jobs that a workflow has submitted or awaited.
    pub(in crate::jobs) async fn children(
        &self,
        context: &RequestContext,
        job: Arc<JobRow>,
    ) -> Result<Vec<String>, Failure> {
        let may_read_values = self.check_may_read_values(context, &job).is_ok();
        let key = self.key_unless_erased(context, &job).await?;
        let read = self.replica.read_view(move |state, rows| {
            let mut ids = BTreeSet::new();
            for position in journal_positions(state, rows, &job)?.into_iter().rev() {
                let entry = take_entry(&mut event_at(state, position)?, key.as_deref())?;
                let awaited = entry.wait.iter().flat_map(|wait| wait.jobs.keys());
                for name in entry.children.keys().chain(awaited) {
                    let child = rows.job(&job.session_id, name)?;
                    let child = child.filter(|child| child.state() != JobState::Succeeded);
                    ids.extend(child.map(|child| child.id()));
                }
                if may_read_values {
                    let entry = Entry::decode(&entry, &job.session_id);
                    ids.extend(entry.dependencies_outside(&job.session_id));
                }
                if ids.len() >= CHILDREN_MAX {
                    break;
                }
            }
            Ok(ids.into_iter().take(CHILDREN_MAX).collect())
        });
        read.await
    }
}

/// Whether only retries lead from the job that was submitted at `original` to the one at `submitted`.
fn repeats(state: &StateStore, mut submitted: u64, original: u64) -> io::Result<bool> {
    while submitted > original {
        submitted = match submit_event_at(state, submitted)?.retried {
            0 => 0,
            end => match event_at(state, end)?.payload {
                Payload::JobEnded(end) => end.submitted,
                _ => 0,
            },
        };
    }
    Ok(submitted == original)
}
