//! A rolling update of a fleet: two workers have the old code, and one has the new.
//!
//! Jobs must reach the code that accepts them without delay, also behind a backlog for the other version, and at their tool's full
//! rate. A retry must only go to code that may run again.

use std::time::Duration;

use futures_util::future::try_join_all;
use simulated_raft::simulation::sleep;
use snakepit_machine::{JobPlace, JobRows as _};
use snakepit_pool::model::Code::{self, New, Old};
use snakepit_pool::model::{FOREVER, Tool, Work};

use super::runner::Job;
use super::{Cluster, Layout, ms};
use crate::world::lock;

pub(super) const SCENARIOS: usize = 4;
/// How long a job may take to reach its code.
const DETOUR_MAX: Duration = ms(250);

pub(super) async fn run(seed: u64, scenario: usize) -> Result<Cluster, String> {
    let codes: [&[Code]; 3] = match scenario % 2 {
        0 => [&[Old], &[Old], &[New]],
        _ => [&[Old, New], &[], &[Old]],
    };
    let (rate, is_predictable) = (if scenario < 2 { 0 } else { 5 }, scenario.is_multiple_of(3));
    let cluster = Cluster::start(
        seed,
        Layout {
            rate,
            ..Layout::fleet(codes, 2)
        },
    )
    .await?;
    let job = |number, tool, duration, needs| {
        let work = Work {
            tool,
            duration,
            crashes: false,
        };
        Job {
            needs,
            is_predictable,
            ..Job::new("ann", number, work, cluster.nodes[0].clock.now())
        }
    };
    if rate > 0 {
        let jobs = Vec::from_iter((0..40).map(|it| job(it, Tool::Slow, ms(10), Some(New))));
        start_within(&cluster, &jobs, ms(11_000)).await?;
        return Ok(cluster);
    }
    let raising = (0..20).map(|it| Job {
        raises: true,
        ..job(it, Tool::Slow, ms(10), None)
    });
    try_join_all(raising.map(|job| cluster.run_job(job, 0))).await?;
    for job in lock(&cluster.jobs).values() {
        let codes = Vec::from_iter(job.runs.iter().map(|it| it.0));
        if codes != [Old] && codes != [New; 3] {
            return Err(format!("job {} has run on {codes:?}", job.name));
        }
    }
    for number in 20..40 {
        let needs = Some([New, New, Old][number % 3]);
        start_within(
            &cluster,
            &[job(number, Tool::Slow, ms(10), needs)],
            DETOUR_MAX,
        )
        .await?;
    }
    // Its first attempt raises while the rollback below drains its worker.
    let stranded = Job {
        raises: true,
        ..job(50, Tool::Slow, ms(5_000), Some(New))
    };
    start_within(&cluster, std::slice::from_ref(&stranded), DETOUR_MAX).await?;
    let backlog = Vec::from_iter((100..160).map(|it| job(it, Tool::Wait, FOREVER, Some(New))));
    submit(&cluster, &backlog).await?;
    let others = Vec::from_iter((200..205).map(|it| job(it, Tool::Wait, ms(10), None)));
    // The old workers may have to try the whole backlog first.
    start_within(&cluster, &others, ms(3_000)).await?;
    // After a rollback, the rest of the backlog must fail instead of waiting forever.
    for node in cluster.nodes.iter() {
        node.update(|pool| pool.remove_workers(New));
    }
    sleep(ms(5_000)).await;
    let state = cluster.world.machines()[&1].state.clone();
    // The old code must not repeat the attempt that has failed with the new one.
    match state.read(|rows| rows.job(stranded.user, &stranded.name)) {
        Ok(Some(row)) if row.place == JobPlace::Ready => {}
        row => {
            return Err(format!(
                "a retry hasn't waited for repeatable code: {row:?}"
            ));
        }
    }
    match state.read(|rows| rows.tool_jobs("Wait")) {
        Ok(jobs) if jobs.ready == 0 => Ok(cluster),
        jobs => Err(format!("jobs wait for a version that has gone: {jobs:?}")),
    }
}

/// Some seeds allow only small messages.
async fn submit(cluster: &Cluster, jobs: &[Job]) -> Result<(), String> {
    for jobs in jobs.chunks(10) {
        cluster.submit("ann", jobs, 0).await?;
    }
    Ok(())
}

/// Submit jobs, and check that all have started on code that accepts them in time.
async fn start_within(cluster: &Cluster, jobs: &[Job], limit: Duration) -> Result<(), String> {
    submit(cluster, jobs).await?;
    sleep(limit).await;
    let known = lock(&cluster.jobs);
    match jobs.iter().find(|job| known[&job.id()].runs.is_empty()) {
        Some(job) => Err(format!("job {} has not started within {limit:?}", job.name)),
        None => Ok(()),
    }
}
