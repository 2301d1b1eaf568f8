use serde::{Deserialize, Serialize};

use crate::commands::call::{check_digest, check_size};
use crate::commands::checks::check_id;
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, JobRows as _, OPEN_EPOCH, Payload, Reason, Rejection, Rows, stored};

/// Store the result of a step for the job whose attempt sends this. The first result for a digest stays, so a copy does no
/// harm.
///
/// The answer is [`Answer::Done`], which says whether the step had a result before. The rejections are:
///
/// - `Fenced`: the sender is no running attempt of a job in this session.
/// - `Invalid`: a field breaks its rule, or the job has no room for another step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutStep {
    /// The job's session.
    pub session_id: String,
    /// Name of the step: 1 to 256 bytes.
    pub step: String,
    /// Of the step's name and arguments: 32 bytes, keyed in a sealed session.
    pub digest: Vec<u8>,
    /// Encrypted in a sealed session. At most [`crate::CALL_EXTRA_BYTES_MAX`] larger than a value.
    #[serde(with = "crate::byte_string")]
    pub result: Vec<u8>,
}

impl CommandBody for PutStep {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        self.result.len()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_id("the name of the step", &self.step)?;
        check_digest("digest", &self.digest)?;
        let bytes = self.result.len() as u64;
        check_size("the result of the step", bytes, context.limits)?;
        let call_id = &context.origin.call_id;
        let job = rows.job_of_call(call_id)?;
        let job = job.filter(|job| job.session_id == self.session_id);
        let job = job.ok_or_else(|| Rejection::fenced(call_id))?;
        if rows.workflow(&self.session_id, &job.name)?.is_some() {
            return Err(Rejection::invalid(format!(
                "job {} has a journal, so it cannot store steps; hint: let it finish with @workflow",
                job.id()
            ))
            .into());
        }
        let steps = rows.job_steps(&self.session_id, OPEN_EPOCH, &job.name)?;
        let steps = steps.unwrap_or_default();
        if steps.contains_key(&self.digest) {
            return Ok(Decision::unchanged(Answer::Done { existed: true }));
        }
        let steps_max = context.version.job_steps_max();
        if steps.len() >= steps_max {
            return Err(Rejection::invalid(format!(
                "job {} has stored {steps_max} steps, which is the limit; hint: use larger steps, or split the job",
                job.id()
            ))
            .because(Reason::TooLarge)
            .into());
        }
        Ok(Decision {
            answer: Answer::Done { existed: false },
            events: vec![Payload::JobStepStored(stored::JobStepStored {
                name: job.name.clone(),
                submitted: job.submitted,
                step: self.step.clone(),
                digest: self.digest.clone(),
                result: self.result.clone(),
                ..stored::JobStepStored::default()
            })],
        })
    }
}

/// Like [`PutStep`], for the answer to a `wait_for`. Jobs that are submitted later skip the write that it consumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutSignalStep {
    /// The step with the answer.
    pub step: PutStep,
    /// The awaited variable: 1 to 256 bytes.
    pub variable: String,
    /// The wait's glob for principals: 1 to 256 bytes.
    pub by: String,
    /// Position of the write.
    pub position: u64,
}

impl CommandBody for PutSignalStep {
    const HAS_VALUES: bool = true;
    const SINCE: u32 = 18;

    fn size_bytes(&self) -> usize {
        self.step.size_bytes()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_id("the name of the variable", &self.variable)?;
        check_id("by", &self.by)?;
        let mut decision = self.step.decide(rows, context)?;
        if let Some(Payload::JobStepStored(step)) = decision.events.last_mut() {
            (step.variable, step.by) = (self.variable.clone(), self.by.clone());
            step.event = self.position;
        }
        Ok(decision)
    }
}
