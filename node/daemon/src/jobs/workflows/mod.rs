//! The node's part of workflows. The replay engine is in the Python worker, and the state machine keeps the journal.
//!
//! | Module | Purpose |
//! |---|---|
//! | `journal` | Loads and appends entries for a running attempt |
//! | `waits` | Finds the events that end its open waits |
//! | `children` | Lists the jobs that it depends on, and follows their retries |
//! | `signals` | Finds the next write of a variable |
//! | `questions` | Shows and answers questions |

mod children;
mod journal;
mod questions;
mod signals;
mod waits;

use std::sync::Arc;

use snakepit_machine::{JobRow, JobRows as _, Rejection};

pub(crate) use self::journal::append_needs_id;
pub(super) use self::questions::Audience;
use super::Jobs;
use super::entry::take_entry;
use crate::failure::Failure;
use crate::request::RequestContext;

impl Jobs {
    /// The job whose attempt sends a request.
    pub(crate) fn calling_job(&self, context: &RequestContext) -> Result<Arc<JobRow>, Failure> {
        let attempt = self.calling_attempt(context)?;
        // A job without a session is stored in a jobs session, which its call doesn't name.
        context
            .granted_jobs_session
            .get_or_init(|| attempt.session_id.clone());
        let job = self
            .replica
            .state
            .rows()
            .open_job(&attempt.session_id, &attempt.name)?;
        let job = job.filter(|job| job.attempt_id() == Some(&context.origin.call_id));
        Ok(job.ok_or_else(|| Rejection::fenced(&context.origin.call_id))?)
    }
}
