//! Conditional writes: turns `If-Match` and `If-None-Match` into preconditions on a variable.

use std::time::{Duration, Instant};

use prost::Message;
use snakepit_machine::{RowsExt as _, variable_id};
use snakepit_proto::headers;
use snakepit_proto::session::Seen as ExpectedVersion;

use super::Result;
use super::caller::{Caller, IF_MATCH, IF_NONE_MATCH, is_precondition_failure};
use super::etag::matches_any;
use super::problem::Problem;
use crate::messages::convert;
use crate::services::{Reply, Scope};

pub(super) enum Condition {
    None,
    /// The variable must have one specific version, or must not exist. The state machine checks this itself.
    Exact(ExpectedVersion),
    Etags(EtagCondition),
}

/// An `If-Match` or `If-None-Match` condition that more than one version can satisfy, such as `*` or a list of ETags.
pub(super) struct EtagCondition {
    name: String,
    if_match: Option<String>,
    if_none_match: Option<String>,
}

impl Condition {
    pub(super) fn from_headers(caller: &Caller, name: &str) -> Result<Self> {
        let (if_match, if_none_match) = (caller.header(IF_MATCH)?, caller.header(IF_NONE_MATCH)?);
        // ETags in another format simply don't match, but a list with no valid ETag at all is a client error.
        let lists = if_match.into_iter().chain(if_none_match);
        for list in lists.filter(|list| *list != "*") {
            let check = |tag| caller.etags.precondition(name, Some(tag));
            if !list.split(',').any(|tag| check(tag).is_ok()) {
                check(list)?;
            }
        }
        Ok(match (if_match, if_none_match) {
            (None, None) => Self::None,
            (None, Some("*")) => Self::Exact(caller.etags.precondition(name, None)?),
            (Some(tag), None) if tag != "*" && !tag.contains(',') => {
                Self::Exact(caller.etags.precondition(name, if_match)?)
            }
            _ => Self::Etags(EtagCondition {
                name: name.to_owned(),
                if_match: if_match.map(str::to_owned),
                if_none_match: if_none_match.map(str::to_owned),
            }),
        })
    }
}

/// Whether a request may only create its object. Routes that call this support no other condition.
pub(super) fn is_create_only(caller: &Caller) -> Result<bool> {
    match caller.header(IF_NONE_MATCH)? {
        None => Ok(false),
        Some("*") => Ok(true),
        Some(_) => Err(Problem::invalid(
            "this route supports only `If-None-Match: *`; hint: send that, or omit the header",
        )),
    }
}

impl EtagCondition {
    /// Like [`Caller::write`], but passes `handle` the version that satisfied the condition. If another writer replaces
    /// that version first, the condition is evaluated again.
    pub(super) async fn write<M: Clone + Message + 'static, T, F: Future<Output = Reply<T>>>(
        &self,
        mut caller: Caller,
        session_id: &str,
        message: M,
        handle: impl Fn(Scope, M, ExpectedVersion) -> F,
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
            // response. In that case, expect a variable id that can't exist (number 0), so that a new write is always
            // rejected.
            let expected = match is_met {
                true => current,
                false => ExpectedVersion {
                    variable_id: variable_id(&self.name, 0),
                    version: 1,
                    ..current
                },
            };
            let handle = |scope, message| handle(scope, message, expected.clone());
            match caller.try_write(session_id, message.clone(), handle).await {
                Err(problem)
                    if is_met && is_precondition_failure(&problem) && Instant::now() < deadline => {
                }
                result => return result,
            }
        }
    }

    fn is_met(&self, tag: Option<&str>) -> bool {
        let matches_list = |list: &str| tag.is_some_and(|tag| matches_any(tag, list));
        self.if_match.as_deref().is_none_or(matches_list)
            && !self.if_none_match.as_deref().is_some_and(matches_list)
    }

    async fn current(&self, caller: &Caller, session_id: &str) -> Result<ExpectedVersion> {
        let read = |scope: Scope, name: String| async move {
            let read = scope.read_rows(session_id, move |rows, session, _| {
                let row = rows.variable_named(&session.id, &name)?;
                Ok(ExpectedVersion {
                    name: name.clone(),
                    variable_id: row.as_ref().map(|row| row.id.clone()).unwrap_or_default(),
                    version: row.map_or(0, |row| convert::to_wire_int(row.version)),
                    ..ExpectedVersion::default()
                })
            });
            read.await
        };
        caller.read(self.name.clone(), read).await
    }
}
