//! Looks up calls in the log, through the answers that the state machine stores under their request ids.

use prost::Message as _;
use snakepit_machine::{Answer, EndedCall, Event, Payload, RowsExt as _, stored};
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_storage::StateStore;

use super::CallJournal;
use crate::failure::{ErrorKind, Failure, request_id_reused};
use crate::messages::outcome::LoggedOutcome;
use crate::replica::events::event_at;
use crate::replica::request_ids;

impl CallJournal {
    /// The stored answer to a request in the call's session, read after a linearizable barrier.
    pub(crate) async fn find_answer_linearizable(
        &self,
        call: &ToolCall,
        request_id: &str,
    ) -> Result<Option<Answer>, Failure> {
        let context = self.replica.call_context(call)?;
        self.replica.barrier(&context).await?;
        self.find_answer_locally(call, request_id).await
    }

    /// Like [`Self::find_answer_linearizable`], but without the barrier, so it may be stale.
    pub(crate) async fn find_answer_locally(
        &self,
        call: &ToolCall,
        request_id: &str,
    ) -> Result<Option<Answer>, Failure> {
        let (session_id, request_id) = (call.session_id().to_owned(), request_id.to_owned());
        let read = self.replica.read_blocking(move |state| {
            let answer = match state.rows().answer_to(&session_id, &request_id) {
                // If the session ended before the call did, the answer is stored outside any session.
                Ok(None) if !session_id.is_empty() => state.rows().answer_to("", &request_id),
                answer => answer,
            };
            Ok(answer?)
        });
        read.await
    }

    /// The outcome and the result that were logged under `end_request_id`. `None` if the call hasn't ended.
    pub(crate) async fn logged_completion(
        &self,
        call: &ToolCall,
        end_request_id: &str,
    ) -> Result<Option<(String, Vec<u8>)>, Failure> {
        match self.find_answer_linearizable(call, end_request_id).await? {
            Some(Answer::CallEnded {
                outcome, result, ..
            }) => Ok(Some((outcome, result))),
            Some(_) => Err(request_id_reused()),
            None => Ok(None),
        }
    }

    /// Reads an event of an earlier attempt. The error says that the attempt may have taken effect.
    pub(crate) async fn event_at(&self, position: u64) -> Result<Event, Failure> {
        let read = move |state: &StateStore| Ok(event_at(state, position)?);
        let event = self.replica.read_blocking(read).await;
        event.map_err(|failure| request_ids::first_attempt_not_found_error(&failure))
    }

    /// Decodes a logged result into a response that is marked as recorded.
    pub(crate) async fn recorded_response(
        &self,
        call: &ToolCall,
        call_id: &str,
        result: Vec<u8>,
    ) -> Result<ExecuteToolResponse, Failure> {
        if result.is_empty() {
            return Err(call_lost_error(
                call_id,
                "ok, but its result is too large for the log",
            ));
        }
        let result = self.decrypt(call, call_id, result).await?;
        let mut response = ExecuteToolResponse::decode(result.as_slice())?;
        response.recorded = true;
        Ok(response)
    }

    /// The id of the call that made a commit.
    pub(crate) async fn committed_call_id(
        &self,
        call: &ToolCall,
        ended: &EndedCall,
    ) -> Result<String, Failure> {
        match self.event_at(ended.position).await?.payload {
            Payload::CallEnded(stored::CallEnded { call_id, .. }) => Ok(call_id),
            _ => Err(already_completed_error(call)),
        }
    }

    /// The recorded response of the call that made a commit.
    pub(crate) async fn committed_response(
        &self,
        call: &ToolCall,
        ended: EndedCall,
    ) -> Result<ExecuteToolResponse, Failure> {
        let call_id = self.committed_call_id(call, &ended).await?;
        self.recorded_response(call, &call_id, ended.result).await
    }

    /// Decrypts the arguments or the result of a call from the log, if its session is sealed.
    pub(crate) async fn decrypt(
        &self,
        call: &ToolCall,
        call_id: &str,
        bytes: Vec<u8>,
    ) -> Result<Vec<u8>, Failure> {
        let context = self.replica.call_context(call)?;
        self.replica
            .decrypt_call_data(&context, call.session_id(), call_id, bytes)
            .await
    }
}

/// The error for a retry whose original call has no response in the log.
pub(crate) fn call_lost_error(call_id: &str, outcome: &str) -> Failure {
    let ending = match LoggedOutcome::from_name(outcome) {
        Some(LoggedOutcome::Deadline) => "timed out".to_owned(),
        Some(LoggedOutcome::Raised) => "raised an exception".to_owned(),
        _ => format!("is {outcome}"),
    };
    let message = format!(
        "call {call_id} with this idempotency key was started and {ending}; it may be done; hint: the tool may still \
         be running, so let it end before you check whether it took effect; another key runs it again"
    );
    Failure::uncertain(ErrorKind::Lost, message)
}

/// The error for a commit that finds the call already ended, for example because it was cancelled meanwhile.
pub(crate) fn already_completed_error(call: &ToolCall) -> Failure {
    let message = format!(
        "an earlier attempt of call {} already completed it; it may be done; hint: check whether it took effect",
        call.call_id
    );
    Failure::uncertain(ErrorKind::Unknown, message)
}
