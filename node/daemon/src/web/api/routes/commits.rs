//! Changes variables. A single change is a commit too.

use std::collections::BTreeMap;

use axum::Json;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use snakepit_proto::bridge::DeleteVariableRequest;
use snakepit_proto::session::change::Change as Action;
use snakepit_proto::session::{self, CommitRequest, ListChange, Seen, Submit, TrimmedListChange};

use super::COMMIT_JOBS;
use super::sessions::SessionQuery;
use super::submits::NewJob;
use super::variables::{VariableQuery, Written};
use crate::services::bridge::writes::delete_variable;
use crate::services::{jobs, sessions};
use crate::web::api::Result;
use crate::web::api::caller::Caller;
use crate::web::api::condition::{Choice, Condition};
use crate::web::api::etag::Tags;
use crate::web::api::input::Body;
use crate::web::api::output::Tagged;
use crate::web::api::problem::Problem;
use crate::web::api::value::Value;

/// Exactly one of `set`, `add` and `delete`, or a list operation.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Change {
    name: String,
    #[serde(
        default,
        deserialize_with = "Value::present",
        skip_serializing_if = "Option::is_none"
    )]
    set: Option<Value>,
    /// With `set`, the value's type, as returned by a read.
    r#type: Option<String>,
    /// With `set`, the element type of an embedding or tensor, as returned by a read.
    dtype: Option<String>,
    /// Amount to add. A missing variable counts as 0.
    #[schemars(with = "Option<f64>")]
    add: Option<Value>,
    delete: Option<bool>,
    /// First remove this many items from the end of the list.
    remove_last: Option<u64>,
    /// Then append these items.
    append: Option<Vec<Value>>,
    /// Then drop the oldest items, keeping at most this many.
    keep_last: Option<u64>,
    /// Fail with a conflict unless the list has this length before the change.
    expected_length: Option<u64>,
    return_removed: Option<bool>,
}

impl Change {
    fn is_of_list(&self) -> bool {
        self.append.is_some()
            || self
                .remove_last
                .or(self.keep_last)
                .or(self.expected_length)
                .is_some()
    }

