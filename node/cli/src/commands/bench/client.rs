//! The clients of a benchmark. They use gRPC directly, without retries, so that each failure is counted.

use std::collections::BTreeMap;

use snakepit_client::{Access, Consistency, any_from_json};
use snakepit_proto::{bridge, headers};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;

use super::workload::Workload;
use super::{Args, Op, workload};
use crate::load_generator::{Operation, RepeatedCall};

const SET: &str = "/snakepit.bridge.BridgeService/SetVariable";
const GET: &str = "/snakepit.bridge.BridgeService/GetVariable";
const SET_MANY: &str = "/snakepit.bridge.BridgeService/SetVariables";
const GET_MANY: &str = "/snakepit.bridge.BridgeService/GetVariables";
const LIST: &str = "/snakepit.bridge.BridgeService/ListVariables";
const HISTORY: &str = "/snakepit.bridge.BridgeService/GetVariableHistory";
const CALL: &str = "/snakepit.bridge.BridgeService/ExecuteTool";

/// A unique request id, as a metadata value.
pub(super) fn request_id() -> MetadataValue<Ascii> {
    let id = uuid::Uuid::now_v7().to_string();
    MetadataValue::try_from(id).expect("ids are made of letters, digits and hyphens")
}

/// One client of a benchmark.
#[derive(Debug)]
pub(super) struct BenchClient {
    op: Op,
    caller: RepeatedCall,
    /// Number of variables or versions that a response must have.
    items: usize,
    /// The session of `list`.
    listed: String,
}

impl BenchClient {
    /// Create client `number` of a workload.
    pub fn new(op: Op, channel: Channel, workload: &Workload, number: usize, args: &Args) -> Self {
        let (session_id, variable_identifier) = workload.client_variable(number);
        let value = any_from_json(&workload.value.clone().into(), Some("string")).0;
        let mut caller = match op {
            // `failover` measures with `set`. `watch` has no such clients.
            Op::Set | Op::Failover | Op::Watch => {
                let message = bridge::SetVariableRequest {
                    session_id,
                    variable_identifier,
                    value: Some(value),
                    ..Default::default()
                };
                RepeatedCall::new(channel, SET, &message)
            }
            Op::Get => {
                let message = bridge::GetVariableRequest {
                    session_id,
                    variable_identifier,
                    ..Default::default()
                };
                RepeatedCall::new(channel, GET, &message)
            }
            Op::BatchSet => {
                let names = Workload::names(op, args).into_iter();
                let message = bridge::BatchSetVariablesRequest {
                    session_id,
                    updates: names.map(|name| (name, value.clone())).collect(),
                    atomic: true,
                    ..Default::default()
                };
                RepeatedCall::new(channel, SET_MANY, &message)
            }
            Op::BatchGet => {
                let message = bridge::BatchGetVariablesRequest {
                    session_id,
                    variable_identifiers: Workload::names(op, args),
                    ..Default::default()
                };
                RepeatedCall::new(channel, GET_MANY, &message)
            }
            Op::List => RepeatedCall::new(channel, LIST, &bridge::ListVariablesRequest::default()),
            Op::History => {
                let message = bridge::GetVariableHistoryRequest {
                    session_id: workload.client_variable(0).0,
                    variable_identifier: workload::HISTORY.to_owned(),
                    limit: op.items(args) as i32,
                    ..Default::default()
                };
                RepeatedCall::new(channel, HISTORY, &message)
            }
            Op::Call => {
                let message = bridge::ExecuteToolRequest {
                    tool_name: args.tool.clone(),
                    parameters: BTreeMap::from([("value".to_owned(), value)]),
                    ..Default::default()
                };
                RepeatedCall::new(channel, CALL, &message)
            }
        };
        if matches!(op, Op::Get | Op::BatchGet | Op::List | Op::History) {
            let level = Consistency::from(args.consistency).name();
            let level = MetadataValue::from_static(level);
            caller.metadata.insert(headers::CONSISTENCY, level);
        }
        let (items, listed) = (op.items(args), workload.listed());
        Self {
            op,
            caller,
            items,
            listed,
        }
    }

    /// The same client, with the token of this access.
    pub fn with_access(mut self, access: &Access) -> Self {
        access.authorize(&mut self.caller.metadata);
        self
    }

    /// Set the variable. `id` is the request id.
    pub async fn set(&mut self, id: MetadataValue<Ascii>) -> Result<(), String> {
        self.caller.metadata.insert(headers::REQUEST_ID, id);
        let response: bridge::SetVariableResponse = self.caller.call().await?;
        check(response.success, "refused")
    }

    /// Read all pages of the variables.
    async fn list(&self) -> Result<(), String> {
        let mut request = bridge::ListVariablesRequest {
            session_id: self.listed.clone(),
            ..Default::default()
        };
        let mut found = 0;
        loop {
            let page: bridge::ListVariablesResponse =
                self.caller.with_message(&request).call().await?;
            found += page.variables.len();
            if page.next_page_token.is_empty() {
                return check(found == self.items, "incomplete");
            }
            request.page_token = page.next_page_token;
        }
    }
}

impl Operation for BenchClient {
    async fn run(&mut self) -> Result<(), String> {
        match self.op {
            Op::Set | Op::Failover | Op::Watch => self.set(request_id()).await,
            Op::BatchSet => {
                self.caller
                    .metadata
                    .insert(headers::REQUEST_ID, request_id());
                let response: bridge::BatchSetVariablesResponse = self.caller.call().await?;
                check(response.success, "refused")
            }
            Op::BatchGet => {
                let response: bridge::BatchGetVariablesResponse = self.caller.call().await?;
                check(response.variables.len() == self.items, "incomplete")
            }
            Op::List => self.list().await,
            Op::History => {
                let response: bridge::GetVariableHistoryResponse = self.caller.call().await?;
                check(response.entries.len() == self.items, "incomplete")
            }
            Op::Get => {
                let response: bridge::GetVariableResponse = self.caller.call().await?;
                check(response.variable.is_some(), "not_found")
            }
            Op::Call => {
                let response: bridge::ExecuteToolResponse = self.caller.call().await?;
                check(response.success, "tool_error")
            }
        }
    }
}

fn check(success: bool, kind: &str) -> Result<(), String> {
    match success {
        true => Ok(()),
        false => Err(kind.to_owned()),
    }
}
