//! Lists a variable's versions, and rolls back to one of them.

use snakepit_machine::access::Action;
use snakepit_machine::types::ANY;
use snakepit_machine::{
    Answer, Body, Commit, Payload, Reason, Rejection, RejectionKind, RollbackVariable,
    SeenVariable, Value, VariableRow, stored,
};
use snakepit_proto::bridge::{self, *};
use snakepit_proto::times;
use snakepit_raft::ProposeError;
use snakepit_storage::StateStore;
use snakepit_storage::state_store::ListCursor;

use crate::failure::{Failure, invalid_data, request_id_reused};
use crate::messages::convert::{self, ViewContext};
use crate::messages::decryptor::Decryptor;
use crate::messages::pages;
use crate::messages::pages::page_size;
use crate::messages::readable::{self, Readable};
use crate::messages::requests::{expected_version, require_non_negative};
use crate::replica::last_rules::LatestAccessRules;
use crate::replica::versions;
use crate::replica::versions::Version;
use crate::services::{Reply, Scope, list_commit};

/// The default number of versions per page.
const PAGE_SIZE: usize = 100;

pub(crate) async fn get_variable_history(
    scope: Scope,
    request: GetVariableHistoryRequest,
) -> Reply<GetVariableHistoryResponse> {
    let limit = page_size("limit", request.limit, PAGE_SIZE)?;
    let hint = "versions begin at 1; 0 starts with the newest";
    let before = require_non_negative("before_version", request.before_version, hint)?;
    let max_version = before.checked_sub(1).unwrap_or(u64::MAX);
    let session_id = &request.session_id;
    let identifier = request.variable_identifier;
    let read = scope.read_session(session_id, move |state, session, view| {
        let row = readable::find(&state.rows(), &session.id, &identifier)?;
        let readable = view.readable(&session.id, &row)?;
        let newest =
            (max_version > 0).then(|| versions::find(state, &row, max_version.min(row.version)));
        let versions = std::iter::successors(newest, |version| {
            version.as_ref().ok()?.previous(state).transpose()
        });
        let entries = versions.map(|version| {
            let version = version?;
            let bytes = version.value.size_bytes() + 64;
            Ok((history_entry(version, readable)?, bytes))
        });
        let (entries, _) = pages::fill_page(entries, limit, view)?;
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

fn history_entry(
    version: Version,
    readable: Readable<'_>,
) -> Result<VariableHistoryEntry, Failure> {
    let encoded = version.encode_value(readable)?;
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
        }) => ("rollback", convert::to_wire_int(target_version), metadata),
        Payload::VariableSet(stored::VariableSet { metadata, .. }) => ("value_change", 0, metadata),
        Payload::ListChanged(_) => ("list_change", 0, Default::default()),
        // A history contains no other kinds of event.
        _ => ("", 0, Default::default()),
    };
    Ok(VariableHistoryEntry {
        version: convert::to_wire_int(version.number),
        value: Some(encoded.any),
        timestamp: Some(times::timestamp(version.event.time_ms)),
        changed_by: cause.principal.clone(),
        metadata,
        binary_value: encoded.payload.into(),
        update_type: update_type.to_owned(),
        rolled_back_to,
        position: version.event.position,
        cause: Some(cause),
        list_step,
    })
}

/// Each version after the rollback's target counts as at least this many bytes against the size limit. This bounds the
/// number of events that a rollback reads.
const VERSION_OVERHEAD_BYTES: u64 = 64;

/// How to restore an earlier version.
enum RollbackPlan {
    Value(Value),
    /// The target is a list that is too large for one value, so only the tail of the current list is replaced.
    ListTail(Box<Commit>),
}

