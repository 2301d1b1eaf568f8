//! Routes that change variables. Even a single change is sent as a commit.

use std::collections::BTreeMap;

use axum::Json;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use snakepit_proto::bridge::DeleteVariableRequest;
use snakepit_proto::session::change::Change as Action;
use snakepit_proto::session::{
    self, CommitRequest, ListChange, Seen as ExpectedVersion, Submit, TrimmedListChange,
};

use super::sessions::SessionQuery;
use super::submits::NewJob;
use super::variables::{VariableQuery, Written};
use super::{COMMIT_JOBS, Caller, Problem, Result, Value, WithEtag};
use crate::services::bridge::writes::delete_variable;
use crate::services::jobs::commit_jobs;
use crate::services::sessions::variables::commit as commit_changes;
use crate::web::api::condition::{Condition, EtagCondition};
use crate::web::api::etag::EtagCodec;
use crate::web::api::input::Body;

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
    fn is_list_change(&self) -> bool {
        let counts = [self.remove_last, self.keep_last, self.expected_length];
        self.append.is_some() || counts.iter().any(Option::is_some)
    }

    fn to_proto(&self, bytes_left: &mut u64) -> Result<session::Change> {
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
        let action = match (&self.set, &self.add, is_deletion, self.is_list_change()) {
            (Some(value), None, false, false) => {
                let (value, payload) = value.to_typed_proto(name, dtype, bytes_left)?;
                message.binary = payload;
                Action::Set(value)
            }
            (None, Some(amount), false, false) => Action::Add(amount.to_inline_proto()),
            (None, None, true, false) => Action::Delete(true),
            (None, None, false, true) => self.list_action(),
            _ => {
                return Err(Problem::invalid(format!(
                    "the change to {} must have exactly one action; hint: use set, add, delete, or the list fields",
                    self.name
                )));
            }
        };
        message.change = Some(action);
        Ok(message)
    }

    /// Frees the values once they are in the message. The response only needs the kind of change.
    fn drop_values(&mut self) {
        self.set = None;
        self.append = self.append.as_ref().map(|_| Vec::new());
    }

    fn list_action(&self) -> Action {
        let list = ListChange {
            remove_last: self.remove_last.unwrap_or(0),
            items: self
                .append
                .iter()
                .flatten()
                .map(Value::to_inline_proto)
                .collect(),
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

    fn written(&self, changed: &session::Changed, etags: EtagCodec) -> Result<Written> {
        let mut written = Written::new(&changed.variable_id, changed.version, etags);
        if let Some(sum) = &changed.sum {
            written.sum = Some(Value::from_stored(Some(sum), &[])?);
        }
        written.length = self.is_list_change().then_some(changed.length);
        if self.return_removed == Some(true) {
            written.removed = Some(Value::items(&changed.removed)?);
        }
        Ok(written)
    }
}

async fn commit_all(
    caller: Caller,
    session: &str,
    (seen, etag_condition): (Vec<ExpectedVersion>, Option<EtagCondition>),
    mut changes: Vec<Change>,
    submits: Vec<Submit>,
) -> Result<BTreeMap<String, Written>> {
    let mut bytes_left = caller.api.node.replica.settings.limits.change_bytes_max;
    let messages = changes
        .iter()
        .map(|change| change.to_proto(&mut bytes_left));
    let request = CommitRequest {
        session_id: session.to_owned(),
        seen,
        changes: messages.collect::<Result<_>>()?,
        submits,
        ..Default::default()
    };
    changes.iter_mut().for_each(Change::drop_values);
    let etags = caller.etags;
    let mut changed = if let Some(etag_condition) = etag_condition {
        let handle = |scope, mut request: CommitRequest, seen| {
            request.seen.push(seen);
            commit_changes(scope, request)
        };
        let response = etag_condition
            .write(caller, session, request, handle)
            .await?;
        response.changed
    } else if request.submits.is_empty() {
        let response = caller.write(session, request, commit_changes).await?;
        response.changed
    } else {
        caller.write(session, request, commit_jobs).await?.changed
    };
    let non_deletions = changes
        .into_iter()
        .filter(|change| change.delete != Some(true));
    let written = non_deletions.map(|change| {
        let written = change.written(&changed.remove(&change.name).unwrap_or_default(), etags)?;
        Ok((change.name, written))
    });
    written.collect()
}

async fn commit_one(
    caller: Caller,
    query: VariableQuery,
    mut change: Change,
) -> Result<WithEtag<Written>> {
    let preconditions = match Condition::from_headers(&caller, &query.name)? {
        Condition::None => (Vec::new(), None),
        Condition::Exact(preconditions) => (vec![preconditions], None),
        Condition::Etags(etag_condition) => (Vec::new(), Some(etag_condition)),
    };
    change.name = query.name;
    let changed = commit_all(
        caller,
        &query.session,
        preconditions,
        vec![change],
        Vec::new(),
    )
    .await?;
    Ok(changed.into_values().next().unwrap_or_default().with_etag())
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
) -> Result<WithEtag<Written>> {
    let change = Change {
        set: Some(new.value),
        r#type: new.r#type,
        dtype: new.dtype,
        ..Change::default()
    };
    commit_one(caller, query, change).await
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
) -> Result<WithEtag<Written>> {
    let change = Change {
        append: Some(new.items),
        keep_last: new.keep_last,
        ..Change::default()
    };
    commit_one(caller, query, change).await
}

pub(super) async fn delete(caller: Caller, query: VariableQuery, (): ()) -> Result<()> {
    if !matches!(
        Condition::from_headers(&caller, &query.name)?,
        Condition::None
    ) {
        let change = Change {
            delete: Some(true),
            ..Change::default()
        };
        return commit_one(caller, query, change).await.map(drop);
    }
    let request = DeleteVariableRequest {
        session_id: query.session.clone(),
        variable_identifier: query.name,
    };
    let response = caller.write(&query.session, request, delete_variable);
    response.await.map(drop)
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
    let seen = commit.seen.iter().flatten();
    let seen = seen.map(|(name, tag)| caller.etags.precondition(name, tag.as_deref()));
    let seen = seen.collect::<Result<_>>()?;
    let (jobs, mut submits) = (commit.jobs.unwrap_or_default(), Vec::new());
    if !jobs.is_empty() {
        drop(caller.client.admit(COMMIT_JOBS).await?);
        caller.method = COMMIT_JOBS;
    }
    for job in jobs {
        submits.push(job.into_submit(&caller, &session).await?);
    }
    let id = |job: &Submit| format!("{}@{session}", job.name);
    let jobs = submits.iter().map(id).collect();
    let changes = commit.changes.unwrap_or_default();
    let changed = commit_all(caller, &session, (seen, None), changes, submits).await?;
    Ok(Json(Committed { changed, jobs }))
}
