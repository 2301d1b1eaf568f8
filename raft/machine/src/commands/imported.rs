//! Variables and programs of an export, and what all commands that import them check.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::add_dependency::{check_kind, cycle};
use super::checks::{
    Work, check_constraints_size, check_id, check_metadata, check_value_size, metadata_bytes,
    value_bytes,
};
use super::seal::Seal;
use crate::{EVENT_BYTES, Limits, Payload, Reason, Rejection, Value, access, stored};

/// A variable of an export.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImportedVariable {
    /// Its type's name.
    pub type_name: String,
    /// Its value.
    pub value: Value,
    /// Its constraints: a JSON object, or empty.
    pub constraints_json: String,
    /// Its metadata.
    pub metadata: BTreeMap<String, String>,
    /// Its access rules, or empty.
    pub access_json: String,
    /// Variables that it depends on, with the kind of dependency.
    pub depends_on: BTreeMap<String, String>,
}

/// A program of an export.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImportedProgram {
    /// Its content.
    pub value: Value,
    /// Its metadata.
    pub metadata: BTreeMap<String, String>,
}

impl ImportedVariable {
    /// Its share of [`Limits::change_bytes_max`].
    pub(super) fn change_bytes(&self) -> u64 {
        let documents = self.constraints_json.len() + self.access_json.len();
        let bytes = documents + metadata_bytes(&self.metadata);
        let events = 1 + self.depends_on.len() as u64;
        self.value.size_bytes() + bytes as u64 + events * EVENT_BYTES
    }
}

impl ImportedProgram {
    /// Its share of [`Limits::change_bytes_max`].
    pub(super) fn change_bytes(&self) -> u64 {
        self.value.size_bytes() + metadata_bytes(&self.metadata) as u64 + EVENT_BYTES
    }
}

/// The variables and programs of one command.
#[derive(Clone, Copy)]
pub(crate) struct Imported<'a> {
    /// By name.
    pub variables: &'a BTreeMap<String, ImportedVariable>,
    /// By id.
    pub programs: &'a BTreeMap<String, ImportedProgram>,
}

impl<'a> Imported<'a> {
    /// Approximate size of their values, texts and lists, in bytes.
    pub fn size_bytes(self) -> usize {
        let variables = self.variables.iter().map(|(name, variable)| {
            name.len()
                + value_bytes(&variable.value)
                + metadata_bytes(&variable.metadata)
                + metadata_bytes(&variable.depends_on)
                + variable.constraints_json.len()
                + variable.access_json.len()
        });
        let programs = self.programs.iter().map(|(id, program)| {
            id.len() + value_bytes(&program.value) + metadata_bytes(&program.metadata)
        });
        variables.sum::<usize>() + programs.sum::<usize>()
    }

    /// Check that they are few and small enough for one command.
    pub fn check_work(self, limits: &Limits) -> Result<(), Rejection> {
        let mut work = Work::new(limits);
        for variable in self.variables.values() {
            work.read(variable.change_bytes())?;
        }
        for program in self.programs.values() {
            work.read(program.change_bytes())?;
        }
        Ok(())
    }

