use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, RowsExt, stored};

/// Remove a pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovePool {
    /// Its name.
    pub name: String,
}

impl CommandBody for RemovePool {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide<R: Rows>(&self, rows: &R, _context: Context<'_>) -> Result<Decision, DecideError> {
        match rows.pool(&self.name)? {
            Some(pool) => Ok(Decision {
                answer: Answer::Done { existed: true },
                events: vec![Payload::PoolRemoved(stored::PoolRemoved {
                    name: pool.name,
                    version: pool.version,
                })],
            }),
            None => Ok(Decision::unchanged(Answer::Done { existed: false })),
        }
    }
}
