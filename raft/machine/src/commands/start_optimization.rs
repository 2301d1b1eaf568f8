use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::checks::{
    check_access, check_id, check_metadata, find_variable, live_session, metadata_bytes,
};
use super::{CommandBody, Context, DecideError, Decision, row_size};
use crate::{Answer, LEASE_MAX_MS, LEASE_MIN_MS, Payload, Rejection, Rows, stored};

/// Lock a variable for an optimizer, or renew its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartOptimization {
    /// The variable's session.
    pub session_id: String,
    /// Id or name of the variable.
    pub identifier: String,
    /// Id of the optimizer: 1 to 256 bytes.
    pub optimizer_id: String,
    /// The optimizer's configuration, stored with the lock.
    pub config: BTreeMap<String, String>,
    /// Time until the lock expires unless renewed, in milliseconds.
    pub lease_ms: u64,
}

impl CommandBody for StartOptimization {
    const HAS_VALUES: bool = false;

    fn size_bytes(&self) -> usize {
        metadata_bytes(&self.config)
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let session = live_session(rows, context, &self.session_id)?;
        check_id("optimizer_id", &self.optimizer_id)?;
        check_metadata(&self.config, context.limits)?;
        if !(LEASE_MIN_MS..=LEASE_MAX_MS).contains(&self.lease_ms) {
            return Err(Rejection::invalid(format!(
                "lease_ms is {}, it must be {LEASE_MIN_MS} to {LEASE_MAX_MS}; hint: change it, or use 0 for the default",
                self.lease_ms
            ))
            .into());
        }
        let variable = find_variable(rows, &self.session_id, &self.identifier)?;
        check_access(context, &variable)?;
        let (optimization_id, renewed) = match variable.lock_at(context.time_ms) {
            Some(lock)
                if lock.optimizer_id == self.optimizer_id && lock.is_owned_by(context.origin) =>
            {
                (lock.optimization_id.clone(), true)
            }
            Some(lock) => {
                return Err(Rejection::refused(format!(
                    "variable_locked_for_optimization: {} is locked by optimizer {}; hint: wait until it stops, or stop it with force",
                    variable.name, lock.optimizer_id
                ))
                .into());
            }
            None => (new_id(context, &variable.name), false),
        };
        let lock = variable.lock.as_ref();
        let old_config_bytes = lock.map_or(0, |lock| row_size::of_map(&lock.config));
        row_size::check(context, &variable.name, || {
            row_size::of_variable(&variable) - old_config_bytes + row_size::of_map(&self.config)
        })?;
        row_size::check(context, "the session", || {
            row_size::of_session(&session) + row_size::of_text(&variable.name)
        })?;
        Ok(Decision {
            answer: Answer::OptimizationStarted {
                optimization_id: optimization_id.clone(),
                expires_ms: context.time_ms.saturating_add(self.lease_ms),
            },
            events: vec![Payload::OptimizationStarted(stored::OptimizationStarted {
                id: variable.id.clone(),
                name: variable.name.clone(),
                optimization_id,
                optimizer_id: self.optimizer_id.clone(),
                config: self.config.clone(),
                lease_ms: self.lease_ms,
                renewed,
            })],
        })
    }
}

/// Maximum length of the variable's name in the id of an optimization, in bytes.
const NAME_BYTES_MAX: usize = 200;

/// The id of a new optimization. Owners send it in a header, so it is short and has only printable ASCII characters.
fn new_id(context: Context<'_>, name: &str) -> String {
    let position = context.position;
    if !context.version.has_printable_optimization_ids() {
        return format!("opt_{name}_{position}");
    }
    let is_printable = |c: char| c.is_ascii_graphic() || c == ' ';
    let name = name.chars().take(NAME_BYTES_MAX);
    let name: String = name
        .map(|c| if is_printable(c) { c } else { '_' })
        .collect();
    format!("opt_{name}_{position}")
}
