//! Ann's session gets far more jobs than the cluster has slots, while Bob runs one short job after another, of the same
//! tool and of another one.
//!
//! If her jobs only wait, they must fill nearly all slots. If they compete for CPU, most must stay in the log, but no worker
//! may run dry. Either way, Bob's jobs must not wait for hers. If her tool streams, it has no window, but still leaves the reserve.

use std::time::Duration;

use futures_util::future::try_join_all;
use simulated_raft::simulation::sleep;
use snakepit_pool::model::{FOREVER, Tool, Work};

use super::runner::Job;
use super::{Cluster, ms};
use crate::world::lock;

/// The workers of each node, and the slots of each.
pub(super) const POOL: (usize, u32) = (2, 50);
const BACKLOG: usize = 1_500;
/// Jobs that compute finish while the backlog is submitted, and it must last until the checks are over.
const COMPUTING_BACKLOG: usize = 2_500;
const BATCH: usize = 100;
const WAIT_TIME: Duration = ms(16_000);
pub(super) const SCENARIOS: [(Kind, Owner); 6] = [
    (Kind::Waits, Owner::One),
    (Kind::Waits, Owner::Several),
    (Kind::Waits, Owner::Crowd),
    (Kind::Computes, Owner::One),
    (Kind::Computes, Owner::Crowd),
    (Kind::Streams, Owner::One),
];

/// What the backlog's jobs do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Waits,
    Computes,
    /// They compute too.
    Streams,
}

/// Whose they are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    One,
    /// Two users, of whom the second arrives when the pools are full.
    Several,
    /// One user, with another principal for each job.
    Crowd,
}

pub(super) async fn run(cluster: &Cluster, kind: Kind, owner: Owner) -> Result<(), String> {
    let clock = cluster.nodes[0].clock;
    let job = |user: &'static str, number: usize, tool: Tool, duration: Duration| {
        let work = Work {
            tool,
            duration,
            crashes: false,
        };
        Job::new(user, number, work, clock.now())
    };
    let (tool, duration, expected) = match (kind, owner) {
        (Kind::Waits, Owner::One) => (Tool::Wait, WAIT_TIME, 94..=95),
        (Kind::Waits, _) => (Tool::Wait, WAIT_TIME, 94..=97),
        (Kind::Computes, _) => (Tool::Slow, ms(40), 4..=24),
        (Kind::Streams, _) => (Tool::Slow, ms(40), 50..=95),
    };
    for node in cluster.nodes.iter() {
        node.update(|pool| pool.share_cpu());
    }
    // After these, the tool seems quick.
    for number in 20..50 {
        cluster.run_job(job("bob", number, tool, ms(1)), 0).await?;
    }
    let size = match kind {
        Kind::Waits => BACKLOG,
        Kind::Computes | Kind::Streams => COMPUTING_BACKLOG,
    };
    let backlog = Vec::from_iter((0..size).map(|it| job("ann", it, tool, duration)));
    let submit = async |user: &str, jobs: &[Job]| {
        let submit = async |job: &[Job]| match owner {
            Owner::Crowd => {
                cluster
                    .submit(&format!("{user}/{}", job[0].name), job, 0)
                    .await
            }
            _ => cluster.submit(user, job, 0).await,
        };
        for jobs in jobs.chunks(50) {
            try_join_all(jobs.chunks(1).map(&submit)).await?;
        }
        sleep(ms(4_000)).await;
        Ok::<_, String>(())
    };
    let users = if owner == Owner::Several { 2 } else { 1 };
    for (user, jobs) in ["ann", "carl"]
        .into_iter()
        .zip(backlog.chunks(size / users))
    {
        submit(user, jobs).await?;
    }
    for number in 0..10 {
        for node in cluster.nodes.iter() {
            let held = node.read(|pool| pool.job_count());
            if !expected.contains(&held) {
                return Err(format!(
                    "node {} holds {held} jobs of {tool:?}, instead of {expected:?}",
                    node.id
                ));
            }
        }
        let own = job("bob", number, [Tool::Quick, tool][number % 2], ms(1));
        cluster.submit("bob", std::slice::from_ref(&own), 0).await?;
        sleep(ms(200)).await;
        if lock(&cluster.jobs)[&own.id()].attempt.is_none() {
            return Err(format!(
                "Bob's job {number} waits behind a backlog of {tool:?}"
            ));
        }
    }
    if kind != Kind::Waits {
        return Ok(());
    }
    // As the backlog's jobs end, a later batch gets its share of their slots.
    let batch = Vec::from_iter((BATCH..2 * BATCH).map(|it| job("bob", it, tool, FOREVER)));
    for jobs in batch.chunks(10) {
        cluster.submit("bob", jobs, 0).await?;
    }
    sleep(WAIT_TIME).await;
    let has_started = |job: &&Job| lock(&cluster.jobs)[&job.id()].attempt.is_some();
    match batch.iter().filter(has_started).count() {
        count if count < BATCH / 3 => Err(format!("only {count} jobs of Bob's batch have started")),
        _ => Ok(()),
    }
}