    fn message(&self, room: &mut u64) -> Result<session::Change> {
        let mut message = session::Change {
            name: self.name.clone(),
            ..Default::default()
        };
        let is_deletion = self.delete == Some(true);
        let (name, dtype) = (self.r#type.as_deref(), self.dtype.as_deref());
        if self.set.is_none() && name.or(dtype).is_some() {
            return Err(Problem::invalid(format!(
                "the change to {} has a type, but no value to set; hint: omit type and dtype",
                self.name
            )));
        }
        message.change = Some(
            match (&self.set, &self.add, is_deletion, self.is_of_list()) {
                (Some(value), None, false, false) => {
                    let (value, payload) = value.typed(name, dtype, room)?;
                    message.binary = payload;
                    Action::Set(value)
                }
                (None, Some(amount), false, false) => Action::Add(amount.item()),
                (None, None, true, false) => Action::Delete(true),
                (None, None, false, true) => self.list_action(),
                _ => {
                    return Err(Problem::invalid(format!(
                        "the change to {} must have exactly one action; hint: use set, add, delete, or the list fields",
                        self.name
                    )));
                }
            },
        );
        Ok(message)
    }

    /// Free the values once the message has them. The response needs only the kind of the change.
    fn drop_values(&mut self) {
        self.set = None;
        self.append = self.append.as_ref().map(|_| Vec::new());
    }

    fn list_action(&self) -> Action {
        let list = ListChange {
            remove_last: self.remove_last.unwrap_or(0),
            items: self.append.iter().flatten().map(Value::item).collect(),
            expected_length: self.expected_length,
            return_removed: self.return_removed == Some(true),
        };
        match self.keep_last {
            Some(keep_last) => Action::TrimmedList(TrimmedListChange {
                list: Some(list),
                keep_last,
            }),
            None => Action::List(list),
        }
    }

    fn written(&self, changed: &session::Changed, tags: Tags) -> Result<Written> {
        let mut written = Written::new(&changed.variable_id, changed.version, tags);
        written.sum = changed
            .sum
            .as_ref()
            .map(|sum| Value::stored(Some(sum), &[]))
            .transpose()?;
        written.length = self.is_of_list().then_some(changed.length);
        if self.return_removed == Some(true) {
            written.removed = Some(Value::items(&changed.removed)?);
        }
        Ok(written)
    }
}

async fn send(
    caller: Caller,
    session: &str,
    (seen, choice): (Vec<Seen>, Option<Choice>),
    mut changes: Vec<Change>,
    submits: Vec<Submit>,
) -> Result<BTreeMap<String, Written>> {
    let mut room = caller.api.node.replica.settings.limits.change_bytes_max;
    let messages = changes.iter().map(|change| change.message(&mut room));
    let request = CommitRequest {
        session_id: session.to_owned(),
        seen,
        changes: messages.collect::<Result<_>>()?,
        submits,
        ..Default::default()
    };
    changes.iter_mut().for_each(Change::drop_values);
    let tags = caller.tags;
    let mut changed = match (choice, request.submits.is_empty()) {
        (Some(choice), _) => {
            let handle = |scope, mut request: CommitRequest, seen| {
                request.seen.push(seen);
                sessions::variables::commit(scope, request)
            };
            choice
                .write(caller, session, request, handle)
                .await?
                .changed
        }
        (None, true) => {
            caller
                .write(session, request, sessions::variables::commit)
                .await?
                .changed
        }
        (None, false) => {
            caller
                .write(session, request, jobs::commit_jobs)
                .await?
                .changed
        }
    };
    let kept = changes
        .into_iter()
        .filter(|change| change.delete != Some(true));
    let written = kept.map(|change| {
        let written = change.written(&changed.remove(&change.name).unwrap_or_default(), tags)?;
        Ok((change.name, written))
    });
    written.collect()
}

async fn send_one(
    caller: Caller,
    query: VariableQuery,
    mut change: Change,
) -> Result<Tagged<Written>> {
    let seen = match Condition::of(&caller, &query.name)? {
        Condition::None => (Vec::new(), None),
        Condition::Exact(seen) => (vec![seen], None),
        Condition::Choice(choice) => (Vec::new(), Some(choice)),
    };
    change.name = query.name;
    let changed = send(caller, &query.session, seen, vec![change], Vec::new()).await?;
    Ok(changed.into_values().next().unwrap_or_default().tagged())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewValue {
    value: Value,
    /// The value's type, as returned by a read. Without it, `"NaN"` is a string and a tensor is a map, unless the variable has a fixed type.
    r#type: Option<String>,
    /// The element type of an embedding or tensor, as returned by a read.
    dtype: Option<String>,
}

pub(super) async fn set(
    caller: Caller,
    query: VariableQuery,
    Body(new): Body<NewValue>,
) -> Result<Tagged<Written>> {
    let change = Change {
        set: Some(new.value),
        r#type: new.r#type,
        dtype: new.dtype,
        ..Change::default()
    };
    send_one(caller, query, change).await
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewItems {
    items: Vec<Value>,
    /// Drop the oldest items, keeping at most this many.
    keep_last: Option<u64>,
}

pub(super) async fn append(
    caller: Caller,
    query: VariableQuery,
    Body(new): Body<NewItems>,
) -> Result<Tagged<Written>> {
    let change = Change {
        append: Some(new.items),
        keep_last: new.keep_last,
        ..Change::default()
    };
    send_one(caller, query, change).await
}

pub(super) async fn delete(caller: Caller, query: VariableQuery, (): ()) -> Result<()> {
    if !matches!(Condition::of(&caller, &query.name)?, Condition::None) {
        let change = Change {
            delete: Some(true),
            ..Change::default()
        };
        return send_one(caller, query, change).await.map(drop);
    }
    let request = DeleteVariableRequest {
        session_id: query.session.clone(),
        variable_identifier: query.name,
    };
    caller
        .write(&query.session, request, delete_variable)
        .await
        .map(drop)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Commit {
    /// Preconditions: the `etag` that each variable must still have, or null if it must not exist.
    seen: Option<BTreeMap<String, Option<String>>>,
    changes: Option<Vec<Change>>,
    jobs: Option<Vec<NewJob>>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Committed {
    /// The changed variables by name, excluding deleted ones.
    changed: BTreeMap<String, Written>,
    /// Ids of the submitted jobs.
    jobs: Vec<String>,
}

pub(super) async fn commit(
    mut caller: Caller,
    SessionQuery { session }: SessionQuery,
    Body(commit): Body<Commit>,
) -> Result<Json<Committed>> {
    let seen = commit
        .seen
        .iter()
        .flatten()
        .map(|(name, tag)| caller.tags.seen(name, tag.as_deref()));
    let seen = seen.collect::<Result<_>>()?;
    let (jobs, mut submits) = (commit.jobs.unwrap_or_default(), Vec::new());
    if !jobs.is_empty() {
        caller.client.admit(COMMIT_JOBS).await?;
        caller.method = COMMIT_JOBS;
    }
    for job in jobs {
        submits.push(job.into_submit(&caller, &session).await?);
    }
    let jobs = submits
        .iter()
        .map(|job| format!("{}@{session}", job.name))
        .collect();
    let changes = commit.changes.unwrap_or_default();
    let changed = send(caller, &session, (seen, None), changes, submits).await?;
    Ok(Json(Committed { changed, jobs }))
}
