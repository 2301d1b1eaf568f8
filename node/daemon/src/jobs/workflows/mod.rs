//! The node's part of workflows. The replay engine is in the Python worker, and the state machine keeps the journal.
//!
//! | Module | Purpose |
//! |---|---|
//! | `journal` | Loads and appends entries for a running attempt |
//! | `waits` | Finds the events that end its open waits |
//! | `signals` | Finds the next write of a variable |
//! | `questions` | Shows and answers questions |
//! | `timeline` | Describes a journal for people |

mod journal;
mod questions;
mod signals;
mod timeline;
mod waits;

use std::sync::Arc;

use snakepit_keys::Key;
use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{Event, JobRow, JobRows as _, Payload, Rejection};

pub(crate) use self::journal::LoadedEntry;
pub(super) use self::questions::Audience;
pub(super) use self::timeline::add_operations;
use super::Jobs;
use crate::failure::{Failure, invalid_data};
use crate::replica::sealing::{decrypt_bytes, journal_aad};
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

/// Takes the journal entry out of an event, and decrypts it.
fn take_entry(event: &mut Event, key: Option<&Key>) -> Result<JobEntryRecorded, Failure> {
    let Payload::JobEntryRecorded(entry) = &mut event.payload else {
        return Err(invalid_data(format!("event {} is no journal entry", event.position)).into());
    };
    let mut entry = std::mem::take(entry);
    if key.is_some() {
        let aad = journal_aad(&event.session_id, &entry.name);
        for field in [&mut entry.arguments, &mut entry.result, &mut entry.state] {
            *field = decrypt_bytes(key, &aad, field)?.into_owned();
        }
    }
    Ok(entry)
}
