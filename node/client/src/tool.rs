//! Tool calls.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value as Json;
use snakepit_proto::bridge::{
    ExecuteToolRequest, ExecuteToolResponse, ToolError,
    bridge_service_client::BridgeServiceClient as Bridge,
};
use snakepit_proto::values::is_raw;

use crate::call::{Retry, Timeout, rpc};
use crate::error::Result;
use crate::json::{any_to_json, anys_from_json};
use crate::{Client, ClientError, Indexed};

/// A tool call.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CallRequest {
    /// Name of the tool.
    pub tool: String,
    /// Session of the call; empty for none.
    pub session: String,
    /// Parameters.
    pub parameters: BTreeMap<String, Json>,
    /// Metadata for the tool.
    pub metadata: BTreeMap<String, String>,
    /// Maximum duration, which applies to all nodes and workers involved; `None` for the client's `timeout`.
    pub deadline: Option<Duration>,
    /// Let only the pool limit the duration if there is no `deadline`, and not the client's `timeout`.
    pub is_limited_by_pool: bool,
    /// Idempotency key. A later call with the same key gets the result of the first call. Empty for none.
    pub idempotency_key: String,
    /// Pool that must run the call; empty for any pool with the tool.
    pub pool: String,
    /// Whether the call may run more than once. Then the cluster and this client retry it if its worker or node fails.
    pub idempotent: bool,
    /// An id that connects the logs and traces of all requests for one task; empty for none.
    pub correlation_id: String,
    /// Position at which a streaming call continues; `None` starts a new call.
    pub resume: Option<StreamPosition>,
}

/// A position in the stream of a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamPosition {
    /// Id of the call.
    pub call_id: String,
    /// Number of the next chunk, starting at 0.
    pub number: u64,
}

impl CallRequest {
    pub(crate) fn retry(&self) -> Retry {
        if self.idempotent || !self.idempotency_key.is_empty() {
            Retry::Deduplicated
        } else {
            Retry::IfNotStarted
        }
    }

    pub(crate) fn timeout(&self) -> Timeout {
        match self.deadline {
            None if self.is_limited_by_pool => Timeout::Pool,
            _ => Timeout::Tool,
        }
    }

    /// A client with the timeout and the idempotency key of the call.
    pub(crate) fn client(&self, client: &Client) -> Client {
        let mut client = client.clone();
        client.idempotency_key.clone_from(&self.idempotency_key);
        match self.deadline {
            Some(deadline) => client.with_timeout(deadline),
            None => client,
        }
    }

    pub(crate) fn into_message(self, stream: bool) -> ExecuteToolRequest {
        let (parameters, binary_parameters) = anys_from_json(self.parameters);
        let mut metadata = self.metadata;
        let idempotent = if self.idempotent { "true" } else { "" };
        for (key, value) in [
            ("pool", self.pool.as_str()),
            ("idempotent", idempotent),
            ("correlation_id", self.correlation_id.as_str()),
        ] {
            if !value.is_empty() {
                metadata.insert(key.to_owned(), value.to_owned());
            }
        }
        let resume = self.resume.unwrap_or_default();
        ExecuteToolRequest {
            session_id: self.session,
            tool_name: self.tool,
            parameters,
            metadata,
            stream,
            binary_parameters,
            resume_call_id: resume.call_id,
            resume_from: resume.number,
            with_result: stream,
            ..Default::default()
        }
    }
}

/// The result of a tool call.
#[derive(Clone, Debug, PartialEq)]
pub struct CallAnswer {
    /// The returned value, or the exception.
    pub outcome: Result<Json, ToolError>,
    /// Binary data that the tool returned in addition to the value; empty for none.
    pub binary: Bytes,
    /// Node that ran the call.
    pub node_id: u64,
    /// Worker that ran the call.
    pub worker_id: String,
    /// Id of the call in the log.
    pub call_id: String,
    /// Duration of the call, in milliseconds.
    pub execution_time_ms: u64,
    /// End of the standard output of the tool.
    pub stdout: String,
    /// End of the standard error of the tool.
    pub stderr: String,
    /// Whether this is the result of an earlier call with the same idempotency key.
    pub recorded: bool,
    /// How often the call was started.
    pub attempts: u32,
    /// Pool that ran the call.
    pub pool: String,
}

impl Client {
    /// Call a tool and wait for the result. The call is retried if it has definitely not started, is idempotent, or has
    /// an idempotency key. The error `Unknown` means that the call may have run.
    pub async fn call_tool(&self, call: CallRequest) -> Result<Indexed<CallAnswer>> {
        let (client, retry, timeout) = (call.client(self), call.retry(), call.timeout());
        let request = call.into_message(false);
        client.execute_tool(retry, timeout, request).await
    }

    /// Repeat a tool call from the log with the unchanged request. It is retried only if it has definitely not started.
    pub async fn call_recorded(&self, request: ExecuteToolRequest) -> Result<Indexed<CallAnswer>> {
        let client = self.clone().with_raw_arrays();
        let (retry, timeout) = (Retry::IfNotStarted, Timeout::Remaining);
        client.execute_tool(retry, timeout, request).await
    }

    async fn execute_tool(
        &self,
        retry: Retry,
        timeout: Timeout,
        request: ExecuteToolRequest,
    ) -> Result<Indexed<CallAnswer>> {
        self.call(retry, timeout, request, rpc!(Bridge::execute_tool))
            .await?
            .try_map(CallAnswer::try_from)
    }
}

impl TryFrom<ExecuteToolResponse> for CallAnswer {
    type Error = ClientError;

    fn try_from(mut answer: ExecuteToolResponse) -> Result<Self> {
        // For bytes and raw arrays, the binary result is the value itself. For other values, it is additional data.
        let is_payload = |any: &prost_types::Any| any.type_url.ends_with(".bytes") || is_raw(any);
        let payload = if answer.result.as_ref().is_some_and(is_payload) {
            std::mem::take(&mut answer.binary_result)
        } else {
            Bytes::new()
        };
        Ok(Self {
            outcome: if answer.success {
                Ok(any_to_json(answer.result.as_ref(), &payload)?)
            } else {
                Err(answer.error.unwrap_or_default())
            },
            binary: answer.binary_result,
            node_id: answer.node_id,
            worker_id: answer.worker_id,
            call_id: answer.call_id,
            execution_time_ms: u64::try_from(answer.execution_time_ms).unwrap_or(0),
            stdout: answer.stdout,
            stderr: answer.stderr,
            recorded: answer.recorded,
            attempts: answer.attempts,
            pool: answer.pool,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_options_are_sent_as_metadata() {
        let call = CallRequest {
            tool: "add".into(),
            pool: "gpu".into(),
            idempotent: true,
            correlation_id: "c-1".into(),
            metadata: [("a".into(), "b".into())].into(),
            resume: Some(StreamPosition {
                call_id: "x".into(),
                number: 3,
            }),
            ..Default::default()
        };
        assert_eq!(call.retry(), Retry::Deduplicated);
        let message = call.into_message(true);
        let metadata: Vec<_> = message
            .metadata
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        assert_eq!(
            metadata,
            ["a=b", "correlation_id=c-1", "idempotent=true", "pool=gpu"]
        );
        assert_eq!(
            (message.resume_call_id.as_str(), message.resume_from),
            ("x", 3)
        );
        let plain = CallRequest::default();
        assert_eq!(plain.retry(), Retry::IfNotStarted);
        assert!(plain.into_message(false).metadata.is_empty());
    }
}
