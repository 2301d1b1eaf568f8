//! Which jobs the pools of a node can take, their reservations, and how far their attempts are.

use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_proto::capacity::JobCapacity;
use snakepit_proto::worker;
use tokio::sync::oneshot;

use crate::call::ToolCall;
use crate::catalog::Provider;
use crate::job::{Demand, JobAttempt, JobRoom, JobTerms};
use crate::pool::Pool;
use crate::pools::Pools;
use crate::settings::Journal;
use crate::state::{CallKey, JOB_WAIT_MAX, ResultSender, Ticket, ToolSet};

/// Time between two requests to stop. An attempt may not have reached its worker yet, or the worker may reconnect.
const STOP_INTERVAL: Duration = Duration::from_millis(100);
/// The same for a workflow, which needs a repeat only if its worker reconnects.
const WORKFLOW_STOP_INTERVAL: Duration = Duration::from_secs(1);

/// Capacity that a pool keeps for a job until its attempt takes it over. Dropping it frees the capacity.
pub struct Reservation {
    pool: Arc<Pool>,
    key: CallKey,
    tool: String,
    /// Those of the job's version, which outlast its workers here.
    tools: Arc<ToolSet>,
    journal: Journal,
    job: Arc<JobAttempt>,
    granted: oneshot::Receiver<()>,
}

impl Reservation {
    /// Wait until the job may be claimed. Returns false if the pool cannot run it soon. Call this only once.
    pub async fn granted(&mut self) -> bool {
        let granted = tokio::time::timeout(JOB_WAIT_MAX, &mut self.granted).await;
        matches!(granted, Ok(Ok(())))
    }

    /// The job's tool, in the version that will run it.
    pub fn provider(&self) -> Provider<'_> {
        Provider {
            spec: self.tools.spec(&self.tool),
            kind: self.pool.kind,
            journal: self.journal,
        }
    }

    /// The terms that it was made with.
    pub fn terms(&self) -> &JobTerms {
        &self.job.terms
    }

    /// In a fleet, begin to empty a worker if the job must run alone. Use this after the reservation wasn't granted.
    pub fn empty_worker(&self, waited: Duration) {
        self.pool
            .update(|state| state.empty_worker_for(&self.tool, &self.job, waited, Instant::now()));
    }

    /// Let other work use the slot while the job waits for something else. The node takes no other job in its place.
    pub fn free_slot(&self) {
        self.pool
            .update(|state| state.free_slot(self.key, &self.job, Instant::now()));
    }

    /// Ask the attempt in this reservation to finish early, until the pool's grace period is over. Returns that period.
    pub async fn stop(&self) -> Duration {
        let grace = self.pool.settings().cancel_grace(false);
        let end = Instant::now() + grace;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            self.pool
                .update(|state| state.stop_job(self.key, Instant::now()));
            tokio::time::sleep(left.min(STOP_INTERVAL)).await;
        }
        grace
    }

    /// Keep telling the workflow in this reservation that it was asked to stop. It may take any time to clean up.
    pub async fn stop_workflow(&self) -> std::convert::Infallible {
        loop {
            self.pool.update(|state| state.stop_workflow(self.key));
            tokio::time::sleep(WORKFLOW_STOP_INTERVAL).await;
        }
    }

    /// Whether other work waits for anything that this job holds.
    pub fn is_slot_needed(&self, demand: &Demand<'_>) -> bool {
        self.pool
            .state()
            .needs_slots_of(&self.tool, demand, Instant::now())
    }

    /// An attempt that runs in this reservation when it is passed to [`Pools::call`]. Its tool gets `description`.
    pub fn attempt(&self, description: worker::JobAttempt) -> Arc<JobAttempt> {
        Arc::new(JobAttempt::new(self.key, description, self.job.terms))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.pool
            .update(|state| state.release(self.key, Instant::now()));
    }
}

impl Pools {
    /// The versions of the pools that can run jobs now.
    pub fn job_rooms(&self) -> Vec<JobRoom> {
        let (now, mut rooms) = (Instant::now(), Vec::new());
        for pool in self.all().iter() {
            rooms.extend(pool.state().job_rooms(now));
        }
        rooms
    }

    /// Wait until a version of a pool can take more jobs. Only the end of a job wakes this, so the caller must ask again
    /// regularly.
    pub async fn job_capacity(&self, pool: &str, version: u64) -> JobCapacity {
        let Some(pool) = self.find(pool) else {
            return std::future::pending().await;
        };
        loop {
            let job_left = pool.job_left.notified();
            if let Some(capacity) = pool.state().job_capacity(version, Instant::now()) {
                return capacity;
            }
            job_left.await;
        }
    }

    /// Whether a pool could start a job right now.
    pub fn has_free_job_slot(&self, pool: &str) -> bool {
        self.find(pool)
            .is_some_and(|pool| pool.state().has_free_job_slot(Instant::now()))
    }

    /// Reserve capacity for the job with this id, in a version of a pool. `terms` gets the tool in that version. None if the pool
    /// or the version has gone.
    pub fn reserve_for_job(
        &self,
        (pool, version): (&str, u64),
        tool: &str,
        id: String,
        terms: impl FnOnce(Provider<'_>) -> JobTerms,
    ) -> Option<Reservation> {
        let pool = self.find(pool)?;
        let state = pool.state();
        let key = state.key_for_job(self.inner.shared.new_key());
        let tools = state
            .versions()
            .find(|it| it.version == version)?
            .tools
            .clone();
        let journal = state.settings.journal;
        drop(state);
        let terms = terms(Provider {
            spec: tools.spec(tool),
            kind: pool.kind,
            journal,
        });
        let description = worker::JobAttempt {
            id,
            ..Default::default()
        };
        let job = Arc::new(JobAttempt::new(key, description, terms));
        let mut call = ToolCall {
            job: Some(job.clone()),
            ..ToolCall::default()
        };
        tool.clone_into(&mut call.request.tool_name);
        let (sender, granted) = oneshot::channel();
        let (reply, now) = (ResultSender::Slot(Some(sender)), Instant::now());
        let needs_quarantine = pool.update(|state| {
            state.reserve(key, Ticket::new(call, reply, &state.settings, now), now);
            state.needs_quarantine(now)
        });
        if needs_quarantine {
            pool.resize();
        }
        Some(Reservation {
            pool,
            key,
            tool: tool.to_owned(),
            tools,
            journal,
            job,
            granted,
        })
    }

    /// Ask the workflows whose slots are needed to suspend when they wait.
    pub fn reclaim_slots(&self, demand: &Demand<'_>) {
        for pool in self.all().iter() {
            pool.update(|state| state.reclaim_slots(demand, Instant::now()));
        }
    }

    /// The ids of the jobs that this node may have claimed, but whose tools have not started.
    pub fn unstarted_jobs(&self) -> Vec<String> {
        let unstarted = |pool: &Arc<Pool>| pool.state().unstarted_jobs();
        self.all().iter().flat_map(unstarted).collect()
    }

    /// The progress of the attempt with this call id, if it runs here.
    pub fn job_progress(&self, call_id: &str) -> Option<worker::Progress> {
        self.find_in_any(|pool| pool.state().running_job(call_id))?
            .progress()
    }
}
