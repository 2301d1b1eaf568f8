use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::checks::{check_length, live_session};
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Reason, Rejection, Rows, RowsExt, WORKER_ID_BYTES_MAX, stored};

/// Register the tools of a worker with a session: all or none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterTools {
    /// The session.
    pub session_id: String,
    /// The worker with the tools.
    pub worker_id: String,
    /// By tool name: an encoded `snakepit.bridge.ToolSpec`.
    pub tools: BTreeMap<String, Vec<u8>>,
}

/// Maximum length of a tool name, in bytes.
const NAME_BYTES_MAX: usize = 64;

impl CommandBody for RegisterTools {
    const HAS_VALUES: bool = false;

    fn size_bytes(&self) -> usize {
        let tools = self.tools.iter();
        tools.map(|(name, spec)| name.len() + spec.len()).sum()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let limits = context.limits;
        let session = live_session(rows, context, &self.session_id)?;
        check_length("worker_id", &self.worker_id, WORKER_ID_BYTES_MAX)?;
        let (mut added, mut changed) = (0, false);
        for (name, spec) in &self.tools {
            check_name(name)?;
            if spec.len() as u64 > limits.value_bytes_max {
                return Err(Rejection::invalid(format!(
                    "tool {name} has {} bytes, the limit value_bytes_max is {}; hint: shorten its description",
                    spec.len(),
                    limits.value_bytes_max
                ))
                .because(Reason::TooLarge)
                .with_limit("value_bytes_max")
                .into());
            }
            match rows.tool(&session.id, name)? {
                Some(registered) if registered.worker_id != self.worker_id => {
                    return Err(Rejection::already_exists(format!(
                        "duplicate_tool: {name} is registered by worker {}; hint: use a different name",
                        registered.worker_id
                    ))
                    .into());
                }
                Some(registered) => changed |= registered.spec != *spec,
                None => added += 1,
            }
        }
        if session.tools + added > limits.tools_per_session_max {
            return Err(Rejection::exhausted(format!(
                "session {} would have {} tools, the limit tools_per_session_max is {}; hint: register fewer or raise the limit",
                session.id,
                session.tools + added,
                limits.tools_per_session_max
            ))
            .because(Reason::Full)
            .with_limit("tools_per_session_max")
            .into());
        }
        let answer = Answer::Done {
            existed: added == 0,
        };
        if added == 0 && !changed {
            return Ok(Decision::unchanged(answer));
        }
        Ok(Decision {
            answer,
            events: vec![Payload::ToolsRegistered(stored::ToolsRegistered {
                worker_id: self.worker_id.clone(),
                tools: self.tools.clone(),
            })],
        })
    }
}

/// Same rule as in Snakepit: `^[A-Za-z0-9][A-Za-z0-9_.-]*$`, at most 64 bytes.
fn check_name(name: &str) -> Result<(), Rejection> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name
            .bytes()
            .next()
            .is_some_and(|first| first.is_ascii_alphanumeric())
        && name.bytes().all(is_allowed);
    if is_valid {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "{name:?} is not a valid tool name; hint: use 1 to {NAME_BYTES_MAX} of A-Z a-z 0-9 _ . -, beginning with a letter or digit"
    )))
}
