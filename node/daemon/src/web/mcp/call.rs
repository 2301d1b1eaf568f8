//! `tools/call`: runs a tool, and reports its progress and its result.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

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
use super::content::{Chunks, Content};
use super::message::Params;
use super::mirrors::Mirrors;
use super::response::{Envelope, Fault, JSON_WAIT_MAX, Running, SILENCE_MAX, Update};
use super::tasks::{self, Task};
use super::{Answer, Endpoint, arguments, sessions, tools};
use crate::gate::Admission;
use crate::request::VerifiedUser;
use crate::services::bridge::tools::{execute_streaming_tool, execute_tool};
use crate::services::serve::Method;
use crate::web::client::{WebClient, bridge_method};

const EXECUTE: Method = bridge_method("ExecuteTool");
const STREAM: Method = bridge_method("ExecuteStreamingTool");
/// Number of messages that wait for a slow client. Then the tool waits too.
const UPDATES_MAX: usize = 16;

/// One admitted call.
struct Call {
    client: WebClient,
    user: Option<Arc<VerifiedUser>>,
    /// `None` if the client wants no progress.
    progress_token: Option<String>,
    updates: mpsc::Sender<Update>,
}

/// How a call gets its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Value,
    Stream,
    /// The tool is durable.
    Job,
    /// It waits for the job of an earlier call.
    Wait,
}

/// The request for a tool. The status is for the model.
type Prepared = Result<(ExecuteToolRequest, Way), Status>;

/// Check that a call is allowed, and check its arguments.
pub(super) async fn start(
    endpoint: &Endpoint,
    client: WebClient,
    (params, mirrors): (Params, Mirrors),
    envelope: Envelope,
    cancellation: Cancellation,
) -> Result<Answer, Fault> {
    let name = params.name.unwrap_or_default();
    let method = match name.as_str() {
        CREATE_SESSION => sessions::CREATE,
        END_SESSION => sessions::END,
        _ => EXECUTE,
    };
    let Admission { user, mut end } = client.admit(method).await?;
    let prepared = tokio::select! {
        prepared = prepare(endpoint, &name, params.arguments, mirrors) => prepared?,
        status = &mut end => return Err(status.into()),
    };
    let prepared = match prepared {
        Ok((request, Way::Job)) if params.meta.knows_tasks => {
            return Ok(Answer::Message(
                match Task::submit(&client, user.as_ref(), request).await {
                    Ok(task) => envelope.typed_message(&task.created(), "task"),
                    Err(status) => {
                        envelope.message(&Content::of_status(&with_session_hint(status)))
                    }
                },
            ));
        }
        other => other,
    };
    let (updates, received) = mpsc::channel(UPDATES_MAX);
    let has_progress = params.meta.progress_token.is_some();
    let call = Call {
        client,
        user,
        progress_token: params.meta.progress_token,
        updates,
    };
    let run = Box::pin(async move {
        // The whole guard must live as long as the call.
        let cancellation = cancellation;
        let result = tokio::select! {
            biased;
            // The client expects no response.
            () = cancellation.cancelled.cancelled() => return,
            status = end => Err(status),
            result = call.run(prepared) => result,
        };
        let content = result.unwrap_or_else(|status| Content::of_status(&status));
        let _ = call.updates.send(Update::Result(content)).await;
    });
    let run = stream::once(run).filter_map(|()| ready(None));
    let updates = stream::select(run, ReceiverStream::new(received));
    Ok(Answer::Call(Running {
        envelope,
        updates: updates.fuse().boxed(),
        has_progress,
    }))
}

async fn prepare(
    endpoint: &Endpoint,
    name: &str,
    arguments: Bytes,
    mirrors: Mirrors,
) -> Result<Prepared, Fault> {
    let mut found = tools::find(&endpoint.node, name).await;
    // A pool that is starting may have a tool with this name, so the tool of the node comes last.
    let is_waiter = name == tasks::WAIT_FOR_JOB && matches!(found, Ok(None));
    if is_waiter {
        found = Ok(tasks::wait_spec(&endpoint.node));
    }
    let spec = match found {
        Ok(Some(spec)) => spec,
        Ok(None) => {
            let reason = format!("there is no tool {name:.100}; hint: tools/list shows all tools");
            return Err(Fault::params(StatusCode::OK, reason));
        }
        Err(status) => return Ok(Err(status)),
    };
    let request = arguments::request(&endpoint.checkers, &spec, arguments, mirrors).await?;
    let way = match spec.durable {
        _ if is_waiter => Way::Wait,
        Some(_) => Way::Job,
        None if spec.only_streams() => Way::Stream,
        None => Way::Value,
    };
    Ok(request.map(|request| (request, way)))
}

impl Call {
    async fn run(&self, prepared: Prepared) -> Result<Content, Status> {
        let (request, way) = prepared?;
        let (client, user) = (&self.client, self.user.as_ref());
        let result = match request.tool_name.as_str() {
            CREATE_SESSION => return sessions::create(client, user, &request).await,
            END_SESSION => return sessions::end(client, user, &request).await,
            _ => match way {
                Way::Value => self.execute(request).await,
                Way::Stream => self.stream(request).await,
                Way::Job | Way::Wait => Box::pin(self.wait_for_job(request, way)).await,
            },
        };
        result.map_err(with_session_hint)
    }

    async fn wait_for_job(&self, request: ExecuteToolRequest, way: Way) -> Result<Content, Status> {
        let (client, user) = (&self.client, self.user.as_ref());
        let (task, limit) = match way {
            Way::Wait => Task::of_wait(client, user, &request)?,
            _ => (Task::submit(client, user, request).await?, tasks::WAIT_MAX),
        };
        task.wait(limit, |seconds, text| self.beat(seconds, text))
            .await
    }

    /// Some clients wait only as long as progress comes. So it counts the seconds.
    async fn execute(&self, request: ExecuteToolRequest) -> Result<Content, Status> {
        let (user, began_at) = (self.user.as_ref(), Instant::now());
        let mut response = pin!(self.client.call(user, EXECUTE, request, execute_tool));
        loop {
            if let Ok(response) = timeout(JSON_WAIT_MAX, &mut response).await {
                return response.map(Content::of_response);
            }
            let seconds = began_at.elapsed().as_secs();
            self.beat(seconds as f64, &format!("running for {seconds} s"));
        }
    }

    async fn stream(&self, mut request: ExecuteToolRequest) -> Result<Content, Status> {
        request.with_result = true;
        let (user, handle) = (self.user.as_ref(), execute_streaming_tool);
        let mut stream = self.client.call(user, STREAM, request, handle).await?;
        let (mut chunks, mut pauses) = (Chunks::default(), 0.0);
        loop {
            match timeout(SILENCE_MAX, stream.next()).await {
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
                    // Progress must grow, and stay below the number of the next chunk.
                    pauses += 1.0;
                    self.beat(
                        chunks.count() as f64 + pauses / (pauses + 1.0),
                        "still running",
                    );
                }
            }
        }
    }

    /// Show that the call is alive. A client that does not read must not hold it up.
    fn beat(&self, progress: f64, text: &str) {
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

/// If the session of a call does not exist, give a hint that a model can follow. The usual one names commands.
fn with_session_hint(status: Status) -> Status {
    if headers::missing(&status) != Some(MissingObject::Session) {
        return status;
    }
    let reason = without_hint(status.message());
    Status::not_found(format!(
        "{reason}; hint: {CREATE_SESSION} creates a new one"
    ))
}
