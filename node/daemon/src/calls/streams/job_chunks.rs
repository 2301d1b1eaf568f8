//! Presents a job's stream as ordinary chunks, for a client that can't follow jobs, such as Elixir's. Chunks can't be
//! taken back, so the stream fails if the job restarts after its first item, or if items are missing.
//!
//! Without an idempotency key, such a client can't return to its job, so the job is cancelled when the client disconnects
//! or its time is up.

use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use snakepit_client::JobId;
use snakepit_json::results::value_text;
use snakepit_machine::{Principal, StopOutcome};
use snakepit_pool::CallError;
use snakepit_proto::bridge::ToolChunk;
use snakepit_proto::session::{Job, JobItem, JobUpdate};
use snakepit_proto::values::any_to_json;
use tokio::sync::oneshot;
use tonic::Code;

use crate::calls::Router;
use crate::failure::{ErrorKind, Failure};
use crate::jobs::job_to_response;
use crate::messages::convert::ResponseStream;
use crate::tasks;

/// Cancels a job when it is dropped, unless it has sent a message.
type CancelGuard = oneshot::Sender<()>;

impl Router {
    /// A guard that cancels a job on behalf of its caller.
    pub(super) fn cancel_on_drop(self: &Arc<Self>, id: JobId, caller: Principal) -> CancelGuard {
        let (guard, disarmed) = oneshot::channel();
        let router = self.clone();
        tasks::spawn(async move {
            if disarmed.await.is_err()
                && let Err(failure) = Box::pin(router.cancel_job(&id, &caller)).await
            {
                tracing::warn!("cannot cancel job {id}, whose caller has left: {failure}");
            }
        });
        guard
    }

    async fn cancel_job(&self, id: &JobId, caller: &Principal) -> Result<(), Failure> {
        let context = self.replica.internal_context(caller)?;
        let (names, is_workflow) = (vec![id.name.clone()], self.catalog.workflow_test());
        let outcome = StopOutcome::Cancelled;
        self.jobs
            .cancel_jobs(&context, &id.session, names, 0, outcome, &is_workflow)
            .await
            .map(drop)
    }
}

/// What the client has received so far.
struct Progress {
    tool: String,
    job_id: String,
    has_items: bool,
    guard: Option<CancelGuard>,
}

/// Converts the updates of a job of `tool`.
pub(super) fn to_chunks(
    tool: String,
    updates: ResponseStream<JobUpdate>,
    guard: Option<CancelGuard>,
) -> ResponseStream<ToolChunk> {
    let progress = Progress {
        tool,
        job_id: String::new(),
        has_items: false,
        guard,
    };
    let batches = stream::unfold(Some((progress, updates)), |state| async move {
        let (mut progress, mut updates) = state?;
        let update = updates.next().await?;
        Some(
            match update.and_then(|it| progress.convert(it).map_err(Failure::into_status)) {
                Ok(chunks) => (
                    chunks.into_iter().map(Ok).collect(),
                    Some((progress, updates)),
                ),
                Err(status)
                    if status.code() == Code::DeadlineExceeded && progress.guard.is_some() =>
                {
                    // The job's own error would say that it goes on.
                    let timeout = Failure::from(CallError::DeadlineExceeded { maybe: true });
                    (vec![Err(timeout.into_status())], None)
                }
                Err(status) => {
                    // The error names the job, so that the client can follow it.
                    progress.disarm();
                    (vec![Err(status)], None)
                }
            },
        )
    });
    Box::pin(batches.flat_map(stream::iter))
}

impl Progress {
    fn disarm(&mut self) {
        if let Some(guard) = self.guard.take() {
            let _ = guard.send(());
        }
    }

    fn convert(&mut self, update: JobUpdate) -> Result<Vec<ToolChunk>, Failure> {
        if !update.job_id.is_empty() {
            self.job_id = update.job_id;
        }
        if update.gap {
            return Err(self.interrupted("has items that are no longer buffered"));
        }
        if update.restart && self.has_items {
            return Err(self.interrupted("runs again, so its items so far are void"));
        }
        if let Some(job) = update.end {
            self.disarm();
            return result_chunk(*job).map(Vec::from_iter);
        }
        self.has_items |= !update.items.is_empty();
        update.items.iter().map(|item| self.chunk(item)).collect()
    }

    fn chunk(&self, item: &JobItem) -> Result<ToolChunk, Failure> {
        let mut chunk = ToolChunk {
            chunk_id: format!("{}-{}", self.tool, item.number),
            number: item.number,
            ..ToolChunk::default()
        };
        let value = item.value.as_ref();
        if value.is_some_and(|value| value.type_url.ends_with(".bytes")) {
            chunk.data = item.binary_value.clone();
            let content_type = "application/octet-stream".to_owned();
            chunk.metadata.insert("content_type".into(), content_type);
        } else {
            let text = value_text(value, &item.binary_value);
            let text = text.map_err(|_| self.interrupted("has an item that is not JSON"))?;
            chunk.data = text.into_owned().into();
        }
        Ok(chunk)
    }

    fn interrupted(&self, problem: &str) -> Failure {
        let id = &self.job_id;
        let message = format!(
            "the stream has ended, because its job {id} {problem}; hint: don't call again, but follow the job with `snakepit job stream {id}`, or with StreamJob"
        );
        let failure = Failure::uncertain(ErrorKind::Lost, message);
        match id.parse::<JobId>() {
            Ok(id) => failure.with_job_id(&id),
            Err(_) => failure,
        }
    }
}

/// The chunk with a finished job's result, unless that is null. Fails as a direct stream would.
fn result_chunk(job: Job) -> Result<Option<ToolChunk>, Failure> {
    let response = job_to_response(job)?;
    if !response.success {
        let error = Box::new(response.error.unwrap_or_default());
        return Err(CallError::ToolFailed { error }.into());
    }
    let result = any_to_json(response.result.as_ref(), &response.binary_result);
    let is_null = result.is_ok_and(|json| json.is_null());
    Ok((!is_null).then(|| ToolChunk::of_result(response)))
}
