//! The clients of a benchmark. They use gRPC directly, without retries, so that each failure is counted.

use std::collections::BTreeMap;

use snakepit_client::{Access, Consistency, any_from_json};
use snakepit_proto::{bridge, headers};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;

use super::workload::Workload;
use super::{Args, Op};
use crate::load_generator::{Operation, RepeatedCall};

const SET: &str = "/snakepit.bridge.BridgeService/SetVariable";
const GET: &str = "/snakepit.bridge.BridgeService/GetVariable";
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
}

impl BenchClient {
    /// Create client `number` of a workload.
    pub fn new(op: Op, channel: Channel, workload: &Workload, number: usize, args: &Args) -> Self {
        let (session_id, variable_identifier) = workload.client_variable(number);
        let value = any_from_json(&workload.value.clone().into(), Some("string")).0;
        let mut caller = match op {
            // `failover` measures with `set`.
            Op::Set | Op::Failover => {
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
            Op::Call => {
                let message = bridge::ExecuteToolRequest {
                    tool_name: args.tool.clone(),
                    parameters: BTreeMap::from([("value".to_owned(), value)]),
                    ..Default::default()
                };
                RepeatedCall::new(channel, CALL, &message)
            }
        };
        if op == Op::Get {
            let level = Consistency::from(args.consistency).name();
            let level = MetadataValue::from_static(level);
            caller.metadata.insert(headers::CONSISTENCY, level);
        }
        Self { op, caller }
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
}

impl Operation for BenchClient {
    async fn run(&mut self) -> Result<(), String> {
        match self.op {
            Op::Set | Op::Failover => self.set(request_id()).await,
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
