//! The state of a job, for a reader of its items. Each read checks that the reader may see the job's values.

use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::wording::without_hint;
use snakepit_proto::session::{GetJobRequest, Job};
use snakepit_raft::Consistency;
use tokio::time::{Instant, timeout_at};

use super::Jobs;
use super::ends::Waiter;
use crate::failure::Failure;
use crate::replica::RequestContext;

/// Time between two barriers, and the limit for each. Without them, a node that is cut off would keep its readers for ever.
const BARRIER_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct FollowedJob {
    jobs: Arc<Jobs>,
    context: RequestContext,
    request: GetJobRequest,
    waiter: Waiter,
    /// The time of the last barrier.
    now_ms: u64,
    next_barrier: Instant,
    /// The log index that takes the place of the first barrier.
    submit_index: Option<u64>,
}

impl FollowedJob {
    pub(crate) fn new(
        jobs: Arc<Jobs>,
        mut context: RequestContext,
        (session_id, name): (String, String),
    ) -> Self {
        // Readers must not use up the permits of the requests that would let their jobs end.
        context.permit = None;
        let (replica, key) = (&jobs.replica, (session_id.clone(), name.clone()));
        let waiter = jobs.job_ends.waiter(&replica.state, &replica.group, key);
        Self {
            jobs,
            context,
            request: GetJobRequest {
                session_id,
                name,
                ..GetJobRequest::default()
            },
            waiter,
            now_ms: 0,
            next_barrier: Instant::now(),
            submit_index: None,
        }
    }

    /// For a job that this request has submitted at this log index.
    pub(crate) fn submitted_at(mut self, index: u64) -> Self {
        self.submit_index = Some(index);
        self
    }

    /// `NAME@SESSION`.
    pub(crate) fn id(&self) -> String {
        format!("{}@{}", self.request.name, self.request.session_id)
    }

    /// The job, with the result of its last attempt.
    pub(crate) async fn read(&mut self) -> Result<Job, Failure> {
        let (jobs, now) = (&self.jobs, Instant::now());
        self.context.deadline = now + BARRIER_INTERVAL;
        let elsewhere = |failure: Failure| {
            let message = failure.to_string();
            let cause = without_hint(&message);
            Failure::Unavailable(format!("{cause}; hint: continue on another node"))
        };
        if let Some(index) = self.submit_index.take() {
            let applied = jobs.replica.wait_until_applied(&self.context, index);
            applied.await.map_err(elsewhere)?;
            self.now_ms = jobs.now_ms(&self.context).await.map_err(elsewhere)?;
            self.next_barrier = self.context.deadline;
        } else if now >= self.next_barrier {
            let group = &jobs.replica.group;
            let barrier = group.barrier(Consistency::Linearizable, self.context.deadline);
            let barrier = barrier.await.map_err(Failure::from).map_err(elsewhere)?;
            (self.now_ms, self.next_barrier) = (barrier.time_ms, self.context.deadline);
        }
        let (context, request) = (&self.context, &self.request);
        let read = jobs.read_job(context, request, self.now_ms).await?;
        jobs.check_sees_values(context, &read.0)?;
        let sealer = jobs.replica.sealer();
        let key = sealer.session_key(context, &request.session_id).await?;
        jobs.add_values_with(Ok(key), request, read).await
    }

    /// Fails if the subject of a sealed session has been erased.
    pub(crate) async fn check_not_erased(&self) -> Result<(), Failure> {
        let sealer = self.jobs.replica.sealer();
        let key = sealer.session_key(&self.context, &self.request.session_id);
        key.await.map(drop)
    }

    /// Wait until it is time for another read, but not beyond `deadline`.
    pub(crate) async fn changed(&mut self, deadline: Option<Instant>) -> Result<(), Failure> {
        let until = deadline.map_or(self.next_barrier, |end| end.min(self.next_barrier));
        let changed = timeout_at(until, self.waiter.ended()).await;
        changed.unwrap_or(Ok(()))
    }
}
