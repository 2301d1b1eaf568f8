//! Follows a job. Its row says which attempt counts, and the node of that attempt has the items.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use snakepit_machine::{JobState, check_job_name};
use snakepit_pool::Provider;
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::peer::{ReadItemsRequest, ReadItemsResponse};
use snakepit_proto::session::{Job, JobUpdate, StreamJobRequest};
use snakepit_proto::values::{self, Arrays};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::offset::{Offset, attempt_key};
use crate::calls::durable::SubmittedCall;
use crate::dispatch::Dispatcher;
use crate::failure::Failure;
use crate::jobs::{FollowedJob, Jobs, response_of};
use crate::messages::convert::ResponseStream;
use crate::peers::Peers;
use crate::replica::{Replica, RequestContext};
use crate::runner::ItemBuffers;
use crate::runner::items::yielded;
use crate::shares::Share;
use crate::tools::Catalog;

/// How long to wait for the node of an attempt that is over. Then its items count as lost.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

type Batches = BoxStream<'static, ReadItemsResponse>;

/// Streams the items of jobs.
pub(crate) struct JobStreams {
    pub(crate) replica: Arc<Replica>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) peers: Peers,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) items: Arc<ItemBuffers>,
}

/// One stream. It fetches the next batch only when its client has room, so a slow client costs no memory.
struct Reader {
    streams: Arc<JobStreams>,
    job: FollowedJob,
    arrays: Arrays,
    offset: Offset,
    deadline: Option<Instant>,
    updates: mpsc::Sender<Result<JobUpdate, Status>>,
}

impl JobStreams {
    /// The stream of a job in a session that the caller may use.
    pub(crate) async fn follow(
        self: &Arc<Self>,
        context: RequestContext,
        request: StreamJobRequest,
    ) -> Result<ResponseStream<JobUpdate>, Failure> {
        check_job_name(&request.name)?;
        let offset = Offset::parse(&request.offset)?;
        context.check_may_wait()?;
        let (permit, arrays) = (self.replica.watch_permit(&context)?, context.arrays);
        let key = (request.session_id, request.name);
        let mut job = FollowedJob::new(self.jobs.clone(), context, key);
        // So that a rejection comes before the stream begins.
        let position = job.read().await?.position;
        Ok(self.start(job, Some(position), permit, arrays, offset, None))
    }

    /// The stream of a job that this request has submitted. Its id comes before any error.
    pub(super) fn follow_submitted(
        self: &Arc<Self>,
        context: RequestContext,
        permit: Share,
        submitted: SubmittedCall,
        deadline: Option<std::time::Instant>,
    ) -> ResponseStream<JobUpdate> {
        let (arrays, deadline) = (context.arrays, deadline.map(Instant::from_std));
        let key = (submitted.session_id, submitted.name);
        let job = FollowedJob::new(self.jobs.clone(), context, key).submitted_at(submitted.index);
        self.start(job, None, permit, arrays, Offset::default(), deadline)
    }

    fn start(
        self: &Arc<Self>,
        job: FollowedJob,
        position: Option<u64>,
        permit: Share,
        arrays: Arrays,
        offset: Offset,
        deadline: Option<Instant>,
    ) -> ResponseStream<JobUpdate> {
        let (updates, mut receiver) = mpsc::channel(1);
        let mut reader = Reader {
            streams: self.clone(),
            job,
            arrays,
            offset,
            deadline,
            updates,
        };
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let _permit = permit;
            if let Err(failure) = reader.run(position).await {
                let status = reader.streams.replica.status(failure);
                let status = Failure::Remote(status).of_job(&reader.job.id());
                let _ = reader.updates.send(Err(status.into_status())).await;
            }
        }));
        Box::pin(stream::poll_fn(move |context| {
            let _task = &task;
            receiver.poll_recv(context)
        }))
    }

    /// Whether a job's tool may be a generator.
    fn may_yield(&self, job: &Job) -> bool {
        let yields = |provider: Provider<'_>| provider.spec.is_some_and(ToolSpec::yields);
        let versions = self.catalog.read_providers(&job.tool, &job.pool, yields);
        versions.reduce(|one, other| one || other).unwrap_or(true)
    }
}

