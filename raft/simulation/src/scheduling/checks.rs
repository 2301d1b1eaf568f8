//! Properties of the whole cluster, checked at intervals.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use simulated_raft::simulation::sleep;
use snakepit_machine::{JobPlace, JobRows as _};
use snakepit_pool::model::Tool;

use super::calls::POLL_INTERVAL;
use super::node::Node;
use super::runner::Jobs;
use crate::world::{World, lock};

const INTERVAL: Duration = Duration::from_millis(50);
/// How long a call may wait while a slot on another node is idle.
const CALL_WAIT_MAX: Duration = POLL_INTERVAL.saturating_mul(3);
/// How long a job may wait beside an idle slot. Each of the other two nodes may get it first, and find no slot for it.
const JOB_WAIT_MAX: Duration = Duration::from_millis(1_500);
/// How long messages may take between a pool and its workers, and between the nodes.
const LAG: Duration = Duration::from_millis(200);

/// Since when each condition has held without a break.
#[derive(Default)]
struct Conditions(BTreeMap<String, Instant>);

impl Conditions {
    fn held_for(&mut self, name: String, holds: bool, now: Instant) -> Duration {
        if !holds {
            self.0.remove(&name);
            return Duration::ZERO;
        }
        now - *self.0.entry(name).or_insert(now)
    }
}

/// No work waits while a slot stays idle, and `running` means running. Returns the first violation.
pub(super) async fn watch(world: &World, nodes: &[Arc<Node>], jobs: &Jobs) -> String {
    let mut conditions = Conditions::default();
    loop {
        sleep(INTERVAL).await;
        let now = nodes[0].clock.now();
        let (mut idle, mut idle_for_jobs) = (Duration::ZERO, Duration::ZERO);
        for node in nodes {
            let is_idle = node.read(|pool| pool.has_idle_slot());
            let seen_idle = conditions.held_for(format!("idle {}", node.id), is_idle, now);
            // A quick call can take the last slot and finish between two checks.
            idle = idle.max(seen_idle.min(now - *lock(&node.full_at)));
            // A pool keeps a slot for calls.
            let takes_jobs = is_idle && node.read(|pool| pool.job_capacity(0).is_some());
            let held = conditions.held_for(format!("takes jobs {}", node.id), takes_jobs, now);
            idle_for_jobs = idle_for_jobs.max(held);
        }
        for node in nodes {
            let since = node.read(|pool| pool.waiting_since());
            if since.is_some_and(|since| idle.min(now - since) > CALL_WAIT_MAX) {
                return format!("a call waits on node {} while a slot is idle", node.id);
            }
        }
        let unstarted = |node: &Arc<Node>| node.read(|pool| pool.unstarted_jobs());
        let unstarted: Vec<String> = nodes.iter().flat_map(unstarted).collect();
        let state = world.machines()[&1].state.clone();
        for (id, job) in lock(jobs).iter() {
            let row = state.read(|rows| rows.open_job(job.user, &job.name));
            let row = row.ok().flatten();
            // An exclusive job waits for the others, a suspect for the extra worker, and a retry for repeatable code.
            let could_run = row.as_ref().is_some_and(|row| {
                let has_to_wait = row.losses > 0 || (job.raises && row.is_retry());
                row.place == JobPlace::Ready && !has_to_wait && job.work.tool != Tool::Exclusive
            });
            let ready = conditions.held_for(format!("ready {id}"), could_run, now);
            if ready.min(idle_for_jobs) > JOB_WAIT_MAX {
                return format!("job {id} waits while a slot is idle: {:?}", job.work);
            }
            let has_begun =
                |(node, key): &(Arc<Node>, u64)| node.read(|pool| pool.begun(*key).is_some());
            let is_false = row.is_some_and(|row| row.attempt_id().is_some())
                && !job.attempt.as_ref().is_some_and(has_begun)
                && !unstarted.contains(id);
            if conditions.held_for(format!("running {id}"), is_false, now) > LAG {
                return format!("job {id} is shown as running, but waits");
            }
        }
    }
}
