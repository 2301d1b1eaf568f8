use serde::{Deserialize, Serialize};

use super::checks::check_id;
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, KEY_ID_BYTES, Payload, Reason, Rejection, Rows, RowsExt, stored};

/// Register a subject and its encryption key. A majority of the nodes has the key on disk. A registered subject keeps
/// its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutSubject {
    /// Subject name: 1 to 256 bytes.
    pub name: String,
    /// Id of the key.
    pub key_id: String,
}

impl CommandBody for PutSubject {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_id("subject", &self.name)?;
        let hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        if self.key_id.len() != KEY_ID_BYTES || !self.key_id.bytes().all(hex) {
            return Err(Rejection::invalid(format!(
                "{:?} is not the id of a key; hint: let a node create it",
                self.key_id
            ))
            .into());
        }
        if rows.subject(&self.name)?.is_some() {
            return Ok(Decision::unchanged(Answer::Done { existed: true }));
        }
        let subjects = rows.head()?.subjects;
        if subjects >= context.limits.subjects_max {
            return Err(Rejection::exhausted(format!(
                "there are {subjects} subjects, the limit subjects_max is {}; hint: raise the limit",
                context.limits.subjects_max
            ))
            .because(Reason::Full)
            .with_limit("subjects_max")
            .into());
        }
        Ok(Decision {
            answer: Answer::Done { existed: false },
            events: vec![Payload::SubjectPut(stored::SubjectPut {
                name: self.name.clone(),
                key_id: self.key_id.clone(),
            })],
        })
    }
}
