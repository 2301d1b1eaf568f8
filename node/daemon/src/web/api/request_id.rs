//! Derives the request id of a write from its `Idempotency-Key` and its content. Without the content, a different write
//! with the same key would get the first one's response.

use std::future::ready;

use prost_types::Any;
use snakepit_json::canonical;
use snakepit_machine::{Rejection, RowsExt as _};
use snakepit_proto::bridge::RegisterVariableRequest;
use snakepit_proto::hex;
use snakepit_proto::session::CommitRequest;
use snakepit_proto::session::change::Change;

use crate::failure::Failure;
use crate::replica::is_sealed;
use crate::request::stored_or_current;
use crate::services::Scope;

/// Methods whose request ids are never hashed with the session's encryption key. They carry no values to protect, and
/// they create or delete the session, so its key isn't available to every attempt.
const METHODS_WITHOUT_VALUES: [&str; 2] = ["InitializeSession", "CleanupSession"];

/// A copy of a write with each value replaced by the hash of its canonical JSON. The log stores this copy's digest, so
/// it must never change between releases.
pub(super) fn with_hashed_values<M: Clone + 'static>(message: &M, value_bytes_max: u64) -> M {
    let mut copy = message.clone();
    let message: &mut dyn std::any::Any = &mut copy;
    // A much larger value is rejected anyway, and sorting its keys would take a lot of memory.
    let may_fit = |bytes: usize| bytes as u64 <= 2 * value_bytes_max;
    let replace_with_hashes = |values: &mut dyn Iterator<Item = &mut Any>| {
        for any in values {
            let hash = match may_fit(any.value.len()) {
                true => blake3::hash(&canonical::content(any)),
                false => blake3::hash(&any.value),
            };
            any.value = hash.as_bytes().to_vec();
            // Keep a real value from colliding with another value's hash.
            any.type_url.push('#');
        }
    };
    if let Some(commit) = message.downcast_mut::<CommitRequest>() {
        for change in commit.changes.iter_mut().flat_map(|it| &mut it.change) {
            match change {
                Change::Set(value) => replace_with_hashes(&mut std::iter::once(value)),
                Change::List(list) => replace_with_hashes(&mut list.items.iter_mut()),
                Change::TrimmedList(it) => {
                    replace_with_hashes(&mut it.list.iter_mut().flat_map(|list| &mut list.items));
                }
                Change::Add(_) | Change::Delete(_) => {}
            }
        }
        let submits = commit.submits.iter_mut();
        replace_with_hashes(&mut submits.flat_map(|submit| submit.parameters.values_mut()));
    } else if let Some(registration) = message.downcast_mut::<RegisterVariableRequest>() {
        replace_with_hashes(&mut registration.initial_value.iter_mut());
        for document in [
            &mut registration.constraints_json,
            &mut registration.access_control_json,
        ] {
            if may_fit(document.len())
                && let Some(text) = canonical::text(document.as_bytes())
            {
                *document = String::from_utf8_lossy(&text).into_owned();
            }
        }
    }
    copy
}

/// Returns the request id for a write. `prefix` identifies the idempotency key and its sender. `contents` has two
/// digests: one of the write as sent, and one of its [`with_hashed_values`] form, which ignores JSON formatting.
///
/// A retry gets the id that its first attempt used. Fails if the key was already used for a different write.
pub(super) async fn derive(
    scope: &Scope,
    session_id: &str,
    prefix: &str,
    contents: &[String; 2],
) -> Result<String, Failure> {
    let (replica, context) = (&scope.node.replica, &scope.context);
    replica.barrier(context).await?;
    let mut ids = contents
        .each_ref()
        .map(|content| format!("{prefix}:{content}"));
    if is_sealed(session_id) && !METHODS_WITHOUT_VALUES.contains(&context.name) {
        // The log keeps the id forever, and an unkeyed digest would let anyone brute-force the values.
        context.check_session(session_id)?;
        let key = replica.session_key(context, session_id).await?;
        let key = key.ok_or_else(|| Rejection::no_session(session_id))?;
        ids = ids.map(|id| format!("{prefix}:{:.32}", hex(&key.digest(id.as_bytes()))));
    }
    let session_id = match session_id {
        "" => scope.node.jobs.resolve_session(context, "").await?,
        id => id.to_owned(),
    };
    let prefix = prefix.to_owned();
    let read = replica.read_view(move |_, rows| match rows.session(&session_id)? {
        Some(session) => Ok(rows.answered_ids(&session, &prefix)?),
        None => Ok(Vec::new()),
    });
    let answered_request_ids = read.await?;
    let [text_based_id, value_based_id] = ids;
    let was_answered = |id: &str| {
        answered_request_ids
            .iter()
            .any(|answered| answered.starts_with(id))
    };
    let is_stored = |id: String| ready(Ok(was_answered(&id)));
    let id = stored_or_current(value_based_id, [text_based_id], is_stored).await?;
    if answered_request_ids.is_empty() || was_answered(&id) {
        return Ok(id);
    }
    Err(Failure::key_reused(
        "this Idempotency-Key was already used for a different request, which took effect; hint: retry requests \
         unchanged, and use a new key for each new request",
    ))
}
