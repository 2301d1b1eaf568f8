use snakepit_machine::access::Action;
use snakepit_machine::{Payload, stored};
use snakepit_proto::bridge::{
    ChangeCause, GetVariableHistoryRequest, GetVariableHistoryResponse, VariableHistoryEntry,
};
use snakepit_proto::times;

use crate::convert::{self, ViewContext};
use crate::failure::Failure;
use crate::replica::history::{self, Version};
use crate::services::rows::{PAGE_BYTES, page_size};
use crate::services::{Reply, Scope};

/// Default number of versions per page.
const PAGE_SIZE: usize = 100;

pub(crate) async fn handle(
    scope: Scope,
    request: GetVariableHistoryRequest,
) -> Reply<GetVariableHistoryResponse> {
    let limit = page_size("limit", request.limit, PAGE_SIZE)?;
    let from = match u64::try_from(request.before_version) {
        Ok(0) => u64::MAX,
        Ok(before) => before - 1,
        Err(_) => {
            return Err(Failure::Invalid(format!(
                "before_version is {}; hint: versions begin at 1; 0 starts with the newest",
                request.before_version
            )));
        }
    };
    let session_id = &request.session_id;
    let identifier = request.variable_identifier;
    let read = scope.read_session(session_id, move |state, session, view| {
        let row = view.variable(&state.rows(), &session.id, &identifier, Action::Read)?;
        let versions = history::list_versions(state, &row, from, limit, PAGE_BYTES)?;
        let next_before_version = match versions.last() {
            Some(last) if last.number > 1 => convert::version(last.number),
            _ => 0,
        };
        let entries = versions.into_iter().map(|version| entry(version, view));
        Ok(GetVariableHistoryResponse {
            entries: entries.collect::<Result<_, _>>()?,
            next_before_version,
        })
    });
    read.await
}

fn entry(version: Version, view: &ViewContext) -> Result<VariableHistoryEntry, Failure> {
    let shown = version.encode_value(view)?;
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