/// Restores an earlier version of a variable. This node reads the old value and includes it in the command that it
/// proposes, which is safe because versions are immutable.
pub(crate) async fn rollback_variable(
    scope: Scope,
    request: RollbackVariableRequest,
) -> Reply<RollbackVariableResponse> {
    let (replica, context) = (&scope.node.replica, &scope.context);
    let session_id = request.session_id;
    let identifier = request.variable_identifier;
    let target_version = match u64::try_from(request.target_version) {
        Ok(version) if version > 0 => version,
        _ => {
            return Err(Failure::Invalid(format!(
                "target_version is {}; hint: versions begin at 1, see the variable's history",
                request.target_version
            )));
        }
    };
    let answer = match replica.stored_answer(context, &session_id).await? {
        Some(answer) => {
            // This is a retry of a completed rollback. Its response contains a value, so check that the caller still
            // has access to the session.
            scope.read_session(&session_id, |_, _, _| Ok(())).await?;
            answer
        }
        None => {
            let decryptor = replica.decryptor();
            let change_bytes_max = replica.settings.limits.change_bytes_max;
            let read = scope.read_session(&session_id, move |state, session, view| {
                let row = readable::find(&state.rows(), &session.id, &identifier)?;
                view.check(Action::Write, &row)?;
                let reader = VersionReader {
                    state,
                    session_id: &session.id,
                    row: &row,
                    decryptor: &decryptor,
                };
                let plan =
                    reader.plan_rollback(target_version, view.value_bytes_max, change_bytes_max)?;
                let seen = SeenVariable {
                    name: row.name.clone(),
                    id: row.id.clone(),
                    version: row.version,
                };
                Ok((seen, plan))
            });
            let (_, (seen, plan)) = read.await?;
            let expected_version = expected_version(request.expected_version)?;
            let body = match plan {
                RollbackPlan::Value(value) => Body::RollbackVariable(RollbackVariable {
                    session_id: session_id.clone(),
                    id: seen.id,
                    target_version,
                    value,
                    rules_position: 0,
                    expected_version,
                    metadata: request.metadata,
                }),
                RollbackPlan::ListTail(_) if !request.metadata.is_empty() => {
                    return Err(Failure::Invalid(format!(
                        "version {target_version} of {} is a list above value_bytes_max, whose rollback cannot add metadata; hint: omit the metadata",
                        seen.name
                    )));
                }
                RollbackPlan::ListTail(commit) => {
                    Body::Commit(with_version_precondition(*commit, seen, expected_version)?)
                }
            };
            scope.propose(body).await?
        }
    };
    let (index, answer) = answer;
    replica.wait_until_applied(context, index).await?;
    let view = context.view(0);
    let read = replica.read_blocking(move |state| {
        restored_variable(
            state,
            &version_created_by_rollback(state, &session_id, &answer)?,
            &view,
        )
    });
    let response = RollbackVariableResponse {
        success: true,
        variable: Some(read.await?),
        ..Default::default()
    };
    Ok((index, response))
}

/// Reads the earlier versions of a variable.
struct VersionReader<'a> {
    state: &'a StateStore,
    session_id: &'a str,
    row: &'a VariableRow,
    decryptor: &'a Decryptor,
}

impl VersionReader<'_> {
    fn plan_rollback(
        &self,
        target_version: u64,
        value_bytes_max: u64,
        change_bytes_max: u64,
    ) -> Result<RollbackPlan, Failure> {
        let row = self.row;
        if target_version > row.version {
            return Err(Failure::Invalid(format!(
                "variable {} has versions 1 to {}, not {target_version}; hint: look at its history",
                row.name, row.version
            )));
        }
        let version = versions::find(self.state, row, target_version)?;
        let Some(mut end) = version.list_end() else {
            return Ok(RollbackPlan::Value(version.value));
        };
        if let Some(items) = self.items(end, value_bytes_max)? {
            return Ok(RollbackPlan::Value(Value::List(readable::join_items(
                &items,
            ))));
        }
        // The list is too large for one value. Keep the prefix that it shares with the target version, and rewrite the
        // rest. At least one item must be rewritten, or the commit wouldn't create a new version.
        let kept_len = self.unchanged_prefix_len(target_version, change_bytes_max)?;
        let length = row.value.list_span().map_or(u64::MAX, |span| span.length());
        let kept_len = kept_len.min(length.saturating_sub(1)).min(end.remaining);
        end.remaining -= kept_len;
        let json = self.items(end, change_bytes_max)?.ok_or_else(|| {
            Rejection::exhausted(format!(
                "the rollback of list {} would write more than the limit change_bytes_max, {change_bytes_max} bytes; hint: raise the limit, or fork the session at that point instead",
                row.name
            ))
            .because(Reason::TooLarge)
            .with_limit("change_bytes_max")
        })?;
        let commit = list_commit(self.session_id, &row.name, length - kept_len, json);
        Ok(RollbackPlan::ListTail(Box::new(commit)))
    }

    /// The decrypted items before a cursor, or `None` if they exceed `bytes_max`.
    fn items(&self, end: ListCursor, bytes_max: u64) -> Result<Option<Vec<String>>, Failure> {
        let items = self.state.list_items(end, bytes_max)?;
        let decrypt =
            |items| (self.decryptor).decrypt_items(self.session_id, &self.row.name, items);
        items.map(decrypt).transpose()
    }

    /// The number of leading items that no version after the target has touched. A rollback keeps these items and
    /// removes the rest.
    ///
    /// Returns 0 if the later versions added more than `bytes_max`, because one commit can't remove that much from the
    /// end of a list. The rollback then clears the whole list, which has no such limit, and writes all items again.
    fn unchanged_prefix_len(&self, target_version: u64, bytes_max: u64) -> Result<u64, Failure> {
        let (mut prefix_len, mut added_bytes) = (u64::MAX, 0);
        let mut version = Some(Version::read(self.state, self.row.position())?);
        while let Some(later_version) = version.take().filter(|it| it.number > target_version) {
            let Payload::ListChanged(change) = &later_version.event.payload else {
                return Ok(0);
            };
            let added = versions::new_items(change);
            added_bytes += added.bytes() + VERSION_OVERHEAD_BYTES;
            if change.dropped > 0 || added_bytes > bytes_max {
                return Ok(0);
            }
            prefix_len = prefix_len.min(change.length.saturating_sub(added.len() as u64));
            version = later_version.previous(self.state)?;
        }
        Ok(prefix_len)
    }
}

