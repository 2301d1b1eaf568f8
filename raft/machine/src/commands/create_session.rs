use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::checks::{
    check_id, check_metadata, check_printable, check_sessions, check_ttl, metadata_bytes,
};
use super::seal::{self, Seal};
use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Lifetime as _, Payload, Rows, RowsExt, SessionConfig, stored};

/// Create a session. An existing session stays unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateSession {
    /// Session id: 1 to 256 bytes.
    pub session_id: String,
    /// Client metadata.
    pub metadata: BTreeMap<String, String>,
    /// Time to live after its last use, in milliseconds.
    pub ttl_ms: u64,
    /// How nodes serve the session.
    pub config: SessionConfig,
    /// Subject whose key encrypts its values; empty if none.
    pub subject: String,
}

impl CommandBody for CreateSession {
    const HAS_VALUES: bool = false;

    fn size_bytes(&self) -> usize {
        metadata_bytes(&self.metadata)
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let limits = context.limits;
        check_id("session_id", &self.session_id)?;
        if context.version.checks_session_ids() {
            check_printable("session_id", &self.session_id)?;
        }
        check_metadata(&self.metadata, limits)?;
        check_ttl(self.ttl_ms, limits)?;
        seal::check_prefix(&self.session_id, &self.subject)?;
        let mut events = Vec::with_capacity(2);
        let mut sessions = rows.head()?.sessions;
        if let Some(session) = rows.session(&self.session_id)? {
            if rows.is_alive(&*session, context.time_ms)? {
                return Ok(Decision::unchanged(Answer::SessionCreated {
                    created: false,
                }));
            }
            events.push(Payload::SessionExpired(stored::SessionExpired {
                deadline_ms: session.deadline_ms(&rows.outages()?),
            }));
            sessions = sessions.saturating_sub(1);
        }
        check_sessions(sessions, limits)?;
        Seal::of_subject(rows, &self.subject)?;
        events.push(Payload::SessionCreated(stored::SessionCreated {
            metadata: self.metadata.clone(),
            ttl_ms: self.ttl_ms,
            enable_caching: self.config.enable_caching,
            cache_ttl_ms: self.config.cache_ttl_ms,
            enable_telemetry: self.config.enable_telemetry,
            imported_from: String::new(),
            subject: self.subject.clone(),
        }));
        Ok(Decision {
            answer: Answer::SessionCreated { created: true },
            events,
        })
    }
}
