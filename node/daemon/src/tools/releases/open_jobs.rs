//! Warns about unfinished jobs whose arguments a new release would reject.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use snakepit_machine::{EntryPhase, JobRow, JobRows as _, Payload, ToolJobsRow};
use snakepit_pool::{PoolView, Pools};
use snakepit_proto::bridge::ToolSpec;
use snakepit_storage::StateStore;

use crate::jobs::{Jobs, Parameters};
use crate::replica::Replica;
use crate::replica::events::event_at;

const PAGE_JOBS: usize = 1_000;

/// Returns a warning for each of `tools` that would reject an unfinished job. Jobs are only read for tools that accept
/// fewer arguments than before.
pub(super) async fn warnings(
    replica: &Replica,
    jobs: &Jobs,
    pools: &Pools,
    pool: &str,
    tools: &[ToolSpec],
) -> Vec<String> {
    let stricter_tools = tools.iter().filter_map(|spec| {
        let counts = replica.state.rows().tool_jobs(&spec.name).ok()?;
        let new_parameters =
            Parameters::from_spec(spec).filter(|_| counts != ToolJobsRow::default())?;
        let read = |pool: &dyn PoolView| Parameters::from_spec(pool.provider(&spec.name)?.spec?);
        let old_parameters = pools.read_pool(pool, read).flatten();
        (!old_parameters
            .is_some_and(|old_parameters| new_parameters.is_compatible_with(&old_parameters)))
        .then_some((spec.name.as_str(), new_parameters))
    });
    let mut stricter_tools: BTreeMap<_, _> = stricter_tools.collect();
    let (mut messages, mut last) = (Vec::new(), None);
    while !stricter_tools.is_empty() {
        let read = replica.read_blocking(move |state| Ok(page(state, last)?));
        let page = read.await.unwrap_or_default();
        for job in &page {
            // A running job finishes on its old worker.
            let will_start = job.attempt_id().is_none() || !job.cron.is_empty();
            if will_start
                && ["", pool].contains(&job.pool.as_str())
                && let Some(parameters) = stricter_tools.get(job.tool.as_str())
                && let Ok(arguments) = jobs.load_arguments(job).await
                && let Some((problem, _)) =
                    parameters.find_mismatch(&arguments, !job.without_session)
                && !has_restarted(replica, job.clone()).await
            {
                let (tool, id) = (job.tool.as_str(), job.id());
                messages.push(format!(
                    "in this release, the tool {tool} {problem}, so unfinished jobs such as {id} will fail"
                ));
                stricter_tools.remove(tool);
            }
        }
        last = page.get(PAGE_JOBS - 1).cloned();
        if last.is_none() {
            break;
        }
    }
    messages
}

/// Whether a workflow has replaced the arguments of its submit. The replay checks the new ones.
async fn has_restarted(replica: &Replica, job: Arc<JobRow>) -> bool {
    let read = replica.read_view(move |state, rows| {
        let Some(&first) = rows.journal(&job.session_id, &job.name)?.first() else {
            return Ok(false);
        };
        let payload = event_at(state, first)?.payload;
        Ok(matches!(payload, Payload::JobEntryRecorded(entry) if entry.phase == EntryPhase::Restart.name()))
    });
    read.await.unwrap_or_default()
}

fn page(state: &StateStore, after: Option<Arc<JobRow>>) -> io::Result<Vec<Arc<JobRow>>> {
    let after = after.as_ref().map(|job| (&*job.session_id, &*job.name));
    state.with_view(|rows| rows.open_jobs(None, after)?.take(PAGE_JOBS).collect())
}
