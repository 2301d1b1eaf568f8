//! Several changes of a session in one step.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::Value as Json;
use snakepit_proto::bridge::{self, SessionState};
use snakepit_proto::session::change::Change as Action;
use snakepit_proto::session::jobs_client::JobsClient as Jobs;
use snakepit_proto::session::sessions_client::SessionsClient as Sessions;
use snakepit_proto::session::{self, Change, CommitRequest, ReadListRequest, Seen};
use snakepit_proto::values::from_item_text;

use crate::call::rpc;
use crate::error::Result;
use crate::json::{any_from_json, any_to_json};
use crate::variable::{request_version, version};
use crate::{Client, Indexed, JobRequest, Session, Variable};

/// Changes that are made together or not at all, and what they depend on.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Commit(CommitRequest);

/// A variable after a commit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Committed {
    /// Its id.
    pub id: String,
    /// Its version.
    pub version: u64,
    /// The sum after an addition.
    pub sum: Option<Json>,
    /// The length of a list whose end was changed.
    pub length: u64,
    /// The removed items of the list.
    pub removed: Vec<Json>,
}

/// A change of the end of a list. A missing list counts as empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListChange {
    /// Number of items to remove first. The answer contains them.
    pub remove_last: u64,
    /// Items to add then.
    pub items: Vec<Json>,
    /// Refuse the commit if the list has a different length.
    pub expected_length: Option<u64>,
    /// Finally drop the oldest items, so that at most this many stay.
    pub keep_last: Option<u64>,
}

/// A part of a list.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListPart {
    /// Its items.
    pub items: Vec<Json>,
    /// Number of items in the whole list.
    pub length: u64,
    /// The version of the list.
    pub version: u64,
}

impl Commit {
    /// Set a variable, or create it.
    #[must_use]
    pub fn set(self, name: &str, value: &Json) -> Self {
        let (any, binary) = any_from_json(value, None);
        self.with_change(name, Action::Set(any), binary)
    }

    /// Create a variable. Refuse the commit if it exists.
    #[must_use]
    pub fn set_new(self, name: &str, value: &Json) -> Self {
        self.if_missing(name).set(name, value)
    }

    /// Set a variable to its value in an export, or create it.
    #[must_use]
    pub fn restore(self, variable: &bridge::Variable) -> Self {
        let value = variable.value.clone().unwrap_or_default();
        let binary = variable.binary_value.clone();
        self.with_change(&variable.name, Action::Set(value), binary)
    }

    /// Add to a number. A missing variable counts as 0.
    #[must_use]
    pub fn add(self, name: &str, amount: &Json) -> Self {
        let (any, _) = any_from_json(amount, None);
        self.with_change(name, Action::Add(any), Bytes::new())
    }

    /// Change the end of a list.
    #[must_use]
    pub fn change_list(self, name: &str, list: ListChange) -> Self {
        let (items, keep_last) = (list.items.iter(), list.keep_last);
        let items = items.map(|item| from_item_text(item.to_string()));
        let list = session::ListChange {
            remove_last: list.remove_last,
            items: items.collect(),
            expected_length: list.expected_length,
            return_removed: list.remove_last > 0,
        };
        let action = match keep_last {
            None => Action::List(list),
            Some(keep_last) => Action::TrimmedList(session::TrimmedListChange {
                list: Some(list),
                keep_last,
            }),
        };
        self.with_change(name, action, Bytes::new())
    }

    /// Remove items from the end of a list without returning them, and add others, which are given as stored JSON texts.
    #[must_use]
    pub fn replace_end(self, name: &str, remove_last: u64, items: &[String]) -> Self {
        let list = session::ListChange {
            remove_last,
            items: items.iter().cloned().map(from_item_text).collect(),
            ..session::ListChange::default()
        };
        self.with_change(name, Action::List(list), Bytes::new())
    }

    /// Delete a variable.
    #[must_use]
    pub fn delete(self, name: &str) -> Self {
        self.with_change(name, Action::Delete(true), Bytes::new())
    }

    /// Submit a job together with the changes. It belongs to the session of the commit, whichever session it names.
    pub fn submit(mut self, job: JobRequest) -> Result<Self> {
        self.0.submits.push(job.into_message()?);
        Ok(self)
    }

    /// Refuse the commit if a variable has changed since it was read.
    pub fn if_unchanged(mut self, variable: &Variable) -> Result<Self> {
        self.0.seen.push(Seen {
            name: variable.name.clone(),
            variable_id: variable.id.clone(),
            version: request_version(Some(variable.version))?,
            ..Seen::default()
        });
        Ok(self)
    }

    /// Refuse the commit if a variable exists.
    #[must_use]
    pub fn if_missing(mut self, name: &str) -> Self {
        self.0.seen.push(Seen {
            name: name.to_owned(),
            ..Seen::default()
        });
        self
    }

    /// Refuse the commit if any value of the session has changed since the session was read.
    #[must_use]
    pub fn if_session_unchanged(mut self, session: &Session) -> Self {
        self.0.whole = true;
        self.0.state = Some(SessionState {
            created_ms: session.created_ms,
            variables: session.variables,
            updates: session.updates,
        });
        self
    }

    fn with_change(mut self, name: &str, action: Action, binary: Bytes) -> Self {
        self.0.changes.push(Change {
            name: name.to_owned(),
            change: Some(action),
            binary,
            ..Change::default()
        });
        self
    }
}

impl Client {
    /// Make several changes of a session in one step. Returns the changed variables by name, without deleted ones.
    ///
    /// # Errors
    ///
    /// `Conflict` if a variable that the commit depends on has changed. Then nothing is changed.
    pub async fn commit(
        &self,
        session: &str,
        commit: Commit,
    ) -> Result<Indexed<BTreeMap<String, Committed>>> {
        let request = CommitRequest {
            session_id: session.to_owned(),
            ..commit.0
        };
        let changed = if request.submits.is_empty() {
            let answer = self.write(request, rpc!(Sessions::commit)).await?;
            answer.map(|answer| answer.changed)
        } else {
            let answer = self.write(request, rpc!(Jobs::commit_jobs)).await?;
            answer.map(|answer| answer.changed)
        };
        changed.try_map(|changed| {
            let changed = changed.into_iter().map(|(name, changed)| {
                let sum = changed.sum.map(|sum| any_to_json(Some(&sum), &[]));
                let removed = changed.removed.iter();
                let removed = removed.map(|item| any_to_json(Some(item), &[]));
                let committed = Committed {
                    id: changed.variable_id,
                    version: version(changed.version),
                    sum: sum.transpose()?,
                    length: changed.length,
                    removed: removed.collect::<Result<_>>()?,
                };
                Ok((name, committed))
            });
            changed.collect()
        })
    }

    /// Read at most `limit` items of a list, after leaving out `from`. With `newest_first`, both count from the end.
    pub async fn read_list(
        &self,
        session: &str,
        name: &str,
        from: u64,
        limit: u64,
        newest_first: bool,
    ) -> Result<Indexed<ListPart>> {
        let request = ReadListRequest {
            session_id: session.to_owned(),
            variable_identifier: name.to_owned(),
            from,
            limit,
            newest_first,
            ..Default::default()
        };
        let answer = self.read(request, rpc!(Sessions::read_list)).await?;
        answer.try_map(|answer| {
            let items = answer.items.iter();
            let items = items.map(|item| any_to_json(Some(item), &[]));
            Ok(ListPart {
                items: items.collect::<Result<_>>()?,
                length: answer.length,
                version: version(answer.version),
            })
        })
    }
}
