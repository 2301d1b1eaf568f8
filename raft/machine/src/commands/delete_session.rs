use serde::{Deserialize, Serialize};

use super::jobs::check_no_open_jobs;
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rejection, Rows, RowsExt, stored};

/// Delete a session and everything in it.
///
/// The rejection `Conflict` means that only open jobs prevent this: cancel them, and send the command again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteSession {
    /// Its id.
    pub session_id: String,
    /// Delete it even if another client has locked one of its variables.
    pub force: bool,
}

impl CommandBody for DeleteSession {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let session = match rows.session(&self.session_id)? {
            Some(session) if rows.is_alive(&*session, context.time_ms)? => session,
            _ => {
                return Ok(Decision::unchanged(Answer::SessionDeleted {
                    existed: false,
                    resources: 0,
                }));
            }
        };
        if !self.force {
            for name in &session.locked {
                let variable = rows.variable_named(&session.id, name)?;
                let lock = variable
                    .as_ref()
                    .and_then(|variable| variable.lock_at(context.time_ms))
                    .filter(|lock| !lock.is_owned_by(context.origin));
                if let Some(lock) = lock {
                    return Err(Rejection::refused(format!(
                        "variable {name} of session {} is locked by optimizer {}; hint: stop the optimization, or use force",
                        session.id, lock.optimizer_id
                    ))
                    .into());
                }
            }
        }
        // The last check, because the node then cancels the jobs.
        check_no_open_jobs(rows, context, &session.id)?;
        Ok(Decision {
            answer: Answer::SessionDeleted {
                existed: true,
                resources: session.resources(),
            },
            events: vec![Payload::SessionDeleted(stored::SessionDeleted {})],
        })
    }
}
