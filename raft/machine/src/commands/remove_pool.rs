use serde::{Deserialize, Serialize};

use super::rollout::cancel_for_removal;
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

    fn decide(&self, rows: &dyn Rows, _context: Context<'_>) -> Result<Decision, DecideError> {
        let removed = rows.pool(&self.name)?.map(|pool| {
            Payload::PoolRemoved(stored::PoolRemoved {
                name: pool.name,
                version: pool.version,
            })
        });
        let cancelled = cancel_for_removal(rows, &self.name)?;
        let events: Vec<_> = cancelled.into_iter().chain(removed).collect();
        let existed = !events.is_empty();
        Ok(Decision {
            answer: Answer::Done { existed },
            events,
        })
    }
}
