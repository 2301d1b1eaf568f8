//! Reads the jobs of expired sessions from the event log. Their rows have ended with the session.

use std::io;
use std::sync::Arc;

use snakepit_machine::wording::without_hint;
use snakepit_machine::{JobRow, Payload, RowsExt as _};
use snakepit_proto::session::{GetJobRequest, Job};
use snakepit_storage::StateStore;
use snakepit_storage::state_store::is_unreachable;

use super::Jobs;
use super::past::job_after;
use super::read::job_state;
use crate::failure::{Failure, invalid_data};
use crate::replica::options::JOBS_PREFIX;
use crate::replica::sealing::is_sealed;
use crate::replica::{RequestContext, repeats};

/// How many events of a session are searched for the end of a job.
const SEARCHED_EVENTS_MAX: usize = 100_000;

impl Jobs {
    /// A job that had this name when its session expired, with the values that the caller may see.
    pub(super) async fn expired_job(
        &self,
        context: &RequestContext,
        request: &GetJobRequest,
        now_ms: u64,
    ) -> Result<Option<Job>, Failure> {
        let (id, name) = (request.session_id.clone(), request.name.clone());
        let read = self.replica.read_blocking(move |state| {
            let Some(row) = find(state, &id, &name, now_ms)? else {
                return Ok(None);
            };
            let subject = subject_of(state, &row)?;
            Ok(Some((row, subject)))
        });
        let (row, subject) = match read.await {
            Ok(Some(found)) => found,
            // This node may lack the segment with these events, and the job may never have existed. An archive comes back.
            Err(Failure::Storage(error))
                if error.kind() == io::ErrorKind::NotFound && !is_unreachable(&error) =>
            {
                return Ok(None);
            }
            other => return other.map(|_| None),
        };
        let visible = self.check_sees_values(context, &row);
        // Nothing tells any more that such a session was closed to other users.
        if visible.is_err() && row.session_id.starts_with(JOBS_PREFIX) {
            return Ok(None);
        }
        let key = match (visible, subject) {
            (Ok(()), Some(subject)) => self
                .replica
                .sealer()
                .key_of_subject(&subject)
                .await
                .map(Some),
            (visible, _) => visible.map(|()| None),
        };
        let mut job = job_state(&self.replica.state.rows(), &row)?;
        // The hint of its end may be to retry it.
        job.reason = match without_hint(&job.reason) {
            "" => "its session has expired".to_owned(),
            why => format!(
                "{why}; its session has expired, so it cannot be retried; hint: submit a new job"
            ),
        };
        let read = self.add_values_with(key, request, (Arc::new(row), job));
        read.await.map(Some)
    }
}

/// The last row of a job. `None` unless the last job with this name has ended in a session that has expired since.
fn find(state: &StateStore, id: &str, name: &str, now_ms: u64) -> io::Result<Option<JobRow>> {
    let rows = state.rows();
    let (from, mut has_expired) = match rows.session(id).map_err(invalid_data)? {
        // A new session has taken the id. Its own events need no search.
        Some(session) if rows.is_alive(&*session, now_ms).map_err(invalid_data)? => {
            (state.position_at(session.created_ms)?, false)
        }
        // If it exists, its expiry is not written yet.
        session => (u64::MAX, session.is_some()),
    };
    let (mut searched, mut is_found) = (0, false);
    let last = repeats::find_back(state, id, from, |event| {
        match &event.payload {
            Payload::SessionExpired(_) => has_expired = true,
            Payload::SessionDeleted(_) => return true,
            Payload::JobEnded(end) => is_found = end.name == name,
            _ => {}
        }
        searched += 1;
        is_found || searched == SEARCHED_EVENTS_MAX
    })?;
    let end = last.filter(|_| is_found && has_expired);
    end.map_or(Ok(None), |end| job_after(state, &end))
}

/// The subject whose key has sealed the values of a job. A later session with the same id can have another one.
fn subject_of(state: &StateStore, job: &JobRow) -> io::Result<Option<String>> {
    if !is_sealed(&job.session_id) {
        return Ok(None);
    }
    let past = state.session_at(&job.session_id, job.submitted)?;
    let session = past.rows.session(&job.session_id).map_err(invalid_data)?;
    Ok(session.map(|session| session.subject.clone()))
}
