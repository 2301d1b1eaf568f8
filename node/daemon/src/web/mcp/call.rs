//! `tools/call`: runs a tool, and reports its progress and result.

use std::future::ready;
use std::pin::pin;

use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use serde_json::json;
use snakepit_machine::wording::{MissingObject, without_hint};
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::headers;
use snakepit_proto::tools::{CREATE_SESSION, END_SESSION};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::cancellation::Cancellation;
use super::content::{ChunkCollector, Content};
use super::message::Params;
use super::mirrors::MirroredHeaders;
use super::response::{
    Envelope, FIRST_BYTE_TIMEOUT, KEEP_ALIVE_INTERVAL, RpcError, RunningCall, Update,
};
use super::tasks::{self, Task};
use super::{Endpoint, MessageOutcome, arguments, sessions, tools};
use crate::services::Method;
use crate::services::bridge::tools::{execute_streaming_tool, execute_tool};
use crate::web::client::{WebClient, bridge_method};

const EXECUTE: Method = bridge_method("ExecuteTool");
const STREAM: Method = bridge_method("ExecuteStreamingTool");
/// How many messages are buffered for a slow client before the tool is made to wait.
const UPDATES_MAX: usize = 16;

/// An admitted call.
struct Call {
    client: WebClient,

    /// `None` if the client didn't ask for progress.
    progress_token: Option<String>,
    updates: mpsc::Sender<Update>,
}

/// How a call gets its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallMode {
    Value,
    Stream,
    /// The tool is durable.
    Job,
    /// Waits for the job that an earlier call submitted.
    Wait,
}

/// The request for a tool, or an error to show to the model.
type PreparedCall = Result<(ExecuteToolRequest, CallMode), Status>;

/// Authorizes a call, validates its arguments, and starts it.
pub(super) async fn start(
    endpoint: &Endpoint,
    mut client: WebClient,
    (params, mirrors): (Params, MirroredHeaders),
    envelope: Envelope,
    cancellation: Cancellation,
) -> Result<MessageOutcome, RpcError> {
    let name = params.name.unwrap_or_default();
    let method = match name.as_str() {
        CREATE_SESSION => sessions::CREATE,
        END_SESSION => sessions::END,
        _ => EXECUTE,
    };
    let mut revocation = client.admit(method).await?;
    let prepared = tokio::select! {
        prepared = prepare(endpoint, &name, params.arguments, mirrors) => prepared?,
        status = &mut revocation => return Err(status.into()),
    };
    let prepared = match prepared {
        Ok((request, CallMode::Job)) if params.meta.supports_tasks => {
            let message = match Task::submit(&client, request).await {
                Ok(task) => envelope.typed_message(&task.creation_result(), "task"),
                Err(status) => envelope.message(&Content::from_status(&with_session_hint(status))),
            };
            return Ok(MessageOutcome::Message(message));
        }
        other => other,
    };
    let (updates, update_receiver) = mpsc::channel(UPDATES_MAX);
    let has_progress = params.meta.progress_token.is_some();
    let call = Call {
        client,
        progress_token: params.meta.progress_token,
        updates,
    };
    let run = Box::pin(async move {
        // Move the whole guard in, so that it lives as long as the call.
        let cancellation = cancellation;
        let result = tokio::select! {
            biased;
            // A client that has cancelled its call expects no response.
            () = cancellation.cancelled.cancelled() => return,
            status = revocation => Err(status),
            result = call.run(prepared) => result,
        };
        let content = result.unwrap_or_else(|status| Content::from_status(&status));
        let _ = call.updates.send(Update::Result(content)).await;
    });
    // Merge the call into the stream of updates, so that polling the stream drives the call.
    let run = stream::once(run).filter_map(|()| ready(None));
    let updates = stream::select(run, ReceiverStream::new(update_receiver));
    Ok(MessageOutcome::Call(RunningCall {
        envelope,
        updates: updates.fuse().boxed(),
        has_progress,
    }))
}