impl Reader {
    /// `position` is that of the job's submit, if the job has been read already.
    async fn run(&mut self, mut position: Option<u64>) -> Result<(), Failure> {
        let job_id = self.job.id();
        self.send(|update| update.job_id = job_id).await;
        // The ids of the attempt that `batches` reads, and of the last one that was read to its end.
        let (mut running, mut finished) = (String::new(), String::new());
        let mut batches = stream::empty().boxed();
        loop {
            let mut job = self.job.read().await?;
            // Another job has taken the name. This concerns even a client without items.
            let earlier = position.replace(job.position);
            if earlier.is_some_and(|earlier| earlier != job.position) {
                self.offset = Offset::default();
                self.send(|update| update.restart = true).await;
            }
            let state = JobState::from_name(&job.state);
            let is_open = state.is_some_and(JobState::is_open);
            if state != Some(JobState::Running) {
                batches = stream::empty().boxed();
                // Before a retry, the rest of the failed attempt is of no use.
                let is_over = !is_open || (!job.cron.is_empty() && job.attempt == 0);
                if !is_over || (job.call_id.is_empty() && job.cron.is_empty()) {
                    // The items so far are void, and the next attempt may be hours away or never come.
                    self.enter(0, 0).await;
                } else if !job.call_id.is_empty() && job.call_id != finished {
                    self.finish(&job).await?;
                    finished.clone_from(&job.call_id);
                }
            } else if job.call_id != running {
                batches = self.open(&job).await;
                running.clone_from(&job.call_id);
            }
            if !is_open {
                if let Some(result) = job.result.take() {
                    let converted = self.streams.dispatcher.convert_arrays(result, self.arrays);
                    job.result = Some(converted.await);
                }
                self.job.check_not_erased().await?;
                self.send(|update| update.end = Some(Box::new(job))).await;
                return Ok(());
            }
            if self.deadline.is_some_and(|end| end <= Instant::now()) {
                return response_of(job).map(drop);
            }
            loop {
                // A node that is frozen sends nothing, but the leader then gives up its attempt.
                tokio::select! {
                    changed = self.job.changed(self.deadline) => break changed?,
                    Some(batch) = batches.next() => self.deliver(batch).await?,
                }
            }
        }
    }

    /// Turns to the latest attempt of a job, and reads it from the offset.
    async fn open(&mut self, job: &Job) -> Batches {
        let attempt = attempt_key(&job.call_id);
        if attempt != self.offset.attempt {
            self.enter(attempt, 0).await;
        }
        let request = ReadItemsRequest {
            call_id: job.call_id.clone(),
            run: self.offset.run,
            from: self.offset.next,
        };
        match job.node == self.streams.replica.id() {
            true => self.streams.items.read(request).boxed(),
            false => self.streams.peers.read_items(job.node, request).boxed(),
        }
    }

    /// Turns to a run of the function. A client that has items of another one must discard them.
    async fn enter(&mut self, attempt: u64, run: u32) {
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
        self.enter(self.offset.attempt, batch.run).await;
        self.skip_to(batch.first).await;
        if batch.items.is_empty() {
            return Ok(());
        }
        self.job.check_not_erased().await?;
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

    /// Delivers the rest of an attempt that is over. Its result says how many items it had, so a client that has all of
    /// them does not need its node.
    async fn finish(&mut self, job: &Job) -> Result<(), Failure> {
        let attempt = attempt_key(&job.call_id);
        if let Some((run, count)) = job.result.as_ref().and_then(yielded) {
            self.enter(attempt, run).await;
            if self.offset.next < count {
                self.fetch_rest(job).await?;
                self.skip_to(count).await;
            }
            return Ok(());
        }
        if attempt != self.offset.attempt {
            self.enter(attempt, 0).await;
        }
        // A response without a count comes from a tool that does not yield, or from an older worker or node.
        let has_responded = matches!(job.outcome.as_str(), "ok" | "raised");
        let is_complete = !has_responded && self.fetch_rest(job).await?;
        if !is_complete && (self.offset.next > 0 || self.streams.may_yield(job)) {
            self.send(|update| update.gap = true).await;
        }
        Ok(())
    }

    /// Delivers what the node of an attempt has. Returns whether that node knows the attempt's items.
    async fn fetch_rest(&mut self, job: &Job) -> Result<bool, Failure> {
        let mut batches = self.open(job).await;
        while let Ok(Some(batch)) = timeout(FETCH_TIMEOUT, batches.next()).await {
            let (more, is_tracked) = (batch.more, batch.is_tracked);
            self.deliver(batch).await?;
            if !more {
                return Ok(is_tracked);
            }
        }
        Ok(false)
    }

    /// If the client has left, this task is about to be aborted.
    async fn send(&self, fill: impl FnOnce(&mut JobUpdate)) {
        if let Ok(room) = self.updates.reserve().await {
            let mut update = JobUpdate {
                offset: self.offset.to_string(),
                ..JobUpdate::default()
            };
            fill(&mut update);
            room.send(Ok(update));
        }
    }
}
