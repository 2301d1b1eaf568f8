use serde::{Deserialize, Serialize};

use super::call::check_scope;
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, RowsExt, stored};

/// Delete a program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteProgram {
    /// The program's session; empty for a global program.
    pub session_id: String,
    /// Its id.
    pub program_id: String,
}

impl CommandBody for DeleteProgram {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_scope(rows, context, &self.session_id)?;
        match rows.program(&self.session_id, &self.program_id)? {
            Some(program) if rows.is_alive(&*program, context.time_ms)? => Ok(Decision {
                answer: Answer::Done { existed: true },
                events: vec![Payload::ProgramDeleted(stored::ProgramDeleted {
                    program_id: program.id.clone(),
                    version: program.version,
                })],
            }),
            _ => Ok(Decision::unchanged(Answer::Done { existed: false })),
        }
    }
}
