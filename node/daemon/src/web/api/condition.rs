//! Conditional writes: turns `If-Match` and `If-None-Match` into preconditions on a variable.

use std::time::{Duration, Instant};

use prost::Message;
use snakepit_machine::{RowsExt as _, variable_id};
use snakepit_proto::headers;
use snakepit_proto::session::Seen;

use super::Result;
use super::caller::{Caller, IF_MATCH, IF_NONE_MATCH, is_precondition_failure};
use super::etag::matches_any;
use super::problem::Problem;
use crate::messages::convert;
use crate::services::{Reply, Scope};

pub(super) enum Condition {
    None,
    /// The variable must have one specific version, or must not exist. The state machine checks this itself.
    Exact(Seen),
    Choice(Choice),
}

/// A condition that more than one version can satisfy.
pub(super) struct Choice {
    name: String,
    one_of: Option<String>,
    none_of: Option<String>,
}

impl Condition {
    pub(super) fn of(caller: &Caller, name: &str) -> Result<Self> {
        let (one_of, none_of) = (caller.header(IF_MATCH)?, caller.header(IF_NONE_MATCH)?);
        // Foreign ETags in a list simply don't match, but a list without any of ours is a mistake.
        let lists = one_of.into_iter().chain(none_of);
        for list in lists.filter(|list| *list != "*") {
            let check = |tag| caller.etags.seen(name, Some(tag));
            if !list.split(',').any(|tag| check(tag).is_ok()) {
                check(list)?;
            }
        }
        Ok(match (one_of, none_of) {
            (None, None) => Self::None,
            (None, Some("*")) => Self::Exact(caller.etags.seen(name, None)?),
            (Some(tag), None) if tag != "*" && !tag.contains(',') => {
                Self::Exact(caller.etags.seen(name, one_of)?)
            }
            _ => Self::Choice(Choice {
                name: name.to_owned(),
                one_of: one_of.map(str::to_owned),
                none_of: none_of.map(str::to_owned),
            }),
        })
    }
}

/// Whether a request may only create its object. Routes that call this support no other condition.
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
    /// Like [`Caller::write`], but passes `handle` the version that satisfied the condition. If another writer replaces
    /// that version first, the condition is evaluated again.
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
                .then(|| caller.etags.etag(&current.variable_id, current.version));
            let is_met = self.is_met(tag.as_deref());
            // Send the write even if the condition fails, because a retry with an idempotency key must get the original
            // response. No variable has number 0, so it can't apply.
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
                Err(problem)
                    if is_met && is_precondition_failure(&problem) && Instant::now() < deadline => {
                }
                result => return result,
            }
        }
    }

    fn is_met(&self, tag: Option<&str>) -> bool {
        let has = |list: &str| tag.is_some_and(|tag| matches_any(tag, list));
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
