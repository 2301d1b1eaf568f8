//! Requests about jobs. `replica::jobs` does most of the work, and the router knows the tools and the running attempts.

pub(crate) mod cancel;
pub(crate) mod commit;
pub(crate) mod get;
pub(crate) mod list;
mod pause;
mod reasons;
pub(crate) mod retry;
pub(crate) mod stream;

use snakepit_proto::session::*;

use crate::messages::convert::ResponseStream;
use crate::services::serve::service;

service! {
    impl jobs_server::Jobs {
        type StreamJobStream = ResponseStream<JobUpdate>;
    }
    "CommitJobs" commit_jobs(CommitRequest) -> CommitJobsResponse = commit::handle;
    "GetJob" get_job(GetJobRequest) -> Job = get::handle;
    "ListJobs" list_jobs(ListJobsRequest) -> ListJobsResponse = list::handle;
    "RetryJob" retry_job(RetryJobRequest) -> RetryJobResponse = retry::handle;
    "CancelJobs" cancel_jobs(CancelJobsRequest) -> CancelJobsResponse = cancel::handle;
    "PauseJobs" pause_jobs(PauseJobsRequest) -> PauseJobsResponse = pause::handle;
    "StreamJob" stream_job(StreamJobRequest) -> ResponseStream<JobUpdate> = stream::handle;
}
