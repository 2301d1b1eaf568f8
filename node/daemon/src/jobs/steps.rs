//! Stores and reads the results of a job's steps. Requests can't name a job, so a running attempt can only access its
//! own job's steps.

use std::sync::Arc;

use prost::Message as _;
use snakepit_machine::{
    AttemptRow, Body, JobRows as _, OPEN_EPOCH, Payload, PutSignalStep, PutStep, Rejection,
    SAFE_DEFAULTS_SINCE, attempt_of,
};
use snakepit_proto::session::{GetStepResponse, PutStepRequest};

use super::Jobs;
use super::foreign_values::split_step;
use crate::failure::{Failure, invalid_data};
use crate::replica::events::event_at;
use crate::replica::sealing::{decrypt_bytes, step_aad};
use crate::request::RequestContext;

impl Jobs {
    /// Reads a step's stored result. No barrier is needed, because this node has already applied the attempt's claim
    /// and all of its steps.
    pub(crate) async fn get_step(
        &self,
        context: &RequestContext,
        digest: Vec<u8>,
    ) -> Result<GetStepResponse, Failure> {
        let replica = &self.replica;
        let attempt = self.calling_attempt(context)?;
        let key = replica.session_key(context, &attempt.session_id).await?;
        let digest = match &key {
            Some(key) => key.digest(&digest),
            None => digest,
        };
        let aad = step_aad(&attempt.session_id, &digest);
        let job = attempt.clone();
        let read = replica.read_blocking(move |state| {
            let rows = state.rows();
            let steps = rows.job_steps(&job.session_id, OPEN_EPOCH, &job.name)?;
            let steps = steps.unwrap_or_default();
            let Some(&position) = steps.get(&digest) else {
                return Ok(None);
            };
            match event_at(state, position)?.payload {
                Payload::JobStepStored(step) => Ok(Some(step)),
                _ => Err(invalid_data(format!("event {position} stores no step")).into()),
            }
        });
        let Some(step) = read.await? else {
            return Ok(GetStepResponse::default());
        };
        let bytes = decrypt_bytes(key.as_deref(), &aad, &step.result)?;
        let (sources, mut result) = split_step(&bytes)?;
        if result.is_none() {
            let opened = self.open_foreign_step(&attempt.session_id, &attempt.name, &bytes);
            result = Some(opened.await?.ok_or_else(|| erased(&step.step))?);
        }
        Ok(GetStepResponse { result, sources })
    }

    /// Stores a step's result. Returns the log index, and whether an existing result was kept instead.
    pub(crate) async fn put_step(
        &self,
        context: &RequestContext,
        request: PutStepRequest,
    ) -> Result<(u64, bool), Failure> {
        let session_id = self.calling_attempt(context)?.session_id.clone();
        // A job without a session is stored in a jobs session, which its call doesn't name.
        context
            .granted_jobs_session
            .get_or_init(|| session_id.clone());
        let mut result = request.result.unwrap_or_default().encode_to_vec();
        if !request.sources.is_empty() {
            let call_id = &context.origin.call_id;
            let job = self.replica.state.rows().job_of_call(call_id)?;
            let job = job.ok_or_else(|| Rejection::fenced(call_id))?;
            result = self
                .seal_foreign_step(context, &job, result, request.sources)
                .await?;
        }
        let step = PutStep {
            session_id,
            step: request.step,
            digest: request.digest.into(),
            result,
        };
        let body = match request.consumed {
            Some(signal) if self.replica.machine_version() >= SAFE_DEFAULTS_SINCE => {
                Body::PutSignalStep(PutSignalStep {
                    step,
                    variable: signal.variable,
                    by: signal.by,
                    position: signal.position,
                })
            }
            _ => Body::PutStep(step),
        };
        // This saves asking the leader for the commit index afterwards.
        let _demand = self.replica.group.applied_index().follow();
        let (index, existed) = self
            .replica
            .propose_and_check_existed(context, body)
            .await?;
        self.replica.wait_until_applied(context, index).await?;
        Ok((index, existed))
    }

    pub(super) fn calling_attempt(
        &self,
        context: &RequestContext,
    ) -> Result<Arc<AttemptRow>, Failure> {
        let call_id = context.origin.call_id.as_str();
        if attempt_of(call_id) != Some(call_id) {
            return Err(Failure::Refused(
                "only a running job has steps; hint: send this request from its tool".into(),
            ));
        }
        let attempt = self.replica.state.rows().attempt(call_id)?;
        Ok(attempt.ok_or_else(|| Rejection::fenced(call_id))?)
    }
}

/// Workers recognize this refusal by the words "has been erased since".
fn erased(step: &str) -> Rejection {
    Rejection::refused(format!(
        "the step {step} can't be replayed, because it has read a sealed session whose subject has been erased since; \
         hint: check what this job has done before you submit another; read each subject in a job of its own, or in a \
         step that returns None"
    ))
}
