//! Compares the rows of a rewritten log with those of the old one. Removing history must not change the present.

use std::io;

use snakepit_machine::{HeadRow, JobRows as _, Row, RowKey, RowsExt as _};

use crate::codec::{self, keys};
use crate::error::rows_error;
use crate::removal::{Plan, may_be_shared};
use crate::state_store::{StateStore, StateView};

/// Fail at the first difference, and name it.
pub(super) fn check(old: &StateStore, new: &StateStore, plan: &Plan) -> io::Result<()> {
    let difference = old.with_view(|old| new.with_view(|new| first_difference(old, new, plan)))?;
    match difference {
        None => Ok(()),
        Some(difference) => Err(io::Error::other(format!(
            "removing these events would change the current state: {difference}; nothing was restored, and the source is \
             unchanged; hint: restore without removing history, and report this as a bug"
        ))),
    }
}

fn first_difference(
    old: &StateView<'_>,
    new: &StateView<'_>,
    plan: &Plan,
) -> io::Result<Option<String>> {
    let mut new_rows = compared_rows(new);
    let mut next = new_rows.next().transpose()?;
    for row in compared_rows(old) {
        let (key, value) = row?;
        let difference = match &next {
            Some((other, other_value)) if *other == key && *other_value == value => {
                next = new_rows.next().transpose()?;
                continue;
            }
            Some((other, _)) if *other == key => format!("the row {key:?} differs"),
            _ if may_be_missing(old, plan, &key, &value)? => continue,
            Some((other, _)) if !has(old, other)? => format!("the row {other:?} appears"),
            _ => format!("the row {key:?} is missing"),
        };
        return Ok(Some(difference));
    }
    if let Some((key, _)) = next {
        return Ok(Some(format!("the row {key:?} appears")));
    }
    Ok((counts(old)? != counts(new)?).then(|| "the cluster's counts differ".to_owned()))
}

/// Whether a row of the old log may belong to a removed job.
fn may_be_missing(
    old: &StateView<'_>,
    plan: &Plan,
    key: &RowKey,
    value: &[u8],
) -> io::Result<bool> {
    let job = match key {
        // The session's row has the epochs of its answers, so only those of removed events can be missing.
        RowKey::Request(session_id, ..) => return Ok(may_be_shared(session_id)),
        RowKey::EndedJob(..) => match codec::decode(value)? {
            Row::Job(job) => Some(job),
            _ => None,
        },
        RowKey::JobSteps(session_id, _, page) => {
            let name = page.split('@').next().unwrap_or_default();
            old.job(session_id, name).map_err(rows_error)?
        }
        _ => None,
    };
    job.map_or(Ok(false), |job| {
        plan.removes_job(&job.session_id, job.submitted)
    })
}

fn has(view: &StateView<'_>, key: &RowKey) -> io::Result<bool> {
    let row = snakepit_machine::Rows::get(view, key);
    Ok(row.map_err(rows_error)?.is_some())
}

/// The rows that must be equal, byte for byte.
fn compared_rows<'a>(
    view: &'a StateView<'_>,
) -> impl Iterator<Item = io::Result<(RowKey, Vec<u8>)>> + 'a {
    let rows = view.row_bytes().map(|row| {
        let row = row?;
        Ok((keys::decode_row_key(row.column, &row.key)?, row.value))
    });
    rows.filter(|row: &io::Result<(RowKey, _)>| match row {
        // With fewer answers outside of sessions, their epochs begin at other events. Each still stays for its minimum.
        Ok((RowKey::Request(session_id, ..), _)) => !session_id.is_empty(),
        // A tool's last start may have been in a removed session. The plan looks after the limits that are still in force.
        Ok((RowKey::Head | RowKey::Segment(_) | RowKey::ToolPace(_), _)) => false,
        // A session's first workflow sets it. Without that one, the next does, and a later position is just as true.
        Ok((RowKey::LastDeletion(session_id), _)) => !may_be_shared(session_id),
        _ => true,
    })
}

/// The cluster's row, without what depends on removed events.
fn counts(view: &StateView<'_>) -> io::Result<HeadRow> {
    Ok(HeadRow {
        answers: Default::default(),
        revision: 0,
        archived: 0,
        ..view.head().map_err(rows_error)?
    })
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{Body, Command, CreateSession, Limits, Proposal};

    use super::*;
    use crate::records::{ApplyEntry, EntryId, EntryPayload};
    use crate::removal::Rules;
    use crate::traits::StateStorage as _;

    fn state(sessions: &[(&str, u64)]) -> (StateStore, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(dir.path()).unwrap();
        let commands = sessions.iter().map(|&(id, ttl_ms)| {
            let create = CreateSession {
                session_id: id.into(),
                metadata: Default::default(),
                ttl_ms,
                config: Default::default(),
                subject: String::new(),
            };
            Command::from_node(1, Body::CreateSession(create))
        });
        let payload = EntryPayload::Proposal(Proposal {
            time_ms: 1,
            version: 1,
            limits: Limits::default(),
            commands: commands.collect(),
        });
        let id = EntryId { term: 1, index: 1 };
        state.apply(vec![ApplyEntry { id, payload }]).unwrap();
        (state, dir)
    }

    #[test]
    fn the_first_difference_is_named() {
        let old = state(&[("a", 5_000), ("c", 5_000)]);
        let plan = Plan::new(Default::default(), Rules::WholeBatches);
        check(&old.0, &old.0, &plan).unwrap();
        for (sessions, expected) in [
            (&[("a", 5_000), ("c", 6_000)][..], r#"("c") differs"#),
            (&[("c", 5_000)], r#"("a") is missing"#),
            (&[("a", 5_000), ("b", 5_000)], r#"("b") appears"#),
        ] {
            let error = check(&old.0, &state(sessions).0, &plan)
                .unwrap_err()
                .to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
