//! `snakepit session rollback`: bring the variables of a session back to their state at a past moment.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use snakepit_client::{ClientError, Commit, Consistency, SessionExport};
use snakepit_evidence::state::{Change, differences};
use snakepit_proto::bridge::Variable;

use crate::input::MomentArg;
use crate::output::changes::CHANGES;
use crate::output::objects;
use crate::{Context, Error, Result, failed, note};

/// Titles of the columns that are shown without `--wide`.
const SHOWN: [&str; 4] = ["variable", "change", "from", "to"];
/// Limits of one commit.
const LIMITS: [&str; 3] = ["batch_variables_max", "change_bytes_max", "value_bytes_max"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Session id
    id: String,
    /// Log position, or a time such as 2026-11-26T12:00:00Z
    #[arg(long, value_name = "POSITION|TIME")]
    at: MomentArg,
    /// Print what would change without changing it
    #[arg(long)]
    dry_run: bool,
}

type Variables<'a> = BTreeMap<&'a str, &'a Variable>;

pub(super) async fn run(context: &Context, args: &Args) -> Result {
    let Args { id, at, dry_run } = args;
    // With older data, the commit would undo changes that are not listed.
    let client = context
        .client()?
        .with_consistency(Consistency::Linearizable);
    let session = client.get_session(id).await?.value;
    let now = client.export_session(id).await?.value;
    let past = client.export_session_at(id, at.0).await?.value;
    let changes = differences(&now, &past)?;
    let commit = commit(&now, &past, &changes)?.if_session_unchanged(&session);
    if !dry_run && !changes.is_empty() {
        let request = client.commit(id, commit);
        request.await.map_err(|error| refusal(id, error))?;
    }
    print(context, args, past.position, &changes)
}

fn print(context: &Context, args: &Args, position: u64, changes: &[Change]) -> Result {
    let Args { id, dry_run, .. } = args;
    if context.is_json() {
        return context.json(&json!({
            "id": id,
            "position": position,
            "changes": objects(CHANGES, changes),
            "dry_run": dry_run,
        }));
    }
    if !changes.is_empty() {
        context.table_of(&SHOWN, CHANGES, changes)?;
    }
    match *dry_run && !changes.is_empty() {
        true => note!("dry run: nothing was changed"),
        false => note!("the variables of {id} are as they were after event {position}"),
    }
    Ok(())
}

/// The commit that makes these changes. New variables are deleted first, so that they do not count for the limit of
/// variables.
fn commit(now: &SessionExport, past: &SessionExport, changes: &[Change]) -> Result<Commit> {
    let changed: BTreeSet<_> = changes.iter().filter_map(Change::variable).collect();
    let id = &now.session_id;
    let now = select(now, &changed);
    let past = select(past, &changed);
    let mut commit = Commit::default();
    let mut new = now.clone();
    new.retain(|name, _| !past.contains_key(name));
    for name in in_order_of_deletion(new) {
        commit = commit.delete(name);
    }
    let mut simplified = Vec::new();
    for (name, variable) in past {
        if !now.contains_key(name) {
            check_access(id, variable)?;
            if has_more_than_a_value(variable) {
                simplified.push(name);
            }
        }
        commit = commit.restore(variable);
    }
    if !simplified.is_empty() {
        note!(
            "these deleted variables are restored without their types, constraints, metadata and dependencies: {}",
            simplified.join(", ")
        );
    }
    Ok(commit)
}

/// The variables with these names.
fn select<'a>(export: &'a SessionExport, names: &BTreeSet<&str>) -> Variables<'a> {
    let variables = export.variables.iter();
    let named = variables.map(|variable| (variable.name.as_str(), variable));
    named.filter(|(name, _)| names.contains(name)).collect()
}

/// The names of variables, each after all those that require it. Dependencies have no cycles.
fn in_order_of_deletion(mut variables: Variables<'_>) -> Vec<&str> {
    let mut names = Vec::new();
    while let Some(name) = next_to_delete(&variables) {
        variables.remove(name);
        names.push(name);
    }
    names
}

fn next_to_delete<'a>(variables: &Variables<'a>) -> Option<&'a str> {
    let is_required = |variable: &Variable| {
        let mut dependents = variable.dependents.iter();
        dependents.any(|other| {
            other.kind == "requires" && variables.contains_key(other.variable.as_str())
        })
    };
    let mut names = variables.iter();
    let free = names.find(|(_, variable)| !is_required(variable));
    free.map(|(name, _)| *name)
}

/// Refuse to create a variable that had access rules. A commit creates variables without rules, so that everybody could
/// read the value.
fn check_access(id: &str, variable: &Variable) -> Result {
    if variable.access_control_json.is_empty() {
        return Ok(());
    }
    let name = &variable.name;
    Err(
        failed!("the deleted variable {name} had access rules, which a rollback cannot restore")
            .hint(format!(
                "create it with `snakepit var register {name} null --type any --access RULES -s {id}`, then try again"
            )),
    )
}

fn has_more_than_a_value(variable: &Variable) -> bool {
    !variable.free_type
        || !variable.constraints_json.is_empty()
        || !variable.metadata.is_empty()
        || !variable.dependencies.is_empty()
        || !variable.dependents.is_empty()
}

/// The error of a refused commit, which has changed nothing.
fn refusal(id: &str, error: ClientError) -> Error {
    if matches!(error, ClientError::Conflict(_)) {
        return failed!("session {id} was modified concurrently, so nothing was rolled back")
            .hint("run the command again");
    }
    if error.limit().is_some_and(|limit| LIMITS.contains(&limit)) {
        return Error::failed(error.reason()).hint(
            "raise the limit, or create a copy of the earlier state with `snakepit session fork`",
        );
    }
    error.into()
}

#[cfg(test)]
mod tests {
    use snakepit_proto::bridge::Dependency;

    use super::*;

    fn variable(name: &str, required_by: &[&str]) -> Variable {
        let dependents = required_by.iter().map(|other| Dependency {
            variable: (*other).to_owned(),
            kind: "requires".into(),
        });
        Variable {
            name: name.into(),
            dependents: dependents.collect(),
            ..Variable::default()
        }
    }

    #[test]
    fn variables_are_deleted_after_those_that_require_them() {
        let variables = [
            variable("a", &["b", "kept"]),
            variable("b", &["c"]),
            variable("c", &[]),
            variable("d", &[]),
        ];
        let variables = variables.iter();
        let variables = variables.map(|variable| (variable.name.as_str(), variable));
        let names = in_order_of_deletion(variables.collect());
        assert_eq!(names, ["c", "b", "a", "d"]);
    }

    #[test]
    fn errors_of_limits_name_another_way() {
        let message = "the limit batch_variables_max is 2000; hint: change fewer at once";
        let text = snakepit_client::ErrorText {
            limit: Some("batch_variables_max".into()),
            ..message.into()
        };
        let error = refusal("s", ClientError::Invalid(text));
        assert_eq!(error.message, "the limit batch_variables_max is 2000");
        assert!(error.hint.unwrap().contains("session fork"));
    }
}
