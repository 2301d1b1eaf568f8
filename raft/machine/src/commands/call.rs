//! Checks that the commands for journaling calls share.

use serde::{Deserialize, Serialize};

use super::checks::{check_id, check_length, live_session};
use super::{Context, DecideError};
use crate::{
    CALL_EXTRA_BYTES_MAX, CALL_READS_MAX, CallRead, DIGEST_BYTES, ERROR_TYPE_BYTES_MAX,
    ID_BYTES_MAX, Limits, Reason, Rejection, Rows,
};

/// Approximate size of the names and digests of a call, in bytes.
pub(super) const CALL_BYTES: usize = 192;

/// Outcomes of a call: a result, an exception in the tool, a lost worker, cancelled by the caller, deadline passed, or
/// refused before it ran.
pub const CALL_OUTCOMES: [&str; 6] = ["ok", "raised", "lost", "cancelled", "deadline", "refused"];

/// Variables that a call read, in the order of the first reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallReads {
    /// Each version of each variable once; at most [`crate::CALL_READS_MAX`].
    pub noted: Vec<CallRead>,
    /// Number of reads that are not in `noted`. Repeated reads count each time.
    pub left_out: u64,
}

/// Check that the session of the event exists, if it has one.
pub(super) fn check_scope(
    rows: &dyn Rows,
    context: Context<'_>,
    session_id: &str,
) -> Result<(), DecideError> {
    if !session_id.is_empty() {
        live_session(rows, context, session_id)?;
    }
    Ok(())
}

/// Check the names that every call has.
pub(super) fn check_names(call_id: &str, tool: &str) -> Result<(), Rejection> {
    check_id("call_id", call_id)?;
    check_id("tool", tool)
}

/// Check the length of names that may be empty.
pub(super) fn check_texts(texts: &[(&str, &str)]) -> Result<(), Rejection> {
    texts
        .iter()
        .try_for_each(|(field, text)| check_length(field, text, ID_BYTES_MAX))
}

pub(super) fn check_outcome(outcome: &str, error_type: &str) -> Result<(), Rejection> {
    if !CALL_OUTCOMES.contains(&outcome) {
        return Err(Rejection::invalid(format!(
            "{outcome:?} is not a valid call outcome; hint: use one of {}",
            CALL_OUTCOMES.join(", ")
        )));
    }
    check_length("error_type", error_type, ERROR_TYPE_BYTES_MAX)
}

pub(super) fn check_digest(field: &str, digest: &[u8]) -> Result<(), Rejection> {
    if digest.is_empty() || digest.len() == DIGEST_BYTES {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "{field} has {} bytes; hint: give {DIGEST_BYTES} or none",
        digest.len()
    )))
}

/// Check the list of variables that a call read.
pub(super) fn check_reads(reads: &[CallRead]) -> Result<(), Rejection> {
    let count = reads.len();
    if count > CALL_READS_MAX {
        return Err(Rejection::invalid(format!(
            "the call has {count} reads, the limit is {CALL_READS_MAX}; hint: count the others in left_out"
        ))
        .because(Reason::TooLarge));
    }
    for read in reads {
        check_id("reads.session_id", &read.session_id)?;
        check_id("reads.name", &read.name)?;
    }
    Ok(())
}

/// Check the size of arguments, a result or a batch of chunks: a value and its encoding.
pub(super) fn check_size(field: &str, bytes: u64, limits: &Limits) -> Result<(), Rejection> {
    let bytes_max = limits.value_bytes_max.saturating_add(CALL_EXTRA_BYTES_MAX);
    if bytes > bytes_max {
        return Err(Rejection::invalid(format!(
            "{field} has {bytes} bytes, the limit is {bytes_max}, which is value_bytes_max plus {CALL_EXTRA_BYTES_MAX}; hint: send less, or raise the limit"
        ))
        .because(Reason::TooLarge)
        .with_limit("value_bytes_max"));
    }
    Ok(())
}
