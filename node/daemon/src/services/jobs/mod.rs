//! Requests about jobs. `replica::jobs` does most of the work, and the router knows the tools and the running attempts.

pub(crate) mod control;
pub(crate) mod list;
pub(crate) mod progress;
pub(crate) mod reasons;

use snakepit_proto::bridge::WatchVariablesRequest;
use snakepit_proto::session::*;

use crate::messages::convert::ResponseStream;
use crate::services::serve::service;

service! {
    impl jobs_server::Jobs {
        type WatchWithJobsStream = ResponseStream<WatchUpdate>;
        type StreamJobStream = ResponseStream<JobUpdate>;
    }
    "CommitJobs" commit_jobs(CommitRequest) -> CommitJobsResponse = control::commit_jobs;
    "GetJob" get_job(GetJobRequest) -> Job = progress::get_job;
    "ListJobs" list_jobs(ListJobsRequest) -> ListJobsResponse = list::list_jobs;
    "RetryJob" retry_job(RetryJobRequest) -> RetryJobResponse = control::retry_job;
    "CancelJobs" cancel_jobs(CancelJobsRequest) -> CancelJobsResponse = control::cancel_jobs;
    "PauseJobs" pause_jobs(PauseJobsRequest) -> PauseJobsResponse = control::pause_jobs;
    "StopJob" stop_job(StopJobRequest) -> StopJobResponse = control::stop_job;
    "WatchWithJobs" watch_with_jobs(WatchVariablesRequest) -> ResponseStream<WatchUpdate> = progress::watch_with_jobs;
    "GetStep" get_step(GetStepRequest) -> GetStepResponse = progress::get_step;
    "PutStep" put_step(PutStepRequest) -> PutStepResponse = progress::put_step;
    "StreamJob" stream_job(StreamJobRequest) -> ResponseStream<JobUpdate> = progress::stream_job;
}
