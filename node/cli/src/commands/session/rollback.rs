//! `snakepit session rollback`: bring the variables of a session back to their state at a past moment.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use snakepit_client::{
    Client, ClientError, Commit, Consistency, Job, JobQuery, Session, SessionExport,
};
use snakepit_evidence::state::{Change, differences};
use snakepit_machine::wording::MissingObject;
use snakepit_machine::{ListItems, Value};
use snakepit_proto::bridge::Variable;
use snakepit_proto::values::decode_exported;

use crate::input::MomentArg;
use crate::output::changes::CHANGES;
use crate::output::objects;
use crate::{Context, Error, Result, failed, note};

/// Titles of the columns that are shown without `--wide`.
const SHOWN: [&str; 4] = ["variable", "change", "from", "to"];
/// Limits of one commit.
const LIMITS: [&str; 3] = ["batch_variables_max", "change_bytes_max", "value_bytes_max"];
/// Maximum number of open jobs that are listed.
const JOBS_MAX: usize = 100;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Session id
    id: String,
    /// Log position, or a time such as 2026-11-26T12:00:00Z
    #[arg(long, value_name = "POSITION|TIME")]
    at: MomentArg,
    /// Print what would change, and check that it would be accepted, without changing anything
    #[arg(long)]
    dry_run: bool,
}

type Variables<'a> = BTreeMap<&'a str, &'a Variable>;

/// The change of one variable.
enum Step<'a> {
    Delete(&'a str),
    /// The variable as it was, and as it is now.
    Restore(&'a Variable, Option<&'a Variable>),
}

/// Sends the steps of a rollback as one commit.
struct Rollback<'a> {
    client: &'a Client,
    session: &'a Session,
    args: &'a Args,
}

pub(super) async fn run(context: &Context, args: &Args) -> Result {
    let Args { id, at, dry_run } = args;
    // With older data, the commit would undo changes that are not listed.
    let client = context
        .client_with_clock()
        .await?
        .with_consistency(Consistency::Linearizable);
    let session = client.get_session(id).await?.value;
    let now = client.export_session(id).await?.value;
    let past = client.export_session_at(id, at.moment()).await?.value;
    let changes = differences(&now, &past)?;
    let steps = steps(&now, &past, &changes)?;
    let rollback = Rollback {
        client: &client,
        session: &session,
        args,
    };
    match rollback.send(&steps).await {
        // An auditor may preview a rollback for somebody else.
        Err(error @ ClientError::Denied(_)) if *dry_run => {
            note!(
                "warning: you may not make this rollback: {}",
                error.reason()
            );
        }
        sent => sent.map_err(|error| refusal(id, error))?,
    }
    let jobs = open_jobs(&client, id).await;
    print(context, args, past.position, &changes, &jobs)
}

