//! Which jobs the pools of a node can take, and how far their attempts are.

use std::sync::Arc;
use std::time::Instant;

use snakepit_proto::worker;

use crate::pool::Pool;
use crate::pools::Pools;
use crate::settings::Affinity;

/// What a pool on this node can do for jobs now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobRoom {
    /// The name of the pool.
    pub pool: String,
    /// Number of slots that jobs may use, including those that they use now. Those that long calls hold do not count.
    pub slots: usize,
    /// Whether its workers are external processes.
    pub offer: bool,
    /// The tools that a worker has and whose circuit lets a call pass, sorted, each with its `running_max`.
    pub tools: Vec<(String, u32)>,
}

impl Pools {
    /// The pools that can run jobs now. Those with strict affinity never do, because a job must be able to run anywhere.
    pub fn job_rooms(&self) -> Vec<JobRoom> {
        let now = Instant::now();
        let room = |pool: &Arc<Pool>| {
            let state = pool.state();
            let slots = state.offered_job_slots(now);
            (slots > 0 && state.settings.affinity == Affinity::Hint).then(|| JobRoom {
                pool: pool.name.clone(),
                slots,
                offer: pool.offer,
                tools: state.job_tools(now),
            })
        };
        self.all().iter().filter_map(room).collect()
    }

    /// The progress of the attempt with this call id, if it runs here.
    pub fn job_progress(&self, call_id: &str) -> Option<worker::Progress> {
        self.find_in_any(|pool| pool.state().running_job(call_id))?
            .progress()
    }
}
