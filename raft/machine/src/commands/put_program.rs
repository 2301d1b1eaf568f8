use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::checks::{
    check_id, check_metadata, check_ttl, check_value_size, check_version_of, live_session,
    metadata_bytes, value_bytes,
};
use super::seal::Seal;
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Lifetime as _, Payload, Reason, Rejection, Rows, RowsExt, Value, stored};

/// Store a program in a session, or a global one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PutProgram {
    /// The program's session; empty for a global program.
    pub session_id: String,
    /// Program id: 1 to 256 bytes.
    pub program_id: String,
    /// Its content.
    pub value: Value,
    /// Client metadata. It replaces existing metadata.
    pub metadata: BTreeMap<String, String>,
    /// Expected version; 0 accepts any.
    pub expected_version: u64,
    /// Time to live of a global program after its last change, milliseconds; 0 in a session.
    pub ttl_ms: u64,
}

impl CommandBody for PutProgram {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        value_bytes(&self.value) + metadata_bytes(&self.metadata)
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let limits = context.limits;
        let global = self.session_id.is_empty();
        let mut seal = Seal::Plain;
        let (mut count, limit, limit_name) = if global {
            let head = rows.head()?;
            (
                head.programs,
                limits.global_programs_max,
                "global_programs_max",
            )
        } else {
            let session = live_session(rows, context, &self.session_id)?;
            seal = Seal::of_session(rows, &session)?;
            (
                session.programs,
                limits.programs_per_session_max,
                "programs_per_session_max",
            )
        };
        check_id("program_id", &self.program_id)?;
        check_metadata(&self.metadata, limits)?;
        check_value_size(&self.program_id, self.value.size_bytes(), limits)?;
        seal.check(&self.value)?;
        if global {
            check_ttl(self.ttl_ms, limits)?;
        } else if self.ttl_ms != 0 {
            return Err(Rejection::invalid(
                "ttl_seconds is for global programs; hint: a session's programs live as long as the session",
            )
            .into());
        }
        let mut events = Vec::with_capacity(2);
        let mut program = rows.program(&self.session_id, &self.program_id)?;
        if let Some(existing) = &program
            && !rows.is_alive(&**existing, context.time_ms)?
            && let Some(expired) = program.take()
        {
            count = count.saturating_sub(1);
            events.push(Payload::ProgramExpired(stored::ProgramExpired {
                deadline_ms: expired.deadline_ms(&rows.outages()?),
                program_id: expired.id.clone(),
            }));
        }
        let version = program.as_ref().map_or(0, |program| program.version);
        check_version_of("program", &self.program_id, version, self.expected_version)?;
        if program.is_none() && count >= limit {
            return Err(Rejection::exhausted(format!(
                "there are {count} programs, the limit {limit_name} is {limit}; hint: delete programs or raise the limit"
            ))
            .because(if global { Reason::Overloaded } else { Reason::Full })
            .with_limit(limit_name)
            .into());
        }
        events.push(Payload::ProgramPut(stored::ProgramPut {
            program_id: self.program_id.clone(),
            value: Some(self.value.clone()),
            metadata: self.metadata.clone(),
            version: version + 1,
            ttl_ms: self.ttl_ms,
        }));
        Ok(Decision {
            answer: Answer::ProgramPut {
                version: version + 1,
            },
            events,
        })
    }
}
