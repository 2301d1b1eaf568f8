//! Requests about jobs. `replica::jobs` does most of the work, and the router knows the tools and the running attempts.

pub(crate) mod cancel;
pub(crate) mod commit;
pub(crate) mod get;
pub(crate) mod list;
mod pause;
pub(super) mod reasons;
pub(crate) mod retry;
mod steps;
pub(crate) mod stream;
mod watch;

use snakepit_proto::bridge::WatchVariablesRequest;
use snakepit_proto::session::*;

use crate::messages::convert::ResponseStream;
use crate::services::serve::service;

service! {
    impl jobs_server::Jobs {
        type WatchWithJobsStream = ResponseStream<WatchUpdate>;
        type StreamJobStream = ResponseStream<JobUpdate>;
    }
    "CommitJobs" commit_jobs(CommitRequest) -> CommitJobsResponse = commit::handle;
    "GetJob" get_job(GetJobRequest) -> Job = get::handle;
    "ListJobs" list_jobs(ListJobsRequest) -> ListJobsResponse = list::handle;
    "RetryJob" retry_job(RetryJobRequest) -> RetryJobResponse = retry::handle;
    "CancelJobs" cancel_jobs(CancelJobsRequest) -> CancelJobsResponse = cancel::handle;
    "PauseJobs" pause_jobs(PauseJobsRequest) -> PauseJobsResponse = pause::handle;
    "StopJob" stop_job(StopJobRequest) -> StopJobResponse = cancel::stop;
    "WatchWithJobs" watch_with_jobs(WatchVariablesRequest) -> ResponseStream<WatchUpdate> = watch::handle;
    "GetStep" get_step(GetStepRequest) -> GetStepResponse = steps::get;
    "PutStep" put_step(PutStepRequest) -> PutStepResponse = steps::put;
    "StreamJob" stream_job(StreamJobRequest) -> ResponseStream<JobUpdate> = stream::handle;
}
