//! Shows a workflow's open questions to those who may see them, and proposes answers.

use prost::Message as _;
use snakepit_machine::{
    AnswerJob, Body, JobRow, JobRows as _, OpenWait, Rows, RowsError, check_job_name,
};
use snakepit_proto::session::{AnswerJobRequest, Job, Question, StepResult};
use snakepit_proto::values;

use super::take_entry;
use crate::failure::Failure;
use crate::jobs::Jobs;
use crate::messages::pages::ResponseBudget;
use crate::replica::events::event_at;
use crate::request::{Permission, RequestContext};

/// Maximum size of one job's questions in a response, in bytes.
const QUESTIONS_BYTES_MAX: usize = 1 << 20;
/// Maximum size of an answer, in bytes.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Whose questions a caller sees.
#[derive(Clone, Debug)]
pub(crate) enum Audience {
    Everybody,
    /// Only those that this principal may answer.
    Principal(String),
}

impl Audience {
    /// An inbox has the questions for the caller. Those who can read the log see all, unless they act for somebody.
    pub(crate) fn of_inbox(context: &RequestContext) -> Self {
        let principal = &context.origin.principal;
        let is_claimed =
            principal.name.contains('/') || !(principal.verified || principal.name.is_empty());
        let is_auditor = context
            .user
            .as_deref()
            .is_none_or(|user| user.can(Permission::Audit));
        if is_auditor && !is_claimed && context.call.is_none() {
            Self::Everybody
        } else {
            Self::Principal(principal.name.clone())
        }
    }

    /// A job's open questions for this audience.
    pub(crate) fn questions(
        &self,
        rows: &impl Rows,
        job: &JobRow,
        now_ms: u64,
    ) -> Result<Vec<OpenWait>, RowsError> {
        let workflow = rows
            .workflow(&job.session_id, &job.name)?
            .unwrap_or_default();
        let open = workflow
            .questions()
            .filter(|wait| !wait.has_timed_out(now_ms));
        let visible = open.filter(|wait| match self {
            Self::Everybody => true,
            Self::Principal(name) => wait.accepts_answer(name, job.first_principal()),
        });
        Ok(visible.cloned().collect())
    }
}

impl Jobs {
    /// Adds the open questions that the caller may see: all if they may see the job's values, or else those for them.
    pub(crate) async fn add_visible_questions(
        &self,
        context: &RequestContext,
        row: &JobRow,
        job: &mut Job,
    ) -> Result<(), Failure> {
        if !row.state().is_open() {
            return Ok(());
        }
        let (rows, id, name) = (self.replica.state.rows(), &row.session_id, &row.name);
        let workflow = rows.workflow(id, name)?;
        if workflow.is_none_or(|workflow| workflow.questions().next().is_none()) {
            return Ok(());
        }
        // A row that was rebuilt from events may belong to an earlier job with this name.
        let current = rows.open_job(id, name)?;
        let Some(row) = current.filter(|current| current.submitted == row.submitted) else {
            return Ok(());
        };
        let audience = match self.check_may_read_values(context, &row) {
            Ok(()) => Audience::Everybody,
            Err(_) => Audience::of_inbox(context),
        };
        Box::pin(self.add_questions(context, &audience, &row, job)).await
    }

    /// Adds a job's open questions to its message.
    pub(in crate::jobs) async fn add_questions(
        &self,
        context: &RequestContext,
        audience: &Audience,
        row: &JobRow,
        job: &mut Job,
    ) -> Result<(), Failure> {
        let replica = &self.replica;
        let waits = audience.questions(&replica.state.rows(), row, replica.group.now_ms())?;
        if waits.is_empty() {
            return Ok(());
        }
        let key = match replica.session_key(context, &row.session_id).await {
            // The subject was erased.
            Err(Failure::Rejected(_)) => return Ok(()),
            key => key?,
        };
        let mut budget =
            ResponseBudget::new(QUESTIONS_BYTES_MAX.min(context.message_bytes_max / 4));
        let submitter = row.first_principal().to_owned();
        let read = replica.read_blocking(move |state| {
            let mut questions = Vec::new();
            for wait in waits {
                let entry = take_entry(&mut event_at(state, wait.position)?, key.as_deref())?;
                let question = Question {
                    id: wait.position,
                    value: Some(StepResult::decode(&*entry.arguments)?),
                    by: wait.globs().to_vec(),
                    excluded_submitter: wait.excludes_submitter().then(|| submitter.clone()),
                    deadline_ms: wait.deadline_ms,
                };
                if !budget.try_add(&question) {
                    break;
                }
                questions.push(question);
            }
            Ok(questions)
        });
        job.questions = read.await?;
        Ok(())
    }

    /// Answers a question on behalf of the caller. Returns the log index.
    pub(crate) async fn answer_job(
        &self,
        context: &RequestContext,
        request: AnswerJobRequest,
    ) -> Result<u64, Failure> {
        check_job_name(&request.name)?;
        let answer = request.value.unwrap_or_default();
        let invalid = |problem: String| {
            Failure::Invalid(format!(
                "{problem}; hint: send true to approve, or another small value"
            ))
        };
        if answer.encoded_len() > ANSWER_BYTES_MAX {
            return Err(invalid(format!(
                "the answer is larger than {ANSWER_BYTES_MAX} bytes"
            )));
        }
        // A value that the workflow can't read would use up the question.
        let value = answer
            .value
            .as_ref()
            .ok_or_else(|| invalid("the answer has no value".into()))?;
        values::decode(value, &answer.binary_value)
            .map_err(|error| invalid(format!("the answer is malformed: {error}")))?;
        let body = Body::AnswerJob(AnswerJob {
            session_id: self.resolve_session(context, &request.session_id).await?,
            name: request.name,
            question: request.question,
            value: answer.encode_to_vec(),
        });
        Ok(self
            .replica
            .propose_and_check_existed(context, body)
            .await?
            .0)
    }
}
