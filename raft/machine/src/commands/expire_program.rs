use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Lifetime, Payload, Rows, RowsExt, stored};

/// Delete a global program if its deadline has passed. If an outage has extended its life, list it under its new
/// deadline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireProgram {
    /// Its id.
    pub program_id: String,
}

impl CommandBody for ExpireProgram {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let not_expired = Answer::Done { existed: false };
        match rows.program("", &self.program_id)? {
            Some(program) if !rows.is_due(&*program, context.time_ms)? => {
                Ok(Decision::unchanged(not_expired))
            }
            Some(program) if rows.is_alive(&*program, context.time_ms)? => {
                let program_id = program.id.clone();
                let event = match context.version.caps_outage_grace() {
                    true => Payload::ProgramExtended(stored::ProgramExtended {
                        program_id,
                        deadline_ms: program.deadline_ms(&rows.outages()?),
                    }),
                    false => Payload::ProgramRenewed(stored::ProgramRenewed { program_id }),
                };
                Ok(Decision {
                    answer: not_expired,
                    events: vec![event],
                })
            }
            Some(program) => Ok(Decision {
                answer: Answer::Done { existed: true },
                events: vec![Payload::ProgramExpired(stored::ProgramExpired {
                    deadline_ms: program.deadline_ms(&rows.outages()?),
                    program_id: program.id.clone(),
                })],
            }),
            None => Ok(Decision::unchanged(not_expired)),
        }
    }
}
