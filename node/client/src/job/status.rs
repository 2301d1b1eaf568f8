//! What a node says about a job.

use std::ops::Deref;

use serde_json::{Map, Value as Json};
use snakepit_machine::wording::{join_hint, split_hint};
use snakepit_proto::session;

use super::{JobId, JobState};
use crate::error::Result;
use crate::json::any_to_json;
use crate::{CallAnswer, ClientError, clock};

const RETRY: &str = "resubmit it with `snakepit job retry`";
/// A wait without a deadline is stored as due after `limits.ttl_max_ms`, which is 100 years by default.
const NEVER_MS: u64 = 99 * 365 * 24 * 3_600_000;

/// A job. It has the fields of its message, such as `state`, `reason` and `attempt`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Job(pub session::Job);

impl Deref for Job {
    type Target = session::Job;

    fn deref(&self) -> &session::Job {
        &self.0
    }
}

impl Job {
    /// The states of a job that has not ended.
    pub const OPEN: [JobState; 3] = [JobState::Waiting, JobState::Ready, JobState::Running];

    /// Its state; `None` for one that only a later release knows.
    pub fn state(&self) -> Option<JobState> {
        JobState::from_name(&self.0.state)
    }

    /// Whether it is in this state.
    pub fn is(&self, state: JobState) -> bool {
        self.state() == Some(state)
    }

    /// Its id.
    pub fn id(&self) -> JobId {
        JobId::new(&self.name, &self.session_id)
    }

    /// Whether it has not ended.
    pub fn is_open(&self) -> bool {
        Self::OPEN.iter().any(|state| self.is(*state))
    }

    /// Whether it has ended without success, so that it can be submitted again, or is a blocked workflow.
    pub fn can_retry(&self) -> bool {
        self.is(JobState::Failed) || self.is(JobState::Cancelled) || self.blocked
    }

    /// Whether its steps are the operations of a workflow's journal.
    pub fn has_journal(&self) -> bool {
        self.steps.iter().any(|step| !step.kind.is_empty())
    }

    /// Its open questions, each with its value.
    pub fn questions(&self) -> Result<Vec<(session::Question, Json)>> {
        let decode = |question: &session::Question| {
            let stored = question.value.clone().unwrap_or_default();
            Ok((
                question.clone(),
                any_to_json(stored.value.as_ref(), &stored.binary_value)?,
            ))
        };
        self.0.questions.iter().map(decode).collect()
    }

    /// The duration of its latest attempt, up to now if that still runs. `None` if it is not known.
    pub fn duration_ms(&self) -> Option<u64> {
        match self.state() {
            // It has had no attempt, or it has ended between two of them.
            _ if self.started_ms == 0 || self.call_id.is_empty() => None,
            Some(JobState::Running) => Some(since(self.started_ms)),
            _ => self.ended_ms.checked_sub(self.started_ms),
        }
    }

    /// Like [`Self::duration_ms`], but a job that has waited or was retried counts from the time at which it was first due.
    pub fn elapsed_ms(&self) -> Option<u64> {
        let first_due_ms = self.due_ms.max(self.submitted_ms);
        match self.state() {
            _ if self.attempt == 0 => self.duration_ms(),
            _ if self.attempt == 1 && !self.call_id.is_empty() => self.duration_ms(),
            Some(JobState::Running) => Some(since(first_due_ms)),
            Some(JobState::Waiting | JobState::Ready) => None,
            _ => self.ended_ms.checked_sub(first_due_ms),
        }
    }

    /// Whether it is due at a real time, unlike a job that waits without a deadline.
    pub fn has_due_time(&self) -> bool {
        self.due_ms.saturating_sub(self.submitted_ms) < NEVER_MS
    }

    /// The time since it was due or last started.
    pub fn overdue_ms(&self) -> u64 {
        since(self.due_ms.max(self.submitted_ms).max(self.started_ms))
    }

    /// What the tool has returned or raised in the latest attempt, if the caller may see it.
    pub fn answer(&self) -> Result<Option<CallAnswer>> {
        // An attempt that ends in a wait leaves a successful response too. A cron job has no attempts between its runs.
        let has_returned = self.is(JobState::Succeeded) || (self.is_open() && self.attempt == 0);
        let response = self.0.result.as_ref();
        let response = response.filter(|it| has_returned || !it.success);
        response.cloned().map(CallAnswer::try_from).transpose()
    }

