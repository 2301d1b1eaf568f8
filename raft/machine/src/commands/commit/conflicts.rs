//! Checks that nothing that the caller of a commit has read has changed.

use super::{ChangeAction, Commit, SeenVariable, SessionState};
use crate::commands::DecideError;
use crate::commands::checks::Work;
use crate::{Reason, Rejection, Rows, RowsExt, SEEN_MAX, SessionRow, Value};

pub(super) fn check(
    body: &Commit,
    rows: &dyn Rows,
    session: &SessionRow,
    work: &mut Work,
) -> Result<(), DecideError> {
    let expected = body
        .changes
        .iter()
        .filter_map(|change| match &change.action {
            ChangeAction::Expect { version, value } => Some((&change.name, *version, value)),
            _ => None,
        });
    let count = body.seen.len() + expected.clone().count();
    if count > SEEN_MAX {
        return Err(Rejection::invalid(format!(
            "the commit depends on {count} variables, the limit is {SEEN_MAX}; hint: let it depend on the whole session"
        ))
        .because(Reason::TooLarge)
        .into());
    }
    let state = SessionState::from(session);
    if let Some(read) = body.state
        && read.created_ms != state.created_ms
    {
        // Not a conflict, because the caller must not continue in the new session.
        let message = format!(
            "Session not found: {} has ended since it was read, and a new session has its id; hint: begin again",
            session.id
        );
        return Err(Rejection::no_session(&session.id).reworded(message).into());
    }
    for seen in &body.seen {
        check_seen(rows, &session.id, seen, work)?;
    }
    for (name, version, value) in expected {
        check_expected(rows, &session.id, name, (version, value), work)?;
    }
    match body.state {
        _ if !body.whole => Ok(()),
        None => Err(Rejection::invalid(
            "a commit that depends on the whole session needs its state; hint: send the state of the last response",
        )
        .into()),
        Some(read) if read == state => Ok(()),
        Some(_) => Err(conflict(format!("the variables of session {} have changed", session.id))),
    }
}

fn check_seen(
    rows: &dyn Rows,
    session_id: &str,
    seen: &SeenVariable,
    work: &mut Work,
) -> Result<(), DecideError> {
    let name = &seen.name;
    let Some(variable) = rows.variable_named(session_id, name)? else {
        work.change(0)?;
        return match seen.id.as_str() {
            "" => Ok(()),
            _ => Err(conflict(format!("variable {name} was deleted"))),
        };
    };
    work.change(0)?;
    work.replace(variable.value.size_bytes())?;
    if seen.id.is_empty() {
        return Err(conflict(format!("variable {name} was created")));
    }
    // After a variable was deleted and created again, its versions begin at 1, but its id is new.
    if (&seen.id, seen.version) != (&variable.id, variable.version) {
        return Err(conflict(format!("variable {name} has changed")));
    }
    Ok(())
}

fn check_expected(
    rows: &dyn Rows,
    session_id: &str,
    name: &str,
    expected: (u64, &Value),
    work: &mut Work,
) -> Result<(), DecideError> {
    work.change(0)?;
    let Some(variable) = rows.variable_named(session_id, name)? else {
        return Err(conflict(format!("variable {name} was deleted")));
    };
    work.replace(variable.value.size_bytes())?;
    if expected != (variable.version, &variable.value) {
        return Err(conflict(format!("variable {name} has changed")));
    }
    Ok(())
}

fn conflict(what: String) -> DecideError {
    let message = format!("{what} since it was read; hint: read it again and retry");
    Rejection::conflict(message).into()
}