impl Rollback<'_> {
    /// Write whole values if they fit, and otherwise only the ends of lists.
    async fn send(&self, steps: &[Step<'_>]) -> Result<(), ClientError> {
        if steps.is_empty() {
            return Ok(());
        }
        let has_list =
            |step: &Step<'_>| matches!(step, Step::Restore(past, _) if items(past).is_some());
        match self.send_as(steps, false).await {
            Err(ClientError::Invalid(_) | ClientError::Exhausted(_))
                if steps.iter().any(has_list) =>
            {
                self.send_as(steps, true).await
            }
            sent => sent,
        }
    }

    async fn send_as(&self, steps: &[Step<'_>], only_ends: bool) -> Result<(), ClientError> {
        let commit = |steps| commit(steps, only_ends).if_session_unchanged(self.session);
        if !self.args.dry_run {
            let request = self.client.commit(&self.args.id, commit(steps));
            return request.await.map(drop);
        }
        match self.rehearse(commit(steps)).await {
            // The rehearsal has one change more than the real commit.
            Err(error) if error.limit() == Some("batch_variables_max") => {
                self.rehearse(commit(&steps[..steps.len() - 1])).await
            }
            rehearsed => rehearsed,
        }
    }

    /// Let the cluster decide a commit, but end it with a change that must fail. So nothing changes, in any release, and
    /// every other error is one that the real commit would get.
    async fn rehearse(&self, commit: Commit) -> Result<(), ClientError> {
        let missing = format!("dry-run-{}", uuid::Uuid::now_v7());
        let commit = commit.if_missing(&missing).delete(&missing);
        match self.client.commit(&self.args.id, commit).await {
            Err(error) if error.missing() != Some(MissingObject::Variable) => Err(error),
            _ => Ok(()),
        }
    }
}

fn commit(steps: &[Step<'_>], only_ends: bool) -> Commit {
    steps
        .iter()
        .fold(Commit::default(), |commit, step| match *step {
            Step::Delete(name) => commit.delete(name),
            Step::Restore(past, now) => match only_ends.then(|| list_change(past, now)).flatten() {
                Some((removed, added)) => commit.replace_end(&past.name, removed as u64, &added),
                None => commit.restore(past),
            },
        })
}

/// The number of items to remove from the end of a list, and those to add then. `None` unless the variable was a list
/// with items, and is a list or is missing now.
fn list_change(past: &Variable, now: Option<&Variable>) -> Option<(usize, Vec<String>)> {
    let mut past = items(past).filter(|items| !items.is_empty())?;
    let now = now.map_or(Some(Vec::new()), items)?;
    let kept = items_to_keep(&now, &past);
    Some((now.len() - kept, past.split_off(kept)))
}

/// The length of the common start of two lists, or 0 if that is cheaper. Removed items count for `change_bytes_max` like
/// added ones, unless all are removed.
fn items_to_keep(now: &[String], past: &[String]) -> usize {
    let pairs = now.iter().zip(past);
    let common = pairs.take_while(|(now, past)| now == past).count();
    let bytes = |items: &[String]| items.iter().map(String::len).sum::<usize>();
    match bytes(&now[common..]) > bytes(&now[..common]) {
        true => 0,
        false => common,
    }
}

/// The items of an exported list as JSON texts; `None` for other values.
fn items(variable: &Variable) -> Option<Vec<String>> {
    match decode_exported(variable.value.as_ref()?, &variable.binary_value) {
        Ok(Value::List(text)) => Some(ListItems::of_text(&text).json),
        _ => None,
    }
}

/// The open jobs of a session: at most one more than are listed. An error here must not hide a rollback that was made.
async fn open_jobs(client: &Client, id: &str) -> Vec<Job> {
    let listed = client.list_jobs(&JobQuery::open_in(id), JOBS_MAX + 1).await;
    listed.unwrap_or_else(|error| {
        note!(
            "warning: cannot list the session's open jobs: {}",
            error.reason()
        );
        Vec::new()
    })
}

fn print(
    context: &Context,
    args: &Args,
    position: u64,
    changes: &[Change],
    jobs: &[Job],
) -> Result {
    let Args { id, dry_run, .. } = args;
    let (jobs, more_jobs) = jobs.split_at(jobs.len().min(JOBS_MAX));
    if context.is_json() {
        let job =
            |job: &Job| json!({ "id": job.id().to_string(), "tool": job.tool, "state": job.state });
        return context.json(&json!({
            "id": id,
            "position": position,
            "changes": objects(CHANGES, changes),
            "dry_run": dry_run,
            "open_jobs": jobs.iter().map(job).collect::<Vec<_>>(),
            "has_more_open_jobs": !more_jobs.is_empty(),
        }));
    }
    if !changes.is_empty() {
        context.table_of(&SHOWN, CHANGES, changes)?;
    }
    match *dry_run && !changes.is_empty() {
        true => note!("dry run: nothing was changed"),
        false => note!("the variables of {id} are as they were after event {position}"),
    }
    if !jobs.is_empty() {
        note!("warning: a rollback does not cancel the session's open jobs:");
        for job in jobs {
            note!("  {} ({}, {})", job.id(), job.tool, job.state);
        }
        if !more_jobs.is_empty() {
            note!("  and more, which `snakepit job ls` lists");
        }
        note!("hint: stop those that should not run with `snakepit job cancel`");
    }
    Ok(())
}

/// The steps that make these changes. New variables are deleted first, so that they do not count for the limit of
/// variables.
fn steps<'a>(
    now: &'a SessionExport,
    past: &'a SessionExport,
    changes: &[Change],
) -> Result<Vec<Step<'a>>> {
    let changed: BTreeSet<_> = changes.iter().filter_map(Change::variable).collect();
    let id = &now.session_id;
    let now = select(now, &changed);
    let past = select(past, &changed);
    let mut new = now.clone();
    new.retain(|name, _| !past.contains_key(name));
    let mut steps = Vec::from_iter(in_order_of_deletion(new).into_iter().map(Step::Delete));
    let mut simplified = Vec::new();
    for (name, variable) in past {
        if !now.contains_key(name) {
            check_access(id, variable)?;
            if has_more_than_a_value(variable) {
                simplified.push(name);
            }
        }
        steps.push(Step::Restore(variable, now.get(name).copied()));
    }
    if !simplified.is_empty() {
        note!(
            "these deleted variables are restored without their types, constraints, metadata and dependencies: {}",
            simplified.join(", ")
        );
    }
    Ok(steps)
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
    fn a_rollback_keeps_the_common_start_of_lists_unless_it_is_the_smaller_part() {
        let list = |text: &str| Vec::from_iter(text.chars().map(String::from));
        for (now, past, kept) in [
            ("abcx", "abc", 3),
            ("abx", "abcd", 2),
            ("bcd", "abc", 0),
            ("axyz", "ab", 0),
        ] {
            assert_eq!(items_to_keep(&list(now), &list(past)), kept, "{now}");
        }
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
