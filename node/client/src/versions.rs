//! The versions of a variable: listing them, and rolling back to one.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use snakepit_machine::CallRead;
use snakepit_proto::bridge::{self, bridge_service_client::BridgeServiceClient as Bridge};
use snakepit_proto::times;

use crate::call::rpc;
use crate::error::{Result, check_success};
use crate::json::any_to_json;
use crate::variable::{Variable, request_version, version};
use crate::{ChangeCause, Client, ClientError, Indexed};

/// One version of a variable.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistoryEntry {
    /// Version, starting at 1.
    pub version: u64,
    /// Value of this version.
    pub value: Json,
    /// Time of the change, milliseconds since 1970.
    pub time_ms: u64,
    /// `value_change`, `rollback`, `registered`, or `list_change` with only the new items.
    pub kind: String,
    /// For a rollback, the version whose value was restored.
    pub rolled_back_to: Option<u64>,
    /// For a list change: the number of items removed, and the new length.
    pub list_step: Option<bridge::ListStep>,
    /// Metadata that the change added to the variable.
    pub metadata: BTreeMap<String, String>,
    /// Position of the event in the log.
    pub position: u64,
    /// Origin of the change.
    pub cause: ChangeCause,
}

/// One page of the history of a variable, newest version first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistoryPage {
    /// The versions.
    pub entries: Vec<HistoryEntry>,
    /// Value of `before` for the next page; `None` on the last page.
    pub next_before: Option<u64>,
}

/// Options for a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rollback {
    /// The version whose value is restored.
    pub target_version: u64,
    /// Expected current version.
    pub expected_version: Option<u64>,
    /// Metadata that is added to the variable.
    pub metadata: BTreeMap<String, String>,
}

impl Client {
    /// List versions of a variable, newest first. With `before`, only earlier versions are listed. `limit` is the
    /// maximum number, or 0 for the default of the node.
    pub async fn variable_history(
        &self,
        session: &str,
        identifier: &str,
        limit: u32,
        before: Option<u64>,
    ) -> Result<Indexed<HistoryPage>> {
        let request = bridge::GetVariableHistoryRequest {
            session_id: session.to_owned(),
            variable_identifier: identifier.to_owned(),
            limit: i32::try_from(limit).unwrap_or(i32::MAX),
            before_version: request_version(before)?,
        };
        let answer = self.read(request, rpc!(Bridge::get_variable_history));
        answer.await?.try_map(|answer| {
            let entries = answer.entries.into_iter().map(HistoryEntry::try_from);
            Ok(HistoryPage {
                entries: entries.collect::<Result<_>>()?,
                next_before: Some(version(answer.next_before_version)).filter(|next| *next > 0),
            })
        })
    }

    /// Look up the version that a call read, and up to `later` versions after it, newest first. Only versions before
    /// the position `end` count: one written after the call ended belongs to another variable with the same name.
    pub async fn versions_of_read(
        &self,
        read: &CallRead,
        later: u32,
        end: u64,
    ) -> Result<Vec<HistoryEntry>> {
        let before = Some(read.version.saturating_add(u64::from(later) + 1));
        let page = self.variable_history(&read.session_id, &read.name, later + 1, before);
        let mut entries = page.await?.value.entries;
        entries.retain(|entry| entry.version >= read.version && entry.position < end);
        Ok(entries)
    }

    /// Restore the value of an earlier version. This creates a new version.
    pub async fn rollback_variable(
        &self,
        session: &str,
        identifier: &str,
        rollback: Rollback,
    ) -> Result<Indexed<Variable>> {
        let request = bridge::RollbackVariableRequest {
            session_id: session.to_owned(),
            variable_identifier: identifier.to_owned(),
            target_version: request_version(Some(rollback.target_version))?,
            expected_version: request_version(rollback.expected_version)?,
            metadata: rollback.metadata,
        };
        let answer = self.write(request, rpc!(Bridge::rollback_variable)).await?;
        check_success(answer.success, &answer.error_message)?;
        let variable = answer.value.variable.clone().unwrap_or_default();
        let variable = self.whole_variable(session, variable).await?;
        Ok(answer.map(|_| variable))
    }
}

impl TryFrom<bridge::VariableHistoryEntry> for HistoryEntry {
    type Error = ClientError;

    fn try_from(entry: bridge::VariableHistoryEntry) -> Result<Self> {
        Ok(Self {
            version: version(entry.version),
            value: any_to_json(entry.value.as_ref(), &entry.binary_value)?,
            time_ms: times::millis(entry.timestamp),
            kind: entry.update_type,
            rolled_back_to: Some(version(entry.rolled_back_to)).filter(|target| *target > 0),
            list_step: entry.list_step,
            metadata: entry.metadata,
            position: entry.position,
            cause: entry.cause.unwrap_or_default(),
        })
    }
}
