//! Jobs for the liveness check: whatever the fault, the healthy nodes must finish them.

use snakepit_machine::{Body, CommitJobs, JobRows as _};

use super::tools::Tool;
use super::{SESSION, empty_commit};
use crate::clients::{create, propose};
use crate::world::World;

/// Submit jobs that will be running, or become ready, while the fault lasts. A stuck serial job would hold up the next one.
pub async fn submit(world: &World) -> Result<(), String> {
    let created = propose(world, "session-of-jobs", create(SESSION)).await;
    created.ok_or("the session of jobs was not created")??;
    let plan = [
        (Tool::Turn, 0),
        (Tool::Turn, 0),
        (Tool::Count, 1_000),
        (Tool::Count, 2_000),
    ];
    let jobs = plan.map(|(tool, delay_ms)| {
        let mut job = tool.job(world.jobs.new_name());
        job.delay_ms = delay_ms;
        job
    });
    let body = Body::CommitJobs(CommitJobs {
        commit: empty_commit(),
        submit: jobs.into(),
        end: None,
    });
    let submitted = propose(world, "submit-probes", body).await;
    submitted
        .ok_or("the first jobs were not submitted")?
        .map(drop)
}

/// Whether a node that has applied their submit has seen them all end.
pub fn have_ended(world: &World, node: u64) -> bool {
    let state = world.machines()[&node].state.clone();
    state
        .read(|rows| rows.session_jobs(SESSION))
        .is_ok_and(|jobs| jobs.open == 0)
}
