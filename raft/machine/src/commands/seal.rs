//! Checks that values are encrypted in sealed sessions, with the key of the subject, and only there.

use super::DecideError;
use crate::{ListItems, Rejection, Rows, RowsExt, SEALED_PREFIX, SessionRow, Value};

/// The form that the values of a session must have.
pub(super) enum Seal {
    /// Not encrypted.
    Plain,
    /// Encrypted with the key of this id.
    Key(String),
}

impl Seal {
    /// The form for a session.
    pub(super) fn of_session(rows: &dyn Rows, session: &SessionRow) -> Result<Self, DecideError> {
        Self::of_subject(rows, &session.subject)
    }

    /// The form for sessions of a subject; not encrypted if the name is empty.
    pub(super) fn of_subject(rows: &dyn Rows, subject: &str) -> Result<Self, DecideError> {
        if subject.is_empty() {
            return Ok(Self::Plain);
        }
        match rows.subject(subject)? {
            Some(subject_row) if subject_row.erased_ms == 0 => Ok(Self::Key(subject_row.key_id)),
            Some(_) => Err(erased(subject).into()),
            None => Err(Rejection::refused(format!(
                "subject {subject} has no key; hint: create the session through a node of this release"
            ))
            .into()),
        }
    }

    /// Check the form of the items of a list.
    pub(super) fn check_items(&self, items: &ListItems) -> Result<(), Rejection> {
        match self {
            Self::Plain if items.sealed.is_empty() => Ok(()),
            Self::Key(key_id)
                if items.json.is_empty()
                    && items.sealed.iter().all(|item| item.key_id == *key_id) =>
            {
                Ok(())
            }
            _ => Err(Rejection::refused(
                "the items of a list are not in the form that the session needs; hint: retry",
            )),
        }
    }

    /// Check the form of a value.
    pub(super) fn check(&self, value: &Value) -> Result<(), Rejection> {
        match (self, value) {
            (Self::Plain, Value::Sealed(_)) => Err(Rejection::invalid(
                "a sealed value in a session that is not sealed; hint: send it in plain text",
            )),
            (Self::Plain, _) => Ok(()),
            (Self::Key(key_id), Value::Sealed(sealed)) if sealed.key_id == *key_id => Ok(()),
            (Self::Key(_), _) => Err(Rejection::refused(
                "a value is not sealed with the key of its session's subject; hint: retry",
            )),
        }
    }
}

/// Check that only ids of sealed sessions have the prefix for them.
pub(super) fn check_prefix(session_id: &str, subject: &str) -> Result<(), Rejection> {
    match (session_id.starts_with(SEALED_PREFIX), subject.is_empty()) {
        (true, true) => Err(Rejection::invalid(format!(
            "session ids that begin with {SEALED_PREFIX} are reserved for sealed sessions; hint: name a subject, or choose a different id"
        ))),
        (false, false) => Err(Rejection::invalid(format!(
            "a session with a subject is sealed, and its id must begin with {SEALED_PREFIX}; hint: use {SEALED_PREFIX}{session_id}"
        ))),
        _ => Ok(()),
    }
}

fn erased(subject: &str) -> Rejection {
    Rejection::refused(format!(
        "the values of subject {subject} were erased; hint: begin a session of another subject"
    ))
}
