//! Streams the items of a job to a client, such as the tokens of a chat turn.
//!
//! The job's row says which attempt is current, and that attempt's node has the items in `runner::items`. A reader task
//! turns them into `JobUpdate`s, which `web/api/routes/streams.rs` sends to HTTP clients as server-sent events. Nothing
//! is skipped or repeated silently: the client gets `gap` if items were lost, and `restart` if it must discard what it
//! has.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use snakepit_client::JobId;
use snakepit_machine::{ID_BYTES_MAX, JobState, check_job_name};
use snakepit_pool::{Provider, ToolCall};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::peer::{ReadItemsRequest, ReadItemsResponse};
use snakepit_proto::session::{Job, JobUpdate, StreamJobRequest};
use snakepit_proto::values::{self, Arrays};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use crate::calls::Router;
use crate::calls::accept::IDEMPOTENCY_KEY;
use crate::failure::{Failure, check_length};
use crate::jobs::{FollowedJob, JobExt as _, STREAMED_KEY, job_to_response};
use crate::messages::convert::ResponseStream;
use crate::messages::outcome::LoggedOutcome;
use crate::quota::QuotaPermit;
use crate::request::RequestContext;
use crate::runner::yielded_items;
use crate::tasks;

/// How long to wait for the remaining items of a finished attempt before they count as lost.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

type Batches = BoxStream<'static, ReadItemsResponse>;

/// The task behind one stream. It only fetches the next batch when the client is ready for it, so a slow client uses no
/// extra memory.
struct JobStreamer {
    router: Arc<Router>,
    job: FollowedJob,
    arrays: Arrays,
    offset: Offset,
    deadline: Option<Instant>,
    updates: mpsc::Sender<Result<JobUpdate, Status>>,
}

impl Router {
    /// Streams an existing job. The caller must already have checked access to its session.
    pub(crate) async fn stream_job(
        self: &Arc<Self>,
        context: RequestContext,
        request: StreamJobRequest,
    ) -> Result<ResponseStream<JobUpdate>, Failure> {
        check_job_name(&request.name)?;
        let offset = Offset::parse(&request.offset)?;
        context.check_may_wait()?;
        let (permit, arrays) = (self.replica.watch_permit(&context)?, context.arrays);
        let id = JobId::new(request.name, request.session_id);
        let mut job = FollowedJob::new(self.jobs.clone(), context, id);
        // Read once up front, so that a rejection is returned before the stream starts.
        let position = job.read().await?.position;
        Ok(self.spawn_streamer(job, Some(position), permit, arrays, offset, None))
    }

    /// Submits a call as a job, and streams it. The first update carries the job's id, before any error can occur.
    /// `job_key` becomes the call's idempotency key, unless it already has one.
    pub(super) async fn stream_as_job(
        self: &Arc<Self>,
        mut call: ToolCall,
        job_key: String,
        mut context: RequestContext,
    ) -> Result<(JobId, ResponseStream<JobUpdate>), Failure> {
        if call.idempotency_key.is_empty() && !job_key.is_empty() {
            check_length(IDEMPOTENCY_KEY, &job_key, ID_BYTES_MAX)?;
            call.idempotency_key = job_key;
            let argument = call.request.parameters.remove_entry(IDEMPOTENCY_KEY);
            call.request.parameters_if_declared.extend(argument);
        }
        context.check_may_wait()?;
        let permit = self.replica.watch_permit(&context)?;
        call.request
            .metadata
            .insert(STREAMED_KEY.into(), String::new());
        let submitted = self.submit_call(&mut call, &mut context).await?;
        let (arrays, deadline) = (context.arrays, call.deadline.map(Instant::from_std));
        let job = FollowedJob::new(self.jobs.clone(), context, submitted.id.clone());
        let job = job.submitted_at(submitted.index);
        let updates = self.spawn_streamer(job, None, permit, arrays, Offset::default(), deadline);
        Ok((submitted.id, updates))
    }

    fn spawn_streamer(
        self: &Arc<Self>,
        job: FollowedJob,
        position: Option<u64>,
        permit: QuotaPermit,
        arrays: Arrays,
        offset: Offset,
        deadline: Option<Instant>,
    ) -> ResponseStream<JobUpdate> {
        let (updates, mut receiver) = mpsc::channel(1);
        let mut streamer = JobStreamer {
            router: self.clone(),
            job,
            arrays,
            offset,
            deadline,
            updates,
        };
        let task = AbortOnDropHandle::new(tasks::spawn(async move {
            let _permit = permit;
            if let Err(failure) = streamer.run(position).await {
                let status = streamer.router.replica.status(failure);
                let status = Failure::Remote(status).with_job_id(&streamer.job.id());
                let _ = streamer.updates.send(Err(status.into_status())).await;
            }
        }));
        Box::pin(stream::poll_fn(move |context| {
            let _task = &task;
            receiver.poll_recv(context)
        }))
    }