    /// The names of the variables, each one after those that it depends on. An error if the dependencies form a cycle.
    pub fn dependencies_first(self) -> Result<Vec<&'a str>, Rejection> {
        let mut order = Vec::with_capacity(self.variables.len());
        let mut finished = BTreeSet::new();
        for start in self.variables.keys() {
            if finished.contains(start.as_str()) {
                continue;
            }
            // Depth-first search without recursion: `done` is true when all dependencies of a name have been visited.
            let mut stack = vec![(start.as_str(), false)];
            let mut on_path = BTreeSet::new();
            while let Some((name, done)) = stack.pop() {
                if done {
                    on_path.remove(name);
                    finished.insert(name);
                    order.push(name);
                    continue;
                }
                if finished.contains(name) || !on_path.insert(name) {
                    continue;
                }
                stack.push((name, true));
                let next = self.variables[name].depends_on.keys();
                for next in next.filter(|next| self.variables.contains_key(*next)) {
                    if on_path.contains(next.as_str()) {
                        return Err(cycle(name, std::slice::from_ref(next)));
                    }
                    if !finished.contains(next.as_str()) {
                        stack.push((next, false));
                    }
                }
            }
        }
        Ok(order)
    }

    /// The number of variables that depend on each variable.
    pub fn dependents(self) -> BTreeMap<&'a str, usize> {
        let mut dependents = BTreeMap::new();
        for to in self
            .variables
            .values()
            .flat_map(|each| each.depends_on.keys())
        {
            *dependents.entry(to.as_str()).or_default() += 1;
        }
        dependents
    }

    /// Add the events that create the variables, their dependencies and the programs. `position` is that of the first
    /// event in `events`.
    pub(super) fn add_events(
        self,
        events: &mut Vec<Payload>,
        position: u64,
        seal: &Seal,
        limits: &Limits,
    ) -> Result<(), Rejection> {
        for (name, variable) in self.variables {
            let position = position + events.len() as u64;
            seal.check(&variable.value)?;
            events.push(registration(name, variable, position, limits)?);
        }
        self.dependencies_first()?;
        for (from, variable) in self.variables {
            for (to, kind) in &variable.depends_on {
                check_kind(kind)?;
                events.push(Payload::DependencyAdded(stored::DependencyAdded {
                    from: from.clone(),
                    to: to.clone(),
                    kind: kind.clone(),
                }));
            }
        }
        for (program_id, program) in self.programs {
            check_id("program_id", program_id)?;
            check_metadata(&program.metadata, limits)?;
            check_value_size(program_id, program.value.size_bytes(), limits)?;
            seal.check(&program.value)?;
            events.push(Payload::ProgramPut(stored::ProgramPut {
                program_id: program_id.clone(),
                value: Some(program.value.clone()),
                metadata: program.metadata.clone(),
                version: 1,
                ttl_ms: 0,
            }));
        }
        Ok(())
    }
}

fn registration(
    name: &str,
    variable: &ImportedVariable,
    position: u64,
    limits: &Limits,
) -> Result<Payload, Rejection> {
    let with_name = |rejection: Rejection| rejection.at_line(&format!("variable {name}"));
    check_id("name", name)?;
    check_metadata(&variable.metadata, limits).map_err(with_name)?;
    check_constraints_size(&variable.constraints_json, limits).map_err(with_name)?;
    access::check_document(&variable.access_json).map_err(with_name)?;
    check_value_size(name, variable.value.size_bytes(), limits)?;
    Ok(Payload::VariableRegistered(stored::VariableRegistered {
        id: crate::variable_id(name, position),
        name: name.to_owned(),
        r#type: variable.type_name.clone(),
        value: Some(variable.value.clone()),
        constraints_json: variable.constraints_json.clone(),
        metadata: variable.metadata.clone(),
        version: 1,
        access_json: variable.access_json.clone(),
        past: None,
    }))
}

/// Check a number against a limit of sessions.
fn check_count(
    what: &str,
    count: u64,
    limit_name: &'static str,
    limit: u64,
) -> Result<(), Rejection> {
    if count <= limit {
        return Ok(());
    }
    Err(Rejection::exhausted(format!(
        "the export has {count} {what}, the limit {limit_name} is {limit}; hint: raise the limit"
    ))
    .because(Reason::TooLarge)
    .with_limit(limit_name))
}

/// Check the numbers of variables and programs that a session has after an import.
pub(super) fn check_totals(
    variables: u64,
    programs: u64,
    limits: &Limits,
) -> Result<(), Rejection> {
    let max = limits.variables_per_session_max;
    check_count("variables", variables, "variables_per_session_max", max)?;
    let max = limits.programs_per_session_max;
    check_count("programs", programs, "programs_per_session_max", max)
}

pub(super) fn check_link_count(count: usize, limits: &Limits) -> Result<(), Rejection> {
    let what = "dependencies of one variable";
    let max = limits.dependencies_per_variable_max;
    check_count(what, count as u64, "dependencies_per_variable_max", max)
}
