use snakepit_machine::{Payload, stored};
use snakepit_proto::bridge::{
    ChangeCause, GetVariableHistoryRequest, GetVariableHistoryResponse, VariableHistoryEntry,
};
use snakepit_proto::times;

use crate::failure::Failure;
use crate::messages::convert;
use crate::messages::readable::{self, Readable};
use crate::messages::requests::unsigned;
use crate::replica::history::{self, Version};
use crate::services::rows::{self, page_size};
use crate::services::{Reply, Scope};

/// Default number of versions per page.
const PAGE_SIZE: usize = 100;

pub(crate) async fn handle(
    scope: Scope,
    request: GetVariableHistoryRequest,
) -> Reply<GetVariableHistoryResponse> {
    let limit = page_size("limit", request.limit, PAGE_SIZE)?;
    let hint = "versions begin at 1; 0 starts with the newest";
    let before = unsigned("before_version", request.before_version, hint)?;
    let from = before.checked_sub(1).unwrap_or(u64::MAX);
    let session_id = &request.session_id;
    let identifier = request.variable_identifier;
    let read = scope.read_session(session_id, move |state, session, view| {
        let row = readable::find(&state.rows(), &session.id, &identifier)?;
        let readable = view.readable(&session.id, &row)?;
        let newest = (from > 0).then(|| history::find(state, &row, from.min(row.version)));
        let versions = std::iter::successors(newest, |version| {
            version.as_ref().ok()?.previous(state).transpose()
        });
        let entries = versions.map(|version| {
            let version = version?;
            let bytes = version.value.size_bytes() + 64;
            Ok((entry(version, readable)?, bytes))
        });
        let (entries, _) = rows::fill(entries, limit, view)?;
        let next_before_version = match entries.last() {
            Some(last) if last.version > 1 => last.version,
            _ => 0,
        };
        Ok(GetVariableHistoryResponse {
            entries,
            next_before_version,
        })
    });
    read.await
}

fn entry(version: Version, readable: Readable<'_>) -> Result<VariableHistoryEntry, Failure> {
    let shown = version.encode_value(readable)?;
    let cause = ChangeCause::from(&version.event);
    let list_step = convert::list_step(&version.event.payload);
    let (update_type, rolled_back_to, metadata) = match version.event.payload {
        Payload::VariableRegistered(stored::VariableRegistered { metadata, .. }) => {
            ("registered", 0, metadata)
        }
        Payload::VariableRolledBack(stored::VariableRolledBack {
            target_version,
            metadata,
            ..
        }) => ("rollback", convert::version(target_version), metadata),
        Payload::VariableSet(stored::VariableSet { metadata, .. }) => ("value_change", 0, metadata),
        Payload::ListChanged(_) => ("list_change", 0, Default::default()),
        // The history has no other events.
        _ => ("", 0, Default::default()),
    };
    Ok(VariableHistoryEntry {
        version: convert::version(version.number),
        value: Some(shown.any),
        timestamp: Some(times::timestamp(version.event.time_ms)),
        changed_by: cause.principal.clone(),
        metadata,
        binary_value: shown.payload.into(),
        update_type: update_type.to_owned(),
        rolled_back_to,
        position: version.event.position,
        cause: Some(cause),
        list_step,
    })
}