    /// What the running attempt has yielded last, if the caller may see it.
    pub fn progress(&self) -> Result<Option<Json>> {
        let progress = self.0.progress.as_ref();
        let json = progress.map(|any| any_to_json(Some(any), &self.binary_progress));
        json.transpose()
    }

    /// Its arguments, if they were asked for and the caller may see them.
    pub fn arguments(&self) -> Result<Option<Map<String, Json>>> {
        let Some(submit) = self.submit.as_ref().filter(|_| self.has_values()) else {
            return Ok(None);
        };
        let arguments = submit.parameters.iter().map(|(name, any)| {
            let payload = submit.binary_parameters.get(name).cloned();
            let value = any_to_json(Some(any), &payload.unwrap_or_default())?;
            Ok((name.clone(), value))
        });
        arguments.collect::<Result<_>>().map(Some)
    }

    /// Whether the response has its values. A refusal of the kind `history` is only about earlier attempts.
    pub fn has_values(&self) -> bool {
        self.refusal.is_empty() || self.refusal_kind == "history"
    }

    /// Options of its submit that the tool also gets as arguments, if it has parameters with their names.
    pub fn arguments_if_declared(&self) -> Result<Map<String, Json>> {
        let arguments = self
            .submit
            .iter()
            .flat_map(|submit| &submit.parameters_if_declared);
        arguments
            .map(|(name, any)| Ok((name.clone(), any_to_json(Some(any), &[])?)))
            .collect()
    }

    /// The value or the exception with which the job has ended.
    ///
    /// # Errors
    ///
    /// `Lost` if its worker or node was lost, `Denied` if the caller may not see the result. `Refused` if the job is open,
    /// was cancelled, or has failed in another way.
    pub fn result(&self) -> Result<CallAnswer> {
        let text = |what: &str, otherwise: &str| {
            let (reason, hint) = split_hint(&self.reason);
            let colon = if reason.is_empty() { "" } else { ": " };
            let text = format!("job {} {what}{colon}{reason}", self.id());
            join_hint(&text, hint.unwrap_or(otherwise)).into()
        };
        if self.is_open() {
            let what = format!("is still {}", self.state);
            return Err(ClientError::Refused(text(&what, "wait for it again")));
        }
        if self.is(JobState::Cancelled) {
            return Err(ClientError::Refused(text("was cancelled", RETRY)));
        }
        if self.outcome == "lost" {
            return Err(ClientError::Lost(text("has failed", RETRY)));
        }
        // After a timeout, the answer only says where the tool was.
        if let Some(answer) = self.answer()?.filter(|_| self.outcome != "deadline") {
            return Ok(answer);
        }
        if self.refusal.is_empty() {
            return Err(ClientError::Refused(text("has failed", RETRY)));
        }
        let text = format!("job {} has {}: {}", self.id(), self.state, self.refusal).into();
        Err(match self.refusal_kind.as_str() {
            "denied" => ClientError::Denied(text),
            _ => ClientError::Refused(text),
        })
    }
}

/// The time since a moment in milliseconds since 1970; 0 for a later one.
pub(super) fn since(time_ms: u64) -> u64 {
    clock::now_ms().saturating_sub(time_ms)
}

#[cfg(test)]
mod tests {
    use snakepit_proto::bridge::ExecuteToolResponse;

    use super::*;

    #[test]
    fn only_the_last_attempt_of_an_ended_job_is_its_result() {
        let kind = |state: &str, outcome: &str, has_result: bool, refusal: &str| {
            let job = Job(session::Job {
                state: state.into(),
                outcome: outcome.into(),
                result: has_result.then(ExecuteToolResponse::default),
                refusal: refusal.into(),
                refusal_kind: refusal.into(),
                ..session::Job::default()
            });
            job.result().map_or_else(|error| error.kind(), |_| "answer")
        };
        assert_eq!(kind("succeeded", "ok", true, ""), "answer");
        assert_eq!(kind("failed", "raised", true, ""), "answer");
        assert_eq!(kind("waiting", "raised", true, ""), "refused");
        assert_eq!(kind("cancelled", "ok", true, ""), "refused");
        assert_eq!(kind("failed", "lost", false, ""), "lost");
        assert_eq!(kind("failed", "deadline", false, ""), "refused");
        assert_eq!(kind("succeeded", "ok", false, "denied"), "denied");
    }
}
