use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rejection, Rows, RowsExt, stored};

/// Destroy the key of a subject, so that the values of its sessions can no longer be read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseSubject {
    /// Its name.
    pub name: String,
}

impl CommandBody for EraseSubject {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, _context: Context<'_>) -> Result<Decision, DecideError> {
        match rows.subject(&self.name)? {
            None => Err(Rejection::not_found(format!(
                "there is no subject {}; hint: list the subjects",
                self.name
            ))
            .into()),
            Some(subject_row) if subject_row.erased_ms != 0 => {
                Ok(Decision::unchanged(Answer::Done { existed: false }))
            }
            Some(subject_row) => Ok(Decision {
                answer: Answer::Done { existed: true },
                events: vec![Payload::SubjectErased(stored::SubjectErased {
                    name: subject_row.name,
                    key_id: subject_row.key_id,
                })],
            }),
        }
    }
}
