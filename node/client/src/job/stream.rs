//! The items that a job yields.

use prost::Message as _;
use snakepit_proto::bridge::bridge_service_client::BridgeServiceClient as Bridge;
use snakepit_proto::session::jobs_client::JobsClient as Jobs;
use snakepit_proto::session::{JobUpdate, StreamJobRequest};
use tonic::Streaming;

use super::JobId;
use crate::call::{Timeout, rpc};
use crate::error::Result;
use crate::resumable::{ItemStream, Resumable, stream_of};
use crate::{CallRequest, Client, ClientError};

impl Client {
    /// The updates of a job after an offset, which may be empty. If a node fails, the stream continues on another one.
    /// The last update has the ended job. Dropping the stream does not affect the job.
    pub fn stream_job(&self, id: &JobId, offset: &str) -> ItemStream<JobUpdate> {
        let request = StreamJobRequest {
            session_id: id.session.clone(),
            name: id.name.clone(),
            offset: offset.to_owned(),
        };
        stream_of(self, Updates(request, false))
    }

    /// Submit the call of a serial tool as a job. Calls with the same idempotency key get the same job.
    pub async fn submit_call(&self, call: CallRequest) -> Result<JobId> {
        let (client, retry) = (call.client(self), call.retry());
        let mut request = call.into_message(true);
        request.with_job = true;
        let send = rpc!(Bridge::execute_streaming_tool);
        let answer = client.call(retry, Timeout::Remaining, request, send);
        let first = answer.await?.value.message().await.ok().flatten();
        let update = first.and_then(|chunk| JobUpdate::decode(chunk.job_update).ok());
        let id = update.unwrap_or_default().job_id;
        id.parse().map_err(|_| {
            ClientError::Unknown("the stream has ended before it named its job".into())
        })
    }
}

/// The next request, and whether the job's id was returned.
struct Updates(StreamJobRequest, bool);

impl Resumable for Updates {
    type Message = JobUpdate;
    type Item = JobUpdate;

    async fn open(&mut self, client: &Client) -> Result<Streaming<JobUpdate>> {
        let request = self.0.clone();
        client.open_stream(request, rpc!(Jobs::stream_job)).await
    }

    fn receive(&mut self, update: JobUpdate) -> Result<Option<JobUpdate>> {
        self.0.offset.clone_from(&update.offset);
        let is_repeat = !update.job_id.is_empty() && std::mem::replace(&mut self.1, true);
        Ok((!is_repeat).then_some(update))
    }

    fn is_finite(&self) -> bool {
        true
    }
}
