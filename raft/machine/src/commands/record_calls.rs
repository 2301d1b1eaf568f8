use serde::{Deserialize, Serialize};

use super::call::{CALL_BYTES, check_digest, check_names, check_outcome, check_reads, check_texts};
use super::{CommandBody, Context, DecideError, Decision};
use crate::{
    Answer, CallRecord, Payload, RECORDED_CALLS_MAX, RECORDED_READS_MAX, Rejection, Rows,
    WorkerLabel, stored,
};

/// Journal calls that have ended: all or none. The event belongs to no session.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RecordCalls {
    /// At most [`crate::RECORDED_CALLS_MAX`] calls, with at most [`crate::RECORDED_READS_MAX`] reads in total. Their
    /// `worker` is a [`WorkerLabel`].
    pub calls: Vec<CallRecord>,
}

impl CommandBody for RecordCalls {
    const HAS_VALUES: bool = false;

    fn size_bytes(&self) -> usize {
        self.calls.len() * 2 * CALL_BYTES
    }

    fn decide(&self, _rows: &dyn Rows, _context: Context<'_>) -> Result<Decision, DecideError> {
        let answer = Answer::Done { existed: true };
        if self.calls.is_empty() {
            return Ok(Decision::unchanged(answer));
        }
        if self.calls.len() > RECORDED_CALLS_MAX {
            return Err(Rejection::invalid(format!(
                "the record has {} calls, the limit is {RECORDED_CALLS_MAX}; hint: record fewer at once",
                self.calls.len()
            ))
            .into());
        }
        let reads: usize = self.calls.iter().map(|call| call.reads.len()).sum();
        if reads > RECORDED_READS_MAX {
            return Err(Rejection::invalid(format!(
                "the record has {reads} reads, the limit is {RECORDED_READS_MAX}; hint: record fewer calls at once"
            ))
            .into());
        }
        self.calls.iter().try_for_each(check)?;
        Ok(Decision {
            answer,
            events: vec![Payload::CallsRecorded(stored::CallsRecorded {
                calls: self.calls.iter().map(with_code).collect(),
            })],
        })
    }
}

fn with_code(call: &CallRecord) -> CallRecord {
    let (label, mut record) = (WorkerLabel::parse(&call.worker), call.clone());
    record.worker.truncate(label.worker.len());
    label.code.clone_into(&mut record.code);
    record
}

fn check(call: &CallRecord) -> Result<(), Rejection> {
    check_names(&call.call_id, &call.tool)?;
    check_texts(&[
        ("session_id", &call.session_id),
        ("pool", &call.pool),
        ("tool_version", &call.tool_version),
        ("worker", WorkerLabel::parse(&call.worker).worker),
        ("principal", &call.principal),
        ("request_id", &call.request_id),
    ])?;
    check_outcome(&call.outcome, &call.error_type)?;
    check_digest("arguments_digest", &call.arguments_digest)?;
    check_digest("result_digest", &call.result_digest)?;
    check_reads(&call.reads)
}
