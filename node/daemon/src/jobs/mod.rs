//! Submits, reads and cancels jobs, for every protocol. The `runner` module runs them.
//!
//! Inside the daemon, a job is identified by a [`JobId`], and its state is a [`JobState`]. [`JobExt`] reads both from
//! messages.
//!
//! | Module | Purpose |
//! |---|---|
//! | `submit` | Validates and proposes new jobs |
//! | `arguments` | Checks arguments against a tool's parameters |
//! | `keywords` | Refuses a keyword that is both an option and an argument |
//! | `keys` | Derives the idempotency keys of child jobs |
//! | `permissions` | Decides who owns a job, and who may read its values |
//! | `read`, `list` | Read jobs from their rows and events |
//! | `past` | Rebuilds jobs from the event log when their rows are gone |
//! | `wait`, `follow` | Wait for a job to finish or change |
//! | `cancel`, `awaited_children` | Cancel and stop jobs, and find the children that a cancel reaches |
//! | `threads` | Deletes a session together with the chats that frameworks have named after it |
//! | `first_submit` | Tells whether a job follows the current rules, or those with which it began |
//! | `resubmit` | Submits a failed job again on request; automatic retries are in `runner::retry` |
//! | `steps` | Stores and reads the results of steps |
//! | `timeline` | Lists the steps that a job has stored |
//! | `entry` | Decrypts and decodes the entries of a workflow's journal |
//! | `operations` | Describes a journal for people |
//! | `outline` | Finds where a retry cuts a journal, and what would repeat |
//! | `risks`, `parents` | Find what a retry could get wrong, in the job and in the workflows above it |
//! | `child_retries` | Finds the failed children that a workflow's retry includes |
//! | `superseded` | Finds the later job that makes a retry obsolete |
//! | `read_rules` | Hides the values of steps from those who may not read the session's variables |
//! | `check_input` | Loads an open job for the check of a release |
//! | `workflows` | Journals, waits and questions |

pub(crate) mod arguments;
mod awaited_children;
mod cancel;
mod check_input;
mod child_retries;
mod entry;
mod first_submit;
mod follow;
mod foreign_values;
mod keys;
pub(crate) mod keywords;
mod list;
mod operations;
mod outline;
mod parents;
mod past;
mod permissions;
mod preview;
mod read;
mod read_rules;
mod resubmit;
mod risks;
mod steps;
mod submit;
mod superseded;
mod threads;
mod timeline;
mod wait;
mod workflows;

use std::sync::Arc;

use snakepit_client::JobId;
use snakepit_machine::JobState;
use snakepit_proto::session::{GetJobRequest, Job};
use tokio_util::sync::CancellationToken;

pub(crate) use self::arguments::Parameters;
pub(crate) use self::check_input::CheckInput;
pub(crate) use self::first_submit::{
    EARLIER_TAG, first_submit, has_earlier_arguments, has_run_on_earlier_worker,
    needs_current_worker,
};
pub(crate) use self::follow::FollowedJob;
pub(crate) use self::past::{job_events, row_after_event};
pub(crate) use self::read::{job_with_reason, raised_reason};
pub(crate) use self::risks::CurrentTools;
pub(crate) use self::submit::{
    REPLAY_METADATA_KEY, ResolvedSubmit, STREAMED_KEY, Serial, add_job_id_to_error, call_to_submit,
    check_arguments_size,
};
pub(crate) use self::wait::job_to_response;
pub(crate) use self::workflows::append_needs_id;
use crate::messages::outcome::LoggedOutcome;
use crate::replica::Replica;

/// The entry point for all job requests on this node.
#[derive(Debug)]
pub(crate) struct Jobs {
    replica: Arc<Replica>,
    /// Cancelled at shutdown, to fail the requests that wait for jobs.
    stopping: CancellationToken,
    parents: Arc<parents::ParentCache>,
}

impl Jobs {
    pub(crate) fn new(replica: Arc<Replica>) -> Arc<Self> {
        Arc::new(Self {
            replica,
            stopping: CancellationToken::new(),
            parents: Arc::default(),
        })
    }
}

/// Splits `NAME@SESSION`. Either part may be empty, and the caller decides what that means.
pub(crate) fn parse_job_id(text: &str) -> Option<JobId> {
    let (name, session) = text.split_once('@')?;
    Some(JobId::new(name, session))
}

/// Builds a non-blocking request for a job's state and result.
pub(crate) fn get_job_request(id: &JobId) -> GetJobRequest {
    GetJobRequest {
        session_id: id.session.clone(),
        name: id.name.clone(),
        ..GetJobRequest::default()
    }
}

/// Typed access to the text fields of a [`Job`] message.
pub(crate) trait JobExt {
    fn id(&self) -> JobId;
    fn is_in(&self, state: JobState) -> bool;
    /// Whether the job is waiting, ready or running.
    fn is_open(&self) -> bool;
    /// How the last finished attempt ended.
    fn last_outcome(&self) -> Option<LoggedOutcome>;
}

impl JobExt for Job {
    fn id(&self) -> JobId {
        JobId::new(&self.name, &self.session_id)
    }

    fn is_in(&self, state: JobState) -> bool {
        self.state == state.name()
    }

    fn is_open(&self) -> bool {
        JobState::from_name(&self.state).is_some_and(JobState::is_open)
    }

    fn last_outcome(&self) -> Option<LoggedOutcome> {
        LoggedOutcome::from_name(&self.outcome)
    }
}
