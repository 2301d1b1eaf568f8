//! `tools/call`: runs a tool, and reports its progress and its result.

use std::future::ready;
use std::sync::Arc;

use axum::http::StatusCode;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use serde_json::json;
use serde_json::value::RawValue;
use snakepit_proto::bridge::{ExecuteToolRequest, ToolSpec};
use snakepit_proto::tools::{CREATE_SESSION, END_SESSION};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::arguments::{self, Arguments};
use super::caller::{Caller, bridge_method};
use super::cancellation::RunningCall;
use super::content::{Chunks, Content};
use super::message::Params;
use super::response::{Fault, Reply, Update};
use super::{sessions, tools};
use crate::gate::Admission;
use crate::replica::{MISSING_SESSION, VerifiedUser};
use crate::services::bridge::{execute_streaming_tool, execute_tool};
use crate::services::serve::Method;

const EXECUTE: Method = bridge_method("ExecuteTool");
const STREAM: Method = bridge_method("ExecuteStreamingTool");
/// Number of messages that wait for a slow client. Then the tool waits too.
const UPDATES_MAX: usize = 16;

/// One admitted call.
struct Call {
    caller: Caller,
    user: Option<Arc<VerifiedUser>>,
    spec: ToolSpec,
    /// `None` if the client wants no progress.
    progress_token: Option<Box<RawValue>>,
    updates: mpsc::Sender<Update>,
}

/// Check that a call is allowed. It runs while the returned stream is read.
pub(super) async fn start(
    caller: Caller,
    params: Params,
    reply: Reply,
    running: RunningCall,
    can_stream: bool,
) -> Result<BoxStream<'static, Update>, Fault> {
    let name = params.name.unwrap_or_default();
    let method = match name.as_str() {
        CREATE_SESSION => sessions::CREATE,
        END_SESSION => sessions::END,
        _ => EXECUTE,
    };
    let Admission { user, end } = caller.admit(method).await?;
    let spec = tools::find(&caller.node, &name).ok_or_else(|| {
        let reason = format!("there is no tool {name:.100}; hint: tools/list shows all tools");
        Fault::params(StatusCode::OK, reason)
    })?;
    let (updates, received) = mpsc::channel(UPDATES_MAX);
    let call = Call {
        caller,
        user,
        spec,
        progress_token: params.meta.progress_token.filter(|_| can_stream),
        updates,
    };
    let run = Box::pin(async move {
        // The whole guard must live as long as the call.
        let running = running;
        let result = tokio::select! {
            result = call.run(params.arguments) => result,
            status = end => Err(status),
            // The client expects no response.
            () = running.cancelled.cancelled() => return,
        };
        let content = result.unwrap_or_else(|status| Content::of_status(&status));
        let _ = call
            .updates
            .send(Update::Result(reply.message(&content)))
            .await;
    });
    let run = stream::once(run).filter_map(|()| ready(None));
    Ok(stream::select(run, ReceiverStream::new(received))
        .fuse()
        .boxed())
}

impl Call {
    async fn run(&self, arguments: Arguments) -> Result<Content, Status> {
        let request = arguments::request(&self.spec, arguments).await?;
        let (caller, user) = (&self.caller, self.user.as_ref());
        let result = match self.spec.name.as_str() {
            CREATE_SESSION => return sessions::create(caller, user, &request).await,
            END_SESSION => return sessions::end(caller, user, &request).await,
            _ if self.spec.only_streams() => self.stream(request).await,
            _ => {
                let response =
                    caller.request(user, (EXECUTE, false), request, execute_tool::handle);
                response.await.map(Content::of_response)
            }
        };
        result.map_err(with_session_hint)
    }

    async fn stream(&self, request: ExecuteToolRequest) -> Result<Content, Status> {
        let (user, handle) = (self.user.as_ref(), execute_streaming_tool::handle);
        let mut stream = self
            .caller
            .request(user, (STREAM, false), request, handle)
            .await?;
        let mut chunks = Chunks::default();
        while let Some(chunk) = stream.next().await {
            let Some(text) = chunks.push(&chunk?) else {
                continue;
            };
            if let Some(token) = &self.progress_token {
                let (progress, text) = (chunks.count(), json!(text));
                let message = format!(
                    r#"{{"jsonrpc":"2.0","method":"notifications/progress","params":{{"progressToken":{token},"progress":{progress},"message":{text}}}}}"#
                );
                let _ = self.updates.send(Update::Progress(message)).await;
            }
        }
        Ok(chunks.into_content())
    }
}

/// If the session of a call does not exist, give a hint that a model can follow. The usual one names commands.
fn with_session_hint(status: Status) -> Status {
    let reason = status.message().split("; hint:").next().unwrap_or_default();
    match status.code() {
        Code::NotFound if reason.starts_with(MISSING_SESSION) => Status::not_found(format!(
            "{reason}; hint: {CREATE_SESSION} creates a new one"
        )),
        _ => status,
    }
}
