use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::checks::live_session;
use super::import_session::{check_counts, check_dependencies};
use super::imported::{
    Imported, ImportedProgram, ImportedVariable, check_link_count, check_totals,
};
use super::seal::Seal;
use super::{CommandBody, Context, DecideError, Decision, ImportSession, row_size};
use crate::{Answer, Limits, Rejection, Rows, RowsExt};

/// Add another part of an export to its new session. Sessions that are too large for one command are imported in parts,
/// so that other commands need not wait long.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ImportPart {
    /// Id of the new session.
    pub session_id: String,
    /// More variables, by name.
    pub variables: BTreeMap<String, ImportedVariable>,
    /// More programs, by id.
    pub programs: BTreeMap<String, ImportedProgram>,
}

impl ImportPart {
    pub(super) fn imported(&self) -> Imported<'_> {
        Imported {
            variables: &self.variables,
            programs: &self.programs,
        }
    }
}

impl CommandBody for ImportPart {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        self.imported().size_bytes()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let (limits, id) = (context.limits, &self.session_id);
        let session = live_session(rows, context, id)?;
        self.imported().check_work(limits)?;
        let variables = session.variables + self.variables.len() as u64;
        let programs = session.programs + self.programs.len() as u64;
        check_totals(variables, programs, limits)?;
        for name in self.variables.keys() {
            if rows.variable_named(id, name)?.is_some() {
                return Err(exists("variable", name).into());
            }
        }
        for program in self.programs.keys() {
            if rows.program(id, program)?.is_some() {
                return Err(exists("program", program).into());
            }
        }
        self.check_links(rows, context)?;
        let mut events = Vec::with_capacity(self.variables.len() + self.programs.len());
        let seal = Seal::of_session(rows, &session)?;
        let imported = self.imported();
        imported.add_events(&mut events, context.position, &seal, limits)?;
        Ok(Decision {
            answer: Answer::Done { existed: false },
            events,
        })
    }
}

impl ImportPart {
    /// Check that the variables depend on existing ones, and that these may have more dependents. No cycle can include
    /// an existing variable, because none depends on a new one.
    fn check_links(&self, rows: &dyn Rows, context: Context<'_>) -> Result<(), DecideError> {
        let check = |count| check_link_count(count, context.limits);
        for variable in self.variables.values() {
            check(variable.depends_on.len())?;
        }
        for (to, dependents) in self.imported().dependents() {
            if self.variables.contains_key(to) {
                check(dependents)?;
                continue;
            }
            let row = rows.variable_named(&self.session_id, to)?;
            let row = row.ok_or_else(|| Rejection::no_variable(to))?;
            check(row.dependents.len() + dependents)?;
            let from = self.variables.iter();
            let added = from.filter_map(|(from, variable)| {
                let kind = variable.depends_on.get(to)?;
                Some(row_size::of_text(from) + row_size::of_text(kind))
            });
            row_size::check(context, to, || {
                row_size::of_variable(&row) + added.sum::<u64>()
            })?;
        }
        Ok(())
    }
}

fn exists(kind: &str, name: &str) -> Rejection {
    Rejection::already_exists(format!(
        "{kind} {name} was created during the import; hint: import under a different id"
    ))
}

/// Parts of an export. Each one is small enough for one command.
struct Parts {
    parts: Vec<ImportPart>,
    /// Size of the changes of the last part.
    bytes: u64,
    bytes_max: u64,
}

impl Parts {
    /// The part for a change of this size.
    fn next(&mut self, bytes: u64) -> &mut ImportPart {
        self.bytes += bytes;
        if self.bytes > self.bytes_max || self.parts.is_empty() {
            self.bytes = bytes;
            self.parts.push(ImportPart::default());
        }
        let last = self.parts.len() - 1;
        &mut self.parts[last]
    }
}

impl ImportPart {
    /// Split a part that is too large for one command. The results must be imported in their order, because variables can
    /// only depend on those that exist.
    ///
    /// # Errors
    ///
    /// If the dependencies form a cycle.
    pub fn split(mut self, limits: &Limits) -> Result<Vec<Self>, Rejection> {
        if self.imported().check_work(limits).is_ok() {
            return Ok(vec![self]);
        }
        let names = self.imported().dependencies_first()?;
        let names: Vec<_> = names.into_iter().map(str::to_owned).collect();
        let mut parts = Parts {
            parts: Vec::new(),
            bytes: 0,
            // Values can grow when they are converted to their types and encrypted.
            bytes_max: limits.change_bytes_max / 2,
        };
        for name in names {
            if let Some(variable) = self.variables.remove(&name) {
                let part = parts.next(variable.change_bytes());
                part.variables.insert(name, variable);
            }
        }
        for (id, program) in self.programs {
            let part = parts.next(program.change_bytes());
            part.programs.insert(id, program);
        }
        let mut parts = parts.parts;
        for part in &mut parts {
            part.session_id.clone_from(&self.session_id);
        }
        Ok(parts)
    }
}

impl ImportSession {
    /// Split a session that is too large for one command, see [`ImportPart::split`].
    ///
    /// # Errors
    ///
    /// If the whole session exceeds a limit, or its dependencies are invalid.
    pub fn split(mut self, limits: &Limits) -> Result<(Self, Vec<ImportPart>), Rejection> {
        if self.imported().check_work(limits).is_ok() {
            return Ok((self, Vec::new()));
        }
        check_counts(&self, limits)?;
        check_dependencies(&self)?;
        let whole = ImportPart {
            session_id: self.session_id.clone(),
            variables: std::mem::take(&mut self.variables),
            programs: std::mem::take(&mut self.programs),
        };
        let mut parts = whole.split(limits)?.into_iter();
        let first = parts.next().unwrap_or_default();
        self.variables = first.variables;
        self.programs = first.programs;
        Ok((self, parts.collect()))
    }
}
