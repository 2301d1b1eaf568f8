use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, RowsExt, stored};

/// Remove a user, so that its tokens no longer work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveUser {
    /// Its name.
    pub name: String,
}

impl CommandBody for RemoveUser {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, _: Context<'_>) -> Result<Decision, DecideError> {
        let existed = rows.users()?.contains_key(&self.name);
        let removed = || {
            Payload::UserRemoved(stored::UserRemoved {
                name: self.name.clone(),
            })
        };
        Ok(Decision {
            answer: Answer::Done { existed },
            events: existed.then(removed).into_iter().collect(),
        })
    }
}
