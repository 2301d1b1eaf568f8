use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::checks::{Work, check_access, find_variable, live_session};
use super::{CommandBody, Context, DecideError, Decision, row_size};
use crate::{
    Answer, DEPENDENCIES_VISITED_MAX, Limits, Payload, Reason, Rejection, Rows, RowsExt, stored,
};

/// Record that one variable depends on another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddDependency {
    /// The session of both variables.
    pub session_id: String,
    /// Id or name of the dependent variable.
    pub from: String,
    /// Id or name of the variable that it depends on.
    pub to: String,
    /// One of [`crate::DEPENDENCY_KINDS`].
    pub kind: String,
}

/// Kinds of dependencies. `derives`: the value is computed from the other variable. `requires`: the other variable
/// cannot be deleted before this one. `relates`: any other relation.
pub const DEPENDENCY_KINDS: [&str; 3] = ["derives", "requires", "relates"];

impl CommandBody for AddDependency {
    const HAS_VALUES: bool = false;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        live_session(rows, context, &self.session_id)?;
        check_kind(&self.kind)?;
        let from = find_variable(rows, &self.session_id, &self.from)?;
        let to = find_variable(rows, &self.session_id, &self.to)?;
        check_access(context, &from)?;
        let current_kind = from.depends_on.get(&to.name);
        let answer = Answer::Done {
            existed: current_kind.is_some(),
        };
        if current_kind == Some(&self.kind) {
            return Ok(Decision::unchanged(answer));
        }
        if current_kind.is_none() {
            let limit = context.limits.dependencies_per_variable_max;
            for (name, count) in [
                (&from.name, from.depends_on.len()),
                (&to.name, to.dependents.len()),
            ] {
                if count as u64 >= limit {
                    return Err(Rejection::exhausted(format!(
                        "variable {name} has {count} dependencies, the limit dependencies_per_variable_max is {limit}; hint: remove some or raise the limit"
                    ))
                    .because(Reason::Full)
                    .with_limit("dependencies_per_variable_max")
                    .into());
                }
            }
            for (row, other) in [(&from, &to), (&to, &from)] {
                row_size::check(context, &row.name, || {
                    row_size::of_variable(row)
                        + row_size::of_text(&other.name)
                        + row_size::of_text(&self.kind)
                })?;
            }
            if let Some(path) = path(rows, context.limits, &self.session_id, &to.name, &from.name)?
            {
                return Err(cycle(&from.name, &path).into());
            }
        }
        Ok(Decision {
            answer,
            events: vec![Payload::DependencyAdded(stored::DependencyAdded {
                from: from.name.clone(),
                to: to.name.clone(),
                kind: self.kind.clone(),
            })],
        })
    }
}

pub(super) fn check_kind(kind: &str) -> Result<(), Rejection> {
    if DEPENDENCY_KINDS.contains(&kind) {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "dependency_type is {kind:?}; hint: use one of {}",
        DEPENDENCY_KINDS.join(", ")
    )))
}

pub(super) fn cycle(from: &str, path: &[String]) -> Rejection {
    Rejection::refused(format!(
        "the dependency would close a cycle: {from} -> {}; hint: remove one of these first",
        path.join(" -> ")
    ))
}

/// The names from `from` to `target` along dependencies, or `None` if `from` does not depend on `target`.
fn path(
    rows: &dyn Rows,
    limits: &Limits,
    session_id: &str,
    from: &str,
    target: &str,
) -> Result<Option<Vec<String>>, DecideError> {
    let mut work = Work::new(limits);
    let mut previous: BTreeMap<String, String> = BTreeMap::new();
    let mut visited = BTreeSet::from([from.to_owned()]);
    let mut pending = vec![from.to_owned()];
    while let Some(name) = pending.pop() {
        if name == target {
            let mut path = vec![name];
            while let Some(before) = path.last().and_then(|last| previous.get(last)) {
                path.push(before.clone());
            }
            path.reverse();
            return Ok(Some(path));
        }
        let Some(row) = rows.variable_named(session_id, &name)? else {
            continue;
        };
        work.read(row.value.size_bytes() + row.documents_bytes())?;
        if visited.len() > DEPENDENCIES_VISITED_MAX {
            return Err(Rejection::exhausted(format!(
                "variable {from} depends on more than {DEPENDENCIES_VISITED_MAX} others, directly or indirectly; hint: remove some dependencies"
            ))
            .because(Reason::Full)
            .into());
        }
        for next in row.depends_on.keys().cloned() {
            if visited.insert(next.clone()) {
                previous.insert(next.clone(), name.clone());
                pending.push(next);
            }
        }
    }
    Ok(None)
}
