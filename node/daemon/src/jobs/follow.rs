//! Follows a job's state on behalf of a stream. Every read rechecks that the client may see the job's values.

use std::sync::Arc;
use std::time::Duration;

use snakepit_client::JobId;
use snakepit_machine::JobRows as _;
use snakepit_machine::wording::without_hint;
use snakepit_proto::session::{GetJobRequest, Job};
use snakepit_raft::JobWatch;
use tokio::time::Instant;

use super::Jobs;
use crate::failure::Failure;
use crate::jobs::get_job_request;
use crate::request::RequestContext;

/// The interval between read barriers, and each barrier's timeout. Without barriers, streams would hang forever in a
/// cluster without a quorum.
const BARRIER_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct FollowedJob {
    jobs: Arc<Jobs>,
    context: RequestContext,
    request: GetJobRequest,
    watch: JobWatch,
    /// The cluster time at the last barrier.
    now_ms: u64,
    next_barrier: Instant,
    /// The submit's log index. The first read waits for it instead of a barrier.
    submit_index: Option<u64>,
    /// No variable that the client may not read was deleted up to this position.
    checked_until: u64,
}

impl FollowedJob {
    pub(crate) fn new(jobs: Arc<Jobs>, mut context: RequestContext, id: JobId) -> Self {
        // Release the request permit, or open streams could starve the requests that their jobs need in order to
        // finish.
        context.permit = None;
        Self {
            request: get_job_request(&id),
            watch: jobs.replica.group.watch_job(&id.session, &id.name),
            jobs,
            context,
            now_ms: 0,
            next_barrier: Instant::now(),
            submit_index: None,
            checked_until: 0,
        }
    }

    /// Records that this request submitted the job at log index `index`, which saves the first barrier.
    pub(crate) fn submitted_at(mut self, index: u64) -> Self {
        self.submit_index = Some(index);
        self
    }

    pub(crate) fn id(&self) -> JobId {
        JobId::new(&self.request.name, &self.request.session_id)
    }

    /// Reads the job, including the result of its last attempt.
    pub(crate) async fn read(&mut self) -> Result<Job, Failure> {
        let (jobs, now) = (&self.jobs, Instant::now());
        self.context.deadline = now + BARRIER_INTERVAL;
        let retry_elsewhere = |failure: Failure| {
            let message = failure.to_string();
            let cause = without_hint(&message);
            Failure::Unavailable(format!("{cause}; hint: continue on another node"))
        };
        if let Some(index) = self.submit_index.take() {
            let applied = jobs.replica.wait_until_applied(&self.context, index);
            applied.await.map_err(retry_elsewhere)?;
            self.now_ms = jobs.now_ms(&self.context).await.map_err(retry_elsewhere)?;
            self.next_barrier = self.context.deadline;
        } else if now >= self.next_barrier {
            let barrier = jobs.replica.catch_up_for(&self.context);
            let barrier = barrier.await.map_err(retry_elsewhere)?;
            (self.now_ms, self.next_barrier) = (barrier.time_ms, self.context.deadline);
        }
        let (context, request) = (&self.context, &self.request);
        let read = jobs.read_job(context, request, self.now_ms).await?;
        jobs.check_may_read_values(context, &read.0)?;
        let key = jobs.replica.session_key(context, &request.session_id);
        jobs.add_values_with_key(Ok(key.await?), request, read)
            .await
    }

    /// Fails if the session is sealed and its subject has been erased.
    pub(crate) async fn check_not_erased(&self) -> Result<(), Failure> {
        let (replica, session_id) = (&self.jobs.replica, &self.request.session_id);
        let key = replica.session_key(&self.context, session_id);
        key.await.map(drop)
    }

    /// Whether the rules of the session's variables let the client see the job's items. `are_drafts` says that they are
    /// a workflow's.
    pub(crate) async fn may_see_items(&mut self, are_drafts: bool) -> Result<bool, Failure> {
        let GetJobRequest {
            session_id, name, ..
        } = &self.request;
        // Nodes of release 0.10.0 don't mark drafts.
        let state = &self.jobs.replica.state;
        if !are_drafts && state.rows().workflow(session_id, name)?.is_none() {
            return Ok(true);
        }
        let position = state.head().position;
        let check = (self.jobs).may_see_drafts(&self.context, session_id, name, self.checked_until);
        let is_visible = check.await?;
        if is_visible {
            self.checked_until = position;
        }
        Ok(is_visible)
    }

    /// Waits until the job may have changed, the next barrier is due, or `deadline` passes.
    pub(crate) async fn changed(&mut self, deadline: Option<Instant>) -> Result<(), Failure> {
        let until = deadline.map_or(self.next_barrier, |end| end.min(self.next_barrier));
        self.jobs
            .wait_for_change(&self.context, &mut self.watch, until)
            .await
    }
}
