use serde::{Deserialize, Serialize};

use super::check_name_length;
use crate::commands::call::check_size;
use crate::commands::checks::check_id;
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, JobRows as _, Payload, Rejection, RejectionKind, Rows, stored};

/// Answer a workflow's question, on behalf of the command's principal.
///
/// The answer is [`Answer::Done`]. The rejections are:
///
/// - `NotFound`: the job is unknown.
/// - `Refused`: the job has no such question, or it is no longer open.
/// - `Denied`: the question is for other principals or excludes the caller as its submitter, or the job itself sends this.
/// - `Invalid`: a field breaks its rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerJob {
    /// The job's session.
    pub session_id: String,
    /// The job's name.
    pub name: String,
    /// The position of the event that asked the question.
    pub question: u64,
    /// Encoded like the result of a step, and encrypted in a sealed session.
    #[serde(with = "crate::byte_string")]
    pub value: Vec<u8>,
}

impl CommandBody for AnswerJob {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        self.value.len()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_id("session_id", &self.session_id)?;
        check_name_length(&self.name)?;
        check_size("the answer", self.value.len() as u64, context.limits)?;
        let job = rows.job(&self.session_id, &self.name)?;
        let job = job.ok_or_else(|| Rejection::no_job(&self.session_id, &self.name))?;
        let subject = format!("question {} of job {}", self.question, job.id());

        let workflow = rows
            .workflow(&self.session_id, &self.name)?
            .unwrap_or_default();
        let question = workflow
            .questions()
            .find(|wait| wait.position == self.question);
        // The stop comes first, so the workflow wouldn't see this answer.
        let is_stopping = workflow.stop > 0 && !workflow.is_stop_delivered;
        let Some(question) =
            question.filter(|wait| !is_stopping && !wait.has_timed_out(context.time_ms))
        else {
            return Err(Rejection::refused(format!(
                "{subject} is not open: it was answered, withdrawn or never asked, or has timed out; hint: `snakepit job show` lists the open questions"
            ))
            .into());
        };

        let denied = |message: String| Err(Rejection::new(RejectionKind::Denied, message).into());
        let principal = &context.origin.principal.name;
        if !question.accepts(principal) {
            return denied(format!(
                "{subject} is for {}, but the caller is {principal:?}; hint: answer as a matching principal",
                question.globs().join(" or ")
            ));
        }
        let submitter = job.first_principal();
        if !question.accepts_answer(principal, submitter) {
            return denied(format!(
                "{subject} excludes its submitter {submitter:?}, who could be the caller {principal:?}; hint: let somebody else answer; a service must submit under its user's name, and `by` must start with `SERVICE/`"
            ));
        }
        let caller = rows.job_of_call(&context.origin.call_id)?;
        if caller.is_some_and(|caller| caller.submitted == job.submitted) {
            return denied(format!(
                "{subject} cannot be answered by that job; hint: answer from a client"
            ));
        }
        Ok(Decision {
            answer: Answer::Done { existed: true },
            events: vec![Payload::JobAnswered(stored::JobAnswered {
                name: self.name.clone(),
                submitted: job.submitted,
                question: self.question,
                value: self.value.clone(),
            })],
        })
    }
}
