//! The variables that a tool call read, with the values that they had at that time.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde_json::{Value as Json, json};
use snakepit_client::{Client, ClientError, HistoryEntry, Moment, SessionExport, any_to_json};
use snakepit_machine::{CallRead, CallRecord};

use crate::Result;

/// A result of a lookup, or the reason why it is not available.
type Lookup<T> = Result<T, String>;

/// The reads of a call as JSON objects. `written` and `journaled` are the positions of its write and of its journal
/// entry. The values are looked up with the user's access rights: the user must be allowed to read the variable now, and
/// must have been allowed to read it then.
///
/// # Errors
///
/// Only if no node responds. If a value is not available, its object contains the reason.
pub(super) async fn with_values(
    client: &Client,
    call: &CallRecord,
    written: u64,
    journaled: u64,
) -> Result<Vec<Json>> {
    // Sessions after the events at some positions.
    let mut exports: BTreeMap<(&str, u64), Option<SessionExport>> = BTreeMap::new();
    let mut objects = Vec::with_capacity(call.reads.len());
    for read in &call.reads {
        let session = read.session_id.as_str();
        let (mut value, position) = match find_in_history(client, read, journaled).await? {
            // The history has only the new items.
            Ok(entry) if entry.kind == "list_change" => {
                (Err("the list cannot be read".to_owned()), entry.position)
            }
            // The variable or the session may have been deleted since the write.
            entry => (
                entry.map(|entry| entry.value),
                written.saturating_sub(1).max(1),
            ),
        };
        if value.is_err() {
            if let Entry::Vacant(unknown) = exports.entry((session, position)) {
                let export = client.export_session_at(session, Moment::Position(position));
                unknown.insert(lookup(export.await)?.ok().map(|export| export.value));
            }
            let export = exports[&(session, position)].as_ref();
            if let Some(old) = export.and_then(|export| find_in_export(export, read)) {
                value = Ok(old);
            }
        }
        let mut object = json!({
            "session": session,
            "variable": read.name,
            "version": read.version,
        });
        match value {
            Ok(value) => object["value"] = value,
            Err(reason) => object["not_told"] = Json::from(reason),
        }
        objects.push(object);
    }
    Ok(objects)
}

/// Find the version in the current history of the variable.
async fn find_in_history(
    client: &Client,
    read: &CallRead,
    journaled: u64,
) -> Result<Lookup<HistoryEntry>> {
    let versions = lookup(client.versions_of_read(read, 0, journaled).await)?;
    let gone = || format!("version {} of {} no longer exists", read.version, read.name);
    Ok(versions.and_then(|mut versions| versions.pop().ok_or_else(gone)))
}

fn find_in_export(export: &SessionExport, read: &CallRead) -> Option<Json> {
    let variable = export.variables.iter().find(|variable| {
        variable.name == read.name && u64::try_from(variable.version) == Ok(read.version)
    })?;
    any_to_json(variable.value.as_ref(), &variable.binary_value).ok()
}

/// An error if no node responded. If a node refused the request, its message is the reason of the [`Lookup`].
fn lookup<T>(response: Result<T, ClientError>) -> Result<Lookup<T>> {
    match response {
        Ok(response) => Ok(Ok(response)),
        Err(error) if error.is_outage() => Err(error.into()),
        Err(error) => Ok(Err(error.message().to_owned())),
    }
}

/// The reads as `name@version`, or `session/name@version` if the variable is not in `session`.
pub(super) fn summary(call: &CallRecord, session: &str) -> String {
    let names = call.reads.iter().map(|read| {
        let name = format!("{}@{}", read.name, read.version);
        match read.session_id == session {
            true => name,
            false => format!("{}/{name}", read.session_id),
        }
    });
    let more = (call.reads_left_out > 0).then(|| format!("{} more", call.reads_left_out));
    names.chain(more).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_lists_names_and_versions() {
        let read = |session_id: &str, name: &str, version| CallRead {
            session_id: session_id.into(),
            name: name.into(),
            version,
        };
        let mut call = CallRecord {
            reads: vec![read("s", "x", 3), read("t", "y", 1)],
            ..CallRecord::default()
        };
        assert_eq!(summary(&call, "s"), "x@3, t/y@1");
        call.reads_left_out = 4;
        assert_eq!(summary(&call, "s"), "x@3, t/y@1, 4 more");
        assert_eq!(summary(&CallRecord::default(), "s"), "");
    }
}