    /// Streams the items of an attempt that runs on `node`.
    pub(crate) fn read_items(&self, node: u64, request: ReadItemsRequest) -> Batches {
        match node == self.replica.id() {
            true => self.items.read(request).boxed(),
            false => self.catalog.peers.read_items(node, request).boxed(),
        }
    }

    /// Whether a job's tool may be a generator.
    fn may_yield(&self, job: &Job) -> bool {
        let yields = |provider: Provider<'_>| provider.spec.is_some_and(ToolSpec::yields);
        let versions = self.catalog.read_providers(&job.tool, &job.pool, yields);
        versions.reduce(|one, other| one || other).unwrap_or(true)
    }
}

impl JobStreamer {
    /// Follows the job until it ends. `position` is the position of the job's submit event, if the job has already been
    /// read.
    async fn run(&mut self, mut position: Option<u64>) -> Result<(), Failure> {
        let job_id = self.job.id().to_string();
        self.send(|update| update.job_id = job_id).await;
        // The attempt that `batches` is reading, and the last attempt that was read to its end.
        let (mut streaming_call_id, mut drained_call_id) = (String::new(), String::new());
        let mut batches = stream::empty().boxed();
        loop {
            let mut job = self.job.read().await?;
            // If the position has changed, a different job now has this name. Tell the client to restart, even if it
            // has no items yet.
            let previous_position = position.replace(job.position);
            if previous_position.is_some_and(|previous_position| previous_position != job.position)
            {
                self.offset = Offset::default();
                self.send(|update| update.restart = true).await;
            }
            let is_open = job.is_open();
            if !job.is_in(JobState::Running) {
                batches = stream::empty().boxed();
                // If a retry is pending, the failed attempt's remaining items are useless.
                let is_over = !is_open || (!job.cron.is_empty() && job.attempt == 0);
                if !is_over || (job.call_id.is_empty() && job.cron.is_empty()) {
                    // Tell the client now that its items are invalid, because the next attempt may be hours away or
                    // never come.
                    self.switch_to(0, 0).await;
                } else if !job.call_id.is_empty() && job.call_id != drained_call_id {
                    self.drain_attempt(&job).await?;
                    drained_call_id.clone_from(&job.call_id);
                }
            } else if job.call_id != streaming_call_id {
                batches = self.open_attempt(&job).await;
                streaming_call_id.clone_from(&job.call_id);
            }
            if !is_open {
                if let Some(result) = job.result.take() {
                    let converted = self.router.dispatcher.convert_arrays(result, self.arrays);
                    job.result = Some(converted.await);
                }
                self.job.check_not_erased().await?;
                self.send(|update| update.end = Some(Box::new(job))).await;
                return Ok(());
            }
            if self.deadline.is_some_and(|end| end <= Instant::now()) {
                return job_to_response(job).map(drop);
            }
            loop {
                // A frozen node sends nothing, but the leader eventually abandons its attempt, which changes the job.
                tokio::select! {
                    changed = self.job.changed(self.deadline) => break changed?,
                    Some(batch) = batches.next() => self.deliver(batch).await?,
                }
            }
        }
    }

    /// Switches to the job's latest attempt, and reads its items from the current offset.
    async fn open_attempt(&mut self, job: &Job) -> Batches {
        let attempt = attempt_hash(&job.call_id);
        if attempt != self.offset.attempt {
            self.switch_to(attempt, 0).await;
        }
        let request = ReadItemsRequest {
            call_id: job.call_id.clone(),
            run: self.offset.run,
            from: self.offset.next,
        };
        self.router.read_items(job.node, request)
    }

    /// Switches to a run of the tool. If the client has items from a different run, tells it to discard them.
    async fn switch_to(&mut self, attempt: u64, run: u32) {
        if (attempt, run) == (self.offset.attempt, self.offset.run) {
            return;
        }
        let has_items = self.offset.next > 0;
        self.offset = Offset {
            attempt,
            run,
            next: 0,
        };
        if has_items {
            self.send(|update| update.restart = true).await;
        }
    }