async fn prepare(
    endpoint: &Endpoint,
    name: &str,
    arguments: Bytes,
    mirrors: MirroredHeaders,
) -> Result<PreparedCall, RpcError> {
    let mut lookup = tools::find(&endpoint.node, name).await;
    // A pool that is still starting may have a tool with this name, so the built-in one is tried last.
    let is_builtin_wait = name == tasks::WAIT_FOR_JOB && matches!(lookup, Ok(None));
    if is_builtin_wait {
        lookup = Ok(tasks::wait_spec(&endpoint.node));
    }
    let spec = match lookup {
        Ok(Some(spec)) => spec,
        Ok(None) => {
            let reason = format!("there is no tool {name:.100}; hint: tools/list shows all tools");
            return Err(RpcError::invalid_params(StatusCode::OK, reason));
        }
        Err(status) => return Ok(Err(status)),
    };
    let request = arguments::request(&endpoint.checkers, &spec, arguments, mirrors).await?;
    let mode = match spec.durable {
        _ if is_builtin_wait => CallMode::Wait,
        Some(_) => CallMode::Job,
        None if spec.only_streams() => CallMode::Stream,
        None => CallMode::Value,
    };
    Ok(request.map(|request| (request, mode)))
}

impl Call {
    async fn run(&self, prepared: PreparedCall) -> Result<Content, Status> {
        let (request, mode) = prepared?;

        let result = match request.tool_name.as_str() {
            CREATE_SESSION => return sessions::create(&self.client, &request).await,
            END_SESSION => return sessions::end(&self.client, &request).await,
            _ => match mode {
                CallMode::Value => self.execute(request).await,
                CallMode::Stream => self.stream(request).await,
                CallMode::Job | CallMode::Wait => Box::pin(self.wait_for_job(request, mode)).await,
            },
        };
        result.map_err(with_session_hint)
    }

    async fn wait_for_job(
        &self,
        request: ExecuteToolRequest,
        mode: CallMode,
    ) -> Result<Content, Status> {
        let (task, limit) = match mode {
            CallMode::Wait => Task::for_wait(&self.client, &request)?,
            _ => (Task::submit(&self.client, request).await?, tasks::WAIT_MAX),
        };
        task.wait(limit, |seconds, text| self.heartbeat(seconds, text))
            .await
    }

    /// Runs a non-streaming call. Some clients only keep waiting while progress arrives, so this reports the elapsed
    /// seconds as progress.
    async fn execute(&self, request: ExecuteToolRequest) -> Result<Content, Status> {
        let started = Instant::now();
        let mut response = pin!(self.client.call(EXECUTE, request, execute_tool));
        loop {
            if let Ok(response) = timeout(FIRST_BYTE_TIMEOUT, &mut response).await {
                return response.map(Content::from_response);
            }
            let seconds = started.elapsed().as_secs();
            self.heartbeat(seconds as f64, &format!("running for {seconds} s"));
        }
    }

    async fn stream(&self, mut request: ExecuteToolRequest) -> Result<Content, Status> {
        request.with_result = true;
        let call = self.client.call(STREAM, request, execute_streaming_tool);
        let mut stream = call.await?;
        let (mut chunks, mut idle_intervals) = (ChunkCollector::default(), 0.0);
        loop {
            match timeout(KEEP_ALIVE_INTERVAL, stream.next()).await {
                Ok(None) => return Ok(chunks.into_content()),
                Ok(Some(Err(status))) => return Ok(chunks.into_failure(&with_session_hint(status))),
                Ok(Some(Ok(chunk))) => {
                    let text = chunks.push(chunk);
                    if let Some(update) =
                        text.and_then(|text| self.progress(chunks.count() as f64, &text))
                    {
                        let _ = self.updates.send(update).await;
                    }
                }
                Err(_) => {
                    // Progress must increase, but stay below the next chunk's number.
                    idle_intervals += 1.0;
                    let progress = chunks.count() as f64 + idle_intervals / (idle_intervals + 1.0);
                    self.heartbeat(progress, "still running");
                }
            }
        }
    }

    /// Reports that the call is still alive, without blocking on a client that isn't reading.
    fn heartbeat(&self, progress: f64, text: &str) {
        if let Some(update) = self.progress(progress, text) {
            let _ = self.updates.try_send(update);
        }
    }

    fn progress(&self, progress: f64, text: &str) -> Option<Update> {
        let (token, text) = (self.progress_token.as_ref()?, json!(text));
        Some(Update::Progress(format!(
            r#"{{"jsonrpc":"2.0","method":"notifications/progress","params":{{"progressToken":{token},"progress":{progress},"message":{text}}}}}"#
        )))
    }
}

/// Replaces the hint for a missing session with one that a model can follow. The usual hint names CLI commands.
fn with_session_hint(status: Status) -> Status {
    if headers::missing(&status) != Some(MissingObject::Session) {
        return status;
    }
    let reason = without_hint(status.message());
    Status::not_found(format!(
        "{reason}; hint: {CREATE_SESSION} creates a new one"
    ))
}
