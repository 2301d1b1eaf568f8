//! Stores answers, so that a repeated request gets the first answer again.
//!
//! Answers are grouped in epochs. When the current epoch is old enough and has enough answers, a new one begins, and
//! all answers of the epoch before it are deleted. Answers to requests that begin or end a session, or belong to none,
//! are stored under the empty session id. An entry there also marks each ended session that had stored answers.
//!
//! How long answers are stored is part of the format, not a setting: the same events must give the same rows on every
//! node.

use super::Fold;
use crate::row::outliving_request;
use crate::{Answer, Event, Kept, Payload, RowKey, RowPrefix, RowsError, RowsMut};

/// Minimum number of requests whose answers a session stores.
pub const REQUESTS_KEPT_MIN: u64 = 1_024;
/// Minimum time for which an answer is stored, in milliseconds.
pub const REQUESTS_KEPT_MS: u64 = 24 * 3_600_000;
/// The age at which an event without [`Cause::keeps_answers`](crate::Cause) ends an epoch, in milliseconds. No event from
/// before version 18 has that field.
pub const SHORT_EPOCH_MS: u64 = 600_000;
/// Maximum number of requests whose answers a session stores. Beyond it, the oldest are deleted.
pub const REQUESTS_KEPT_MAX: u64 = 1_000_000;

pub(super) fn keep(fold: &mut Fold<'_>) -> Result<(), RowsError> {
    let event = fold.event;
    let request_id = &event.cause.request_id;
    let (Some(answer), false) = (&event.answer, request_id.is_empty()) else {
        return Ok(());
    };
    if let Payload::CallKeyHeld(body) = &event.payload
        && body.released
    {
        return forget(fold);
    }
    // The last event of an import can have any payload, so the answer is checked too.
    if outlives_session(event) {
        let request_id = outliving_request(&event.session_id, request_id);
        let epoch = count_answer(fold.rows, "", &mut fold.head.answers, event);
        fold.rows.keep("", epoch, &request_id, answer);
        return Ok(());
    }
    let epoch = count_in_session(fold)?;
    fold.rows.keep(&event.session_id, epoch, request_id, answer);
    Ok(())
}

/// Count one more answer in the event's session, and return its epoch.
pub(super) fn count_in_session(fold: &mut Fold<'_>) -> Result<u64, RowsError> {
    let (event, mut epochs) = (fold.event, fold.session()?.answers);
    let epoch = count_answer(fold.rows, &event.session_id, &mut epochs, event);
    fold.session()?.answers = epochs;
    Ok(epoch)
}

/// Delete the answer to the event's request, so that the request can be made again.
fn forget(fold: &mut Fold<'_>) -> Result<(), RowsError> {
    let event = fold.event;
    let request_id = &event.cause.request_id;
    let (answers, request_id) = match event.session_id.as_str() {
        "" => (fold.head.answers, outliving_request("", request_id)),
        _ => (fold.session()?.answers, request_id.clone()),
    };
    let epochs = [Some(answers.epoch), answers.epoch.checked_sub(1)];
    for epoch in epochs.into_iter().flatten() {
        let key = RowKey::Request(event.session_id.clone(), epoch, request_id.clone());
        fold.rows.delete(key);
    }
    Ok(())
}

/// Mark the end of the event's session, because its stored answers are deleted with it. Otherwise a retry of one of its
/// requests would be treated as a first attempt.
pub(super) fn session_ended(fold: &mut Fold<'_>) -> Result<(), RowsError> {
    let event = fold.event;
    let mark = ended_session(&event.session_id);
    let key = RowKey::Request(String::new(), fold.head.answers.epoch, mark.clone());
    // Sessions with the same id may end several times.
    if fold.rows.get(&key)?.is_none() {
        let epoch = count_answer(fold.rows, "", &mut fold.head.answers, event);
        fold.rows
            .keep("", epoch, &mark, &Answer::Done { existed: true });
    }
    Ok(())
}

/// Key for the end of a session among the answers that outlive sessions. No request has an empty id.
pub fn ended_session(session_id: &str) -> String {
    outliving_request(session_id, "")
}

fn outlives_session(event: &Event) -> bool {
    event.session_id.is_empty()
        || matches!(
            event.payload,
            Payload::SessionDeleted(_) | Payload::SessionExpired(_)
        )
        || matches!(
            event.answer,
            Some(Answer::SessionCreated { .. } | Answer::SessionImported { .. })
        )
}

/// Whether a new event needs [`Cause::keeps_answers`](crate::Cause), given the epochs before its command.
pub(crate) fn may_end_short_epoch(event: &Event, cluster: Kept, session: Option<Kept>) -> bool {
    let epochs = match outlives_session(event) {
        true => Some(cluster),
        false => session.filter(|_| event.answer.is_some()),
    };
    // A command that ends a session stores a mark before its answer.
    epochs.is_some_and(|epochs| {
        epochs.count + 1 >= REQUESTS_KEPT_MIN
            && event.time_ms.saturating_sub(epochs.began_ms) > SHORT_EPOCH_MS
    })
}

/// Count one more answer and return its epoch.
fn count_answer(rows: &mut dyn RowsMut, session_id: &str, epochs: &mut Kept, event: &Event) -> u64 {
    let now_ms = event.time_ms;
    let kept_ms = match event.cause.keeps_answers {
        true => REQUESTS_KEPT_MS,
        false => SHORT_EPOCH_MS,
    };
    let is_old = now_ms.saturating_sub(epochs.began_ms) > kept_ms;
    if (is_old && epochs.count >= REQUESTS_KEPT_MIN) || epochs.count >= REQUESTS_KEPT_MAX / 2 {
        if let Some(expired) = epochs.epoch.checked_sub(1) {
            rows.clear(RowPrefix::RequestEpoch(session_id.to_owned(), expired));
        }
        epochs.epoch += 1;
        epochs.count = 0;
    }
    if epochs.count == 0 {
        epochs.began_ms = now_ms;
    }
    epochs.count += 1;
    epochs.epoch
}
