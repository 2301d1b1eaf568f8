//! What `If-Match` and `If-None-Match` demand of the variable of a write.

use std::time::{Duration, Instant};

use prost::Message;
use snakepit_machine::{RowsExt as _, variable_id};
use snakepit_proto::headers;
use snakepit_proto::session::Seen;

use super::Result;
use super::caller::{Caller, IF_MATCH, IF_NONE_MATCH, is_unmet};
use super::etag::is_among;
use super::problem::Problem;
use crate::messages::convert;
use crate::services::{Reply, Scope};

pub(super) enum Condition {
    None,
    /// One version, or that the variable does not exist. The state machine can check this by itself.
    Exact(Seen),
    Choice(Choice),
}

/// A condition that several versions meet.
pub(super) struct Choice {
    name: String,
    one_of: Option<String>,
    none_of: Option<String>,
}

impl Condition {
    pub(super) fn of(caller: &Caller, name: &str) -> Result<Self> {
        let (one_of, none_of) = (caller.header(IF_MATCH)?, caller.header(IF_NONE_MATCH)?);
        // Other tags in a list just do not match. But without any of ours, the header is a mistake.
        for list in one_of
            .into_iter()
            .chain(none_of)
            .filter(|list| *list != "*")
        {
            let check = |tag| caller.tags.seen(name, Some(tag));
            if !list.split(',').any(|tag| check(tag).is_ok()) {
                check(list)?;
            }
        }
        Ok(match (one_of, none_of) {
            (None, None) => Self::None,
            (None, Some("*")) => Self::Exact(caller.tags.seen(name, None)?),
            (Some(tag), None) if tag != "*" && !tag.contains(',') => {
                Self::Exact(caller.tags.seen(name, one_of)?)
            }
            _ => Self::Choice(Choice {
                name: name.to_owned(),
                one_of: one_of.map(str::to_owned),
                none_of: none_of.map(str::to_owned),
            }),
        })
    }
}

/// Whether a request may only create its object. The routes that ask support no other condition.
pub(super) fn only_creates(caller: &Caller) -> Result<bool> {
    match caller.header(IF_NONE_MATCH)? {
        None => Ok(false),
        Some("*") => Ok(true),
        Some(_) => Err(Problem::invalid(
            "this route supports only `If-None-Match: *`; hint: send that, or omit the header",
        )),
    }
}

impl Choice {
    /// Like [`Caller::write`]. `handle` gets the version that has met the condition. If another writer replaces this
    /// version first, the condition is checked again.
    pub(super) async fn write<M: Clone + Message + 'static, T, F: Future<Output = Reply<T>>>(
        &self,
        mut caller: Caller,
        session_id: &str,
        message: M,
        handle: impl Fn(Scope, M, Seen) -> F,
    ) -> Result<T> {
        caller.client.headers.remove(headers::CONSISTENCY);
        let limits = &caller.api.node.replica.settings.limits;
        let deadline = Instant::now() + Duration::from_millis(limits.request_timeout_ms);
        loop {
            let current = self.current(&caller, session_id).await?;
            let tag = (current.version > 0)
                .then(|| caller.tags.etag(&current.variable_id, current.version));
            let is_met = self.is_met(tag.as_deref());
            // The write is sent in any case, because a retry with a key must get the first response. No variable has the
            // number 0.
            let seen = match is_met {
                true => current,
                false => Seen {
                    variable_id: variable_id(&self.name, 0),
                    version: 1,
                    ..current
                },
            };
            let handle = |scope, message| handle(scope, message, seen.clone());
            match caller.attempt(session_id, message.clone(), handle).await {
                Err(problem) if is_met && is_unmet(&problem) && Instant::now() < deadline => {}
                result => return result,
            }
        }
    }

    fn is_met(&self, tag: Option<&str>) -> bool {
        let has = |list: &str| tag.is_some_and(|tag| is_among(tag, list));
        self.one_of.as_deref().is_none_or(has) && !self.none_of.as_deref().is_some_and(has)
    }

    async fn current(&self, caller: &Caller, session_id: &str) -> Result<Seen> {
        let read = |scope: Scope, name: String| async move {
            let read = scope.read_rows(session_id, move |rows, session, _| {
                let row = rows.variable_named(&session.id, &name)?;
                Ok(Seen {
                    name: name.clone(),
                    variable_id: row.as_ref().map(|row| row.id.clone()).unwrap_or_default(),
                    version: row.map_or(0, |row| convert::version(row.version)),
                    ..Seen::default()
                })
            });
            read.await
        };
        caller.read(self.name.clone(), read).await
    }
}
