//! Ann submits far more jobs than the cluster has slots, while Bob runs one short job after another.
//!
//! If her jobs only wait, they must fill nearly all slots. If they compete for CPU, most must stay in the log, but no worker
//! may run dry. Either way, Bob's jobs must not wait for hers. If her tool streams, it isn't paced, but still leaves the reserve.

use std::time::Duration;

use simulated_raft::simulation::sleep;
use snakepit_pool::model::{FOREVER, Tool, Work};

use super::runner::Job;
use super::{Cluster, ms};

/// The workers of each node, and the slots of each.
pub(super) const POOL: (usize, u32) = (2, 40);
const BACKLOG: usize = 1_500;
pub(super) const KINDS: [Kind; 3] = [Kind::Waits, Kind::Computes, Kind::Streams];

/// What Ann's jobs do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Waits,
    Computes,
    /// They compute too.
    Streams,
}

pub(super) async fn run(cluster: &Cluster, kind: Kind) -> Result<(), String> {
    let clock = cluster.nodes[0].clock;
    let job = |user: &'static str, number: usize, tool: Tool, duration: Duration| Job {
        user,
        name: number.to_string(),
        work: Work {
            tool,
            duration,
            crashes: false,
        },
        timeout: FOREVER,
        due: clock.now(),
        attempt: None,
    };
    let (tool, duration, expected) = match kind {
        Kind::Waits => (Tool::Wait, ms(60_000), 75..=76),
        Kind::Computes => (Tool::Slow, ms(40), 6..=36),
        Kind::Streams => (Tool::Slow, ms(40), 60..=76),
    };
    for node in cluster.nodes.iter() {
        node.update(|pool| pool.share_cpu());
    }
    let backlog = Vec::from_iter((0..BACKLOG).map(|it| job("ann", it, tool, duration)));
    for jobs in backlog.chunks(10) {
        cluster.submit(jobs, 0).await?;
    }
    sleep(ms(3_000)).await;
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
        let began = clock.now();
        cluster
            .run_job(job("bob", number, Tool::Quick, ms(1)), 0)
            .await?;
        let time = clock.now() - began;
        if time > ms(300) && kind != Kind::Streams {
            return Err(format!("a job takes {time:?} beside a backlog of {tool:?}"));
        }
    }
    Ok(())
}