/// Makes a commit conditional on its list still being at the version that was read.
fn with_version_precondition(
    mut commit: Commit,
    seen: SeenVariable,
    expected_version: u64,
) -> Result<Commit, Rejection> {
    if expected_version != 0 && expected_version != seen.version {
        let message = format!(
            "variable {} is at version {}, not {expected_version}; hint: read it again and retry",
            seen.name, seen.version
        );
        return Err(Rejection::new(RejectionKind::Conflict, message));
    }
    commit.seen.push(seen);
    Ok(commit)
}

/// The version that a rollback created.
fn version_created_by_rollback(
    state: &StateStore,
    session_id: &str,
    answer: &Answer,
) -> Result<Version, Failure> {
    match answer {
        Answer::VariableRolledBack { position, .. } => Ok(Version::read(state, *position)?),
        Answer::Committed { changed, lists, .. } if changed.len() == 1 && lists.len() == 1 => {
            let list = changed.values().next().ok_or_else(request_id_reused)?;
            let row = readable::find(&state.rows(), session_id, &list.id);
            let deleted_error = |_| {
                let message =
                    "the list was rolled back, but has been deleted since; hint: look at the log";
                Failure::from(ProposeError::Unknown(message.into()))
            };
            let row = row.map_err(deleted_error)?;
            Ok(versions::find(state, &row, list.version)?)
        }
        _ => Err(request_id_reused()),
    }
}

/// The variable as of the rollback's event, so that a retry gets the same response even if the variable has changed
/// since. The value is omitted if the caller may not read it.
fn restored_variable(
    state: &StateStore,
    version: &Version,
    view: &ViewContext,
) -> Result<bridge::Variable, Failure> {
    let session_id = &version.event.session_id;
    let rules = LatestAccessRules::new(session_id).lookup(state, version.variable())?;
    let readable = view
        .readable_under(session_id, &version.name, &[&rules])
        .ok();
    let (event, position) = (&version.event, version.event.position);
    let metadata = match &event.payload {
        Payload::VariableRolledBack(body) => body.metadata.clone(),
        Payload::ListChanged(_) => Default::default(),
        _ => return Err(invalid_data(format!("event {position} is not a rollback")).into()),
    };
    let by_tool = !event.cause.call_id.is_empty();
    let mut variable = bridge::Variable {
        version: convert::to_wire_int(version.number),
        source: convert::source(&metadata, by_tool).into(),
        last_updated_at: Some(times::timestamp(event.time_ms)),
        access_control_json: version.access_json.clone(),
        free_type: version.type_name == ANY,
        r#type: version.type_name.clone(),
        id: version.id.clone(),
        name: version.name.clone(),
        metadata,
        ..bridge::Variable::default()
    };
    match (readable, version.list_end()) {
        (None, _) => {}
        (Some(_), Some(end)) => convert::mark_items_omitted(&mut variable, end.remaining, position),
        (Some(readable), None) => {
            convert::set_value(&mut variable, version.encode_value(readable)?);
        }
    }
    Ok(variable)
}