    async fn deliver(&mut self, mut batch: ReadItemsResponse) -> Result<(), Failure> {
        self.switch_to(self.offset.attempt, batch.run).await;
        self.skip_to(batch.first).await;
        if batch.items.is_empty() {
            return Ok(());
        }
        self.job.check_not_erased().await?;
        if !self.job.may_see_items(batch.are_drafts).await? {
            self.skip_to(self.offset.next + batch.items.len() as u64)
                .await;
            return Ok(());
        }
        for item in &mut batch.items {
            item.number = self.offset.next;
            self.offset.next += 1;
            item.offset = self.offset.to_string();
            if let Some(raw) = &item.value
                && self.arrays == Arrays::Json
                && values::is_raw(raw)
            {
                let json = values::without_raw(raw, &item.binary_value);
                let (value, payload) = json.map_err(|error| Failure::Refused(error.0))?;
                (item.value, item.binary_value) = (Some(value), payload.into());
            }
        }
        self.send(|update| update.items = batch.items).await;
        Ok(())
    }

    async fn skip_to(&mut self, number: u64) {
        if number > self.offset.next {
            self.offset.next = number;
            self.send(|update| update.gap = true).await;
        }
    }

    /// Delivers the remaining items of a finished attempt. Its result includes the item count, so the attempt's node
    /// isn't contacted if the client already has them all.
    async fn drain_attempt(&mut self, job: &Job) -> Result<(), Failure> {
        let attempt = attempt_hash(&job.call_id);
        if let Some((run, count)) = job.result.as_ref().and_then(yielded_items) {
            self.switch_to(attempt, run).await;
            if self.offset.next < count {
                self.fetch_remaining_items(job).await?;
                self.skip_to(count).await;
            }
            return Ok(());
        }
        if attempt != self.offset.attempt {
            self.switch_to(attempt, 0).await;
        }
        // A response has no count if the tool doesn't yield, or if its worker doesn't number the items.
        let outcome = job.last_outcome();
        let has_responded = matches!(outcome, Some(LoggedOutcome::Ok | LoggedOutcome::Raised));
        let is_complete = !has_responded && self.fetch_remaining_items(job).await?;
        if !is_complete && (self.offset.next > 0 || self.router.may_yield(job)) {
            self.send(|update| update.gap = true).await;
        }
        Ok(())
    }

    /// Delivers whatever the attempt's node still has. Returns whether that node tracked the attempt's items.
    async fn fetch_remaining_items(&mut self, job: &Job) -> Result<bool, Failure> {
        let mut batches = self.open_attempt(job).await;
        while let Ok(Some(batch)) = timeout(FETCH_TIMEOUT, batches.next()).await {
            let (more, is_tracked) = (batch.more, batch.is_tracked);
            self.deliver(batch).await?;
            if !more {
                return Ok(is_tracked);
            }
        }
        Ok(false)
    }

    /// Sends an update. Failure is ignored: if the client has disconnected, this task is about to be aborted.
    async fn send(&self, fill: impl FnOnce(&mut JobUpdate)) {
        if let Ok(slot) = self.updates.reserve().await {
            let mut update = JobUpdate {
                offset: self.offset.to_string(),
                ..JobUpdate::default()
            };
            fill(&mut update);
            slot.send(Ok(update));
        }
    }
}

/// A client's position in a job's items. It is untrusted input, so it is only ever compared: the job's row alone
/// determines which attempt is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Offset {
    /// See [`attempt_hash`].
    attempt: u64,
    /// The run of the tool within its attempt.
    run: u32,
    /// The number of the next item.
    next: u64,
}

/// A short hash of an attempt's id. It differs between retries, cron runs, and jobs that reuse a name.
fn attempt_hash(call_id: &str) -> u64 {
    let hash = blake3::hash(call_id.as_bytes());
    u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}

impl Offset {
    fn parse(text: &str) -> Result<Self, Failure> {
        if matches!(text, "" | "0") {
            return Ok(Self::default());
        }
        let parse = || {
            let mut parts = text.splitn(3, '-');
            Some(Self {
                attempt: u64::from_str_radix(parts.next()?, 16).ok()?,
                run: parts.next()?.parse().ok()?,
                next: parts.next()?.parse().ok()?,
            })
        };
        parse().ok_or_else(|| {
            Failure::Invalid(format!(
                "\"{text:.80}\" is not an offset in the stream of a job; hint: send the stream's last offset unchanged"
            ))
        })
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.next {
            0 => f.write_str("0"),
            next => write!(f, "{:x}-{}-{next}", self.attempt, self.run),
        }
    }
}
