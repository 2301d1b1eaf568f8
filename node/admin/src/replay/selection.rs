//! Selects recorded calls to replay.

use std::collections::VecDeque;

use futures_util::StreamExt as _;
use snakepit_client::{Client, EventQuery};
use snakepit_evidence::source::decoded;
use snakepit_machine::{Payload, stored};
use snakepit_report::{Notes, Result, failed, tell};

/// Beginning of the ids of forked sessions.
pub(super) const FORK_PREFIX: &str = "replay-";

/// Selects the newest calls that match all fields.
#[derive(Debug)]
pub struct Selection {
    /// Their session.
    pub session: Option<String>,
    /// Their tool.
    pub tool: Option<String>,
    /// The earliest start, in milliseconds since 1970.
    pub since: Option<u64>,
    /// Their maximum number.
    pub limit: u32,
}

impl Selection {
    /// The ids of the calls, in the order of the log. Calls of other replays are left out, and so are calls whose
    /// arguments are not in the log.
    pub async fn find(&self, client: &Client, notes: Notes) -> Result<Vec<String>> {
        let mut query = EventQuery::default();
        query.filter.events = vec!["CallStarted".into()];
        query.filter.tool = self.tool.clone().unwrap_or_default();
        query.filter.since_ms = self.since.unwrap_or(0);
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        let mut events = decoded(client, query);
        let (mut calls, mut has_more) = (VecDeque::new(), false);
        while let Some(event) = events.next().await {
            if let Payload::CallStarted(call) = event?.payload
                && self.matches(&call)
            {
                calls.push_back(call.call_id);
            }
            if calls.len() > limit {
                calls.pop_front();
                has_more = true;
            }
        }
        if calls.is_empty() {
            return Err(
                failed!("the log has no matching calls with recorded arguments")
                    .hint("set the journal of the pool to \"full\" to record arguments"),
            );
        }
        if has_more {
            tell!(notes, "showing only the newest {limit} calls; see --limit");
        }
        Ok(calls.into())
    }

    fn matches(&self, call: &stored::CallStarted) -> bool {
        let session = &call.of_session;
        !call.arguments.is_empty()
            && !session.starts_with(FORK_PREFIX)
            && self.session.as_ref().is_none_or(|wanted| wanted == session)
    }
}
