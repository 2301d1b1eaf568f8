use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Fold, job, outage, requests};
use crate::{
    Kept, Lifetime as _, Row, RowKey, RowPrefix, RowsError, SessionConfig, SessionRow, stored,
};

pub(super) fn created(fold: &mut Fold<'_>, body: &stored::SessionCreated) -> Result<(), RowsError> {
    let session = SessionRow {
        id: fold.event.session_id.clone(),
        metadata: body.metadata.clone(),
        created_ms: fold.event.time_ms,
        ttl_ms: body.ttl_ms,
        touched_ms: fold.event.time_ms,
        revision: fold.event.revision,
        variables: 0,
        answers: Kept::default(),
        config: SessionConfig {
            enable_caching: body.enable_caching,
            cache_ttl_ms: body.cache_ttl_ms,
            enable_telemetry: body.enable_telemetry,
        },
        imported_from: body.imported_from.clone(),
        subject: body.subject.clone(),
        updates: 0,
        programs: 0,
        tools: 0,
        locked: BTreeSet::new(),
        bindings: BTreeMap::new(),
    };
    fold.head.sessions += 1;
    fold.rows.put(
        RowKey::Deadline(session.own_deadline_ms(), session.id.clone()),
        Row::Deadline,
    );
    fold.session = Some(Arc::new(session));
    Ok(())
}

/// A read or a heartbeat has used the session. The command has already decided that this use is worth recording.
pub(super) fn touched(fold: &mut Fold<'_>) -> Result<(), RowsError> {
    let ttl_ms = fold.session()?.ttl_ms;
    ttl_set(fold, ttl_ms)
}

/// The session gets another time to live, which begins now.
pub(super) fn ttl_set(fold: &mut Fold<'_>, ttl_ms: u64) -> Result<(), RowsError> {
    fold.session()?.revision = fold.event.revision;
    fold.renew(ttl_ms)
}

/// An outage has postponed the session's expiry. This is not a use.
pub(super) fn extended(fold: &mut Fold<'_>, deadline_ms: u64) -> Result<(), RowsError> {
    fold.session()?.revision = fold.event.revision;
    let session = fold.take_session()?;
    outage::extend(fold, &*session, deadline_ms)?;
    fold.session = Some(session);
    Ok(())
}

pub(super) fn ended(fold: &mut Fold<'_>) -> Result<(), RowsError> {
    let session = fold.take_session()?;
    fold.head.sessions = fold.head.sessions.saturating_sub(1);
    outage::unlist(fold, &*session)?;
    fold.rows.delete(RowKey::Session(session.id.clone()));
    fold.rows.clear(RowPrefix::Variables(session.id.clone()));
    fold.rows.clear(RowPrefix::Requests(session.id.clone()));
    fold.rows.clear(RowPrefix::Programs(session.id.clone()));
    fold.rows.clear(RowPrefix::Tools(session.id.clone()));
    fold.rows.clear(RowPrefix::Lists(session.id.clone()));
    job::session_ended(fold)?;
    if session.answers.count > 0 {
        requests::session_ended(fold)?;
    }
    Ok(())
}
