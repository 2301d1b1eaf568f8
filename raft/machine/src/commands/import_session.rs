use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::checks::{check_id, check_metadata, check_sessions, check_ttl, metadata_bytes};
use super::imported::{
    Imported, ImportedProgram, ImportedVariable, check_link_count, check_totals,
};
use super::seal::{self, Seal};
use super::{CommandBody, Context, DecideError, Decision};
use crate::{
    Answer, Lifetime as _, Limits, Payload, Rejection, Rows, RowsExt, SessionConfig, incomplete,
    stored,
};

/// Create a session from an exported one: completely or not at all.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImportSession {
    /// Id of the new session.
    pub session_id: String,
    /// Id of the exported session, or empty.
    pub imported_from: String,
    /// Client metadata.
    pub metadata: BTreeMap<String, String>,
    /// Time to live after its last use, in milliseconds.
    pub ttl_ms: u64,
    /// How nodes serve the session.
    pub config: SessionConfig,
    /// Subject whose key encrypts its values; empty if none.
    pub subject: String,
    /// Its variables, by name.
    pub variables: BTreeMap<String, ImportedVariable>,
    /// Its programs, by id.
    pub programs: BTreeMap<String, ImportedProgram>,
}

impl ImportSession {
    pub(super) fn imported(&self) -> Imported<'_> {
        Imported {
            variables: &self.variables,
            programs: &self.programs,
        }
    }
}

impl CommandBody for ImportSession {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        self.imported().size_bytes() + metadata_bytes(&self.metadata)
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let limits = context.limits;
        check_id("session_id", &self.session_id)?;
        if !self.imported_from.is_empty() {
            check_id("imported_from", &self.imported_from)?;
        }
        check_metadata(&self.metadata, limits)?;
        check_ttl(self.ttl_ms, limits)?;
        seal::check_prefix(&self.session_id, &self.subject)?;
        check_counts(self, limits)?;
        self.imported().check_work(limits)?;
        let mut events = Vec::with_capacity(2 + self.variables.len() + self.programs.len());
        let mut sessions = rows.head()?.sessions;
        if let Some(session) = rows.session(&self.session_id)? {
            let is_replaced = context.version.protects_imports()
                && incomplete::is_replaced(&session, self.ttl_ms)
                && !rows.has_open_jobs(&session.id)?;
            let is_alive = rows.is_alive(&*session, context.time_ms)?;
            if is_alive && !is_replaced {
                return Err(Rejection::already_exists(format!(
                    "session {} exists; hint: import under a different id, or delete it first",
                    self.session_id
                ))
                .into());
            }
            events.push(match is_alive {
                true => Payload::SessionDeleted(stored::SessionDeleted {}),
                false => Payload::SessionExpired(stored::SessionExpired {
                    deadline_ms: session.deadline_ms(&rows.outages()?),
                }),
            });
            sessions = sessions.saturating_sub(1);
        }
        check_sessions(sessions, limits)?;
        events.push(Payload::SessionCreated(stored::SessionCreated {
            metadata: self.metadata.clone(),
            ttl_ms: self.ttl_ms,
            enable_caching: self.config.enable_caching,
            cache_ttl_ms: self.config.cache_ttl_ms,
            enable_telemetry: self.config.enable_telemetry,
            imported_from: self.imported_from.clone(),
            subject: self.subject.clone(),
        }));
        check_dependencies(self)?;
        let seal = Seal::of_subject(rows, &self.subject)?;
        let imported = self.imported();
        imported.add_events(&mut events, context.position, &seal, limits)?;
        Ok(Decision {
            answer: Answer::SessionImported {
                variables: self.variables.len() as u64,
                programs: self.programs.len() as u64,
            },
            events,
        })
    }
}

pub(super) fn check_counts(body: &ImportSession, limits: &Limits) -> Result<(), Rejection> {
    let depends_on = body.variables.values().map(|each| each.depends_on.len());
    let dependents = body.imported().dependents().into_values();
    let most_dependencies = depends_on.chain(dependents).max().unwrap_or(0);
    let (variables, programs) = (body.variables.len(), body.programs.len());
    check_totals(variables as u64, programs as u64, limits)?;
    check_link_count(most_dependencies, limits)
}

/// Check that variables depend only on each other.
pub(super) fn check_dependencies(body: &ImportSession) -> Result<(), Rejection> {
    for (from, variable) in &body.variables {
        let mut depends_on = variable.depends_on.keys();
        if let Some(to) = depends_on.find(|to| !body.variables.contains_key(*to)) {
            return Err(Rejection::invalid(format!(
                "variable {from} depends on {to}, which is not in the export; hint: export the session again"
            )));
        }
    }
    Ok(())
}
