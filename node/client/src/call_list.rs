//! Lists tool calls. Each node knows those that it runs, and the log has those that have ended.

use snakepit_machine::{CALL_OUTCOMES, Event, Payload, Postponement};
use snakepit_proto::cluster::{
    ListCallsRequest, Member, RunningCall, cluster_client::ClusterClient as Cluster,
};

use crate::call::rpc;
use crate::error::Result;
use crate::sender_filter::is_user;
use crate::{Client, EndedAs, EventFilter, EventQuery, JobId, decode_event};

/// Maximum number of events of one request. They can contain large results.
const EVENTS_MAX: u64 = 500;

/// Selects calls. A call must match all given fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallQuery {
    /// Empty for all tools.
    pub tool: String,
    /// Empty for all calls, also those without a session.
    pub session: String,
    /// Only calls whose principal is `user` or `user/…`; empty for all.
    pub user: String,
    /// Some of [`ListedCall::outcomes`]; none for all.
    pub outcomes: Vec<String>,
    /// Of the calls that have ended, only those that the log has recorded since this time; 0 for all.
    pub since_ms: u64,
}

/// A call that runs, waits for a worker, or has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedCall {
    /// Its id.
    pub id: String,
    /// Its tool.
    pub tool: String,
    /// Empty if it has no session.
    pub session: String,
    /// The id of the job whose ended attempt it is; otherwise empty.
    pub job: String,
    /// Its caller; empty if that is not known.
    pub principal: String,
    /// One of [`Self::outcomes`].
    pub outcome: String,
    /// The name of an [`EndedAs`], or empty. For people, it replaces the outcome.
    pub ended_as: &'static str,
    /// The type of its exception; empty if it has raised none.
    pub error_type: String,
    /// Its pool; empty if that is not known.
    pub pool: String,
    /// Empty if it has had no worker, or if that is not known.
    pub worker: String,
    /// The code identity of its worker; empty if that is not known.
    pub code: String,
    /// The node of its worker; 0 if that is not known.
    pub node: u64,
    /// Its time in the queue and in the worker, up to now if it has not ended. `None` if that is not known.
    pub duration_ms: Option<u64>,
    /// Milliseconds since 1970; 0 if it has not ended.
    pub ended_ms: u64,
}

/// The calls that one node runs, and those that wait for its workers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenCalls {
    /// The oldest one first.
    pub calls: Vec<ListedCall>,
    /// Number of calls that did not fit into the response.
    pub left_out: u64,
}

/// A place in the list of ended calls. The default is its beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallCursor {
    /// Position of the newest event to read; 0 for the end of the log.
    pub to: u64,
    /// Number of matching calls of this event that were listed already. One event can record many calls.
    pub skip: usize,
}

/// A part of the list of ended calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndedCalls {
    /// In the order of the log, the newest one first.
    pub calls: Vec<ListedCall>,
    /// Where the search continues; `None` if no earlier call can match.
    pub next: Option<CallCursor>,
}

impl CallQuery {
    /// Whether it can select calls that have not ended.
    pub fn wants_open(&self) -> bool {
        ListedCall::OPEN.iter().any(|outcome| self.wants(outcome))
    }

    /// Whether it can select calls that have ended.
    pub fn wants_ended(&self) -> bool {
        CALL_OUTCOMES.iter().any(|outcome| self.wants(outcome))
    }

    fn wants(&self, outcome: &str) -> bool {
        self.outcomes.is_empty() || self.outcomes.iter().any(|wanted| wanted == outcome)
    }

    fn selects(&self, call: &ListedCall) -> bool {
        self.wants(&call.outcome)
            && is_user(&self.user, &call.principal)
            && (self.tool.is_empty() || self.tool == call.tool)
            && (self.session.is_empty() || self.session == call.session)
    }
}

impl ListedCall {
    /// What a call has in place of an outcome until it ends.
    pub const OPEN: [&str; 2] = ["queued", "running"];

    /// [`Self::OPEN`], and all ways in which a call can end.
    pub fn outcomes() -> impl Iterator<Item = &'static str> {
        Self::OPEN.into_iter().chain(CALL_OUTCOMES)
    }

    fn of_running(call: RunningCall) -> Self {
        let has_worker = !call.worker_id.is_empty();
        Self {
            id: call.call_id,
            tool: call.tool,
            session: call.session_id,
            principal: call.principal,
            outcome: if has_worker { "running" } else { "queued" }.to_owned(),
            pool: call.pool,
            worker: call.worker_id,
            code: call.code,
            node: call.node_id,
            duration_ms: Some(call.age_ms),
            ..Self::default()
        }
    }

    /// The calls that an event ends, the last one first.
    fn of_event(event: Event) -> Vec<Self> {
        let stopped_attempt = |id: String, name: String, tool, outcome| {
            vec![Self {
                job: JobId::new(name, &event.session_id).to_string(),
                node: snakepit_machine::attempt_node(&id).unwrap_or(0),
                id,
                tool,
                outcome,
                session: event.session_id,
                ended_ms: event.time_ms,
                ..Self::default()
            }]
        };
        match event.payload {
            Payload::CallsRecorded(records) => {
                let calls = records.calls.into_iter().rev().map(|call| {
                    let duration_ms = call.queued_us.saturating_add(call.duration_us) / 1_000;
                    Self {
                        id: call.call_id,
                        tool: call.tool,
                        session: call.session_id,
                        job: String::new(),
                        principal: call.principal,
                        outcome: call.outcome,
                        ended_as: "",
                        error_type: call.error_type,
                        pool: call.pool,
                        worker: call.worker,
                        code: call.code,
                        node: call.node,
                        duration_ms: (call.duration_us > 0).then_some(duration_ms),
                        ended_ms: call.started_ms.saturating_add(duration_ms),
                    }
                });
                calls.collect()
            }
            Payload::CallEnded(call) => vec![Self {
                id: call.call_id,
                tool: call.tool,
                session: call.of_session,
                job: String::new(),
                principal: event.principal.name,
                outcome: call.outcome,
                ended_as: "",
                error_type: call.error_type,
                pool: call.pool,
                worker: call.worker,
                code: call.code,
                node: call.node,
                duration_ms: (call.duration_us > 0)
                    .then_some(call.queued_us.saturating_add(call.duration_us) / 1_000),
                ended_ms: event.time_ms,
            }],
            // Attempts that were lost or cancelled have no `CallEnded`.
            Payload::JobPostponed(end)
                if end.call_position == 0 && end.why != Postponement::Returned.name() =>
            {
                stopped_attempt(end.call_id, end.name, end.tool, end.call_outcome)
            }
            Payload::JobEnded(end) if end.call_position == 0 && !end.call_id.is_empty() => {
                stopped_attempt(end.call_id, end.name, end.tool, end.call_outcome)
            }
            _ => Vec::new(),
        }
    }
}

impl Client {
    /// The calls that the current node runs, and those that wait for its workers.
    pub async fn open_calls(&self, query: &CallQuery) -> Result<OpenCalls> {
        let tool = query.tool.clone();
        let answer = self.read(ListCallsRequest { tool }, rpc!(Cluster::list_calls));
        let answer = answer.await?.value;
        let calls = answer.calls.into_iter().map(ListedCall::of_running);
        Ok(OpenCalls {
            calls: calls.filter(|call| query.selects(call)).collect(),
            left_out: answer.left_out,
        })
    }

    /// [`Self::open_calls`] of all members. The result contains an error for each member that does not list them.
    ///
    /// # Errors
    ///
    /// If no node returns the list of members.
    pub async fn open_calls_of_members(
        &self,
        query: &CallQuery,
    ) -> Result<Vec<(Member, Result<OpenCalls>)>> {
        self.call_members(async |client| client.open_calls(query).await)
            .await
    }

    /// Search the log backwards for at most `limit` calls that have ended. One search reads a limited number of events, so
    /// it may find fewer, or none. Calls of pools whose journal is off are not in the log.
    ///
    /// # Errors
    ///
    /// `Denied` if the caller may not read the log.
    pub async fn find_ended_calls(
        &self,
        query: &CallQuery,
        limit: usize,
        from: CallCursor,
    ) -> Result<EndedCalls> {
        let kinds = ["CallEnded", "CallsRecorded", "JobPostponed", "JobEnded"];
        let search = EventQuery {
            to: from.to,
            // A session's search has a budget only if it has no limit.
            limit: if query.session.is_empty() {
                EVENTS_MAX
            } else {
                0
            },
            session: query.session.clone(),
            with_calls: true,
            filter: EventFilter {
                events: kinds.map(str::to_owned).into(),
                tool: query.tool.clone(),
                since_ms: query.since_ms,
                ..EventFilter::default()
            },
            ..EventQuery::default()
        };
        let (events, next) = self.newest_events(search).await?;
        EndedCalls::of(events.iter().map(decode_event), next, query, limit, from)
    }

    /// Like [`Self::find_ended_calls`] from the end of the log, with as many searches as it takes. Also returns whether
    /// there are more calls. `on_progress` gets the position at which each further search begins.
    pub async fn list_ended_calls(
        &self,
        query: &CallQuery,
        limit: usize,
        mut on_progress: impl FnMut(u64),
    ) -> Result<(Vec<ListedCall>, bool)> {
        let (mut calls, mut from) = (Vec::new(), CallCursor::default());
        loop {
            let wanted = limit - calls.len();
            let page = self.find_ended_calls(query, wanted.saturating_add(1), from);
            let EndedCalls { calls: found, next } = page.await?;
            let has_more = found.len() > wanted;
            calls.extend(found.into_iter().take(wanted));
            match next {
                Some(next) if !has_more => from = next,
                _ => return Ok((calls, has_more)),
            }
            on_progress(from.to);
        }
    }
}

impl EndedCalls {
    /// The calls of these events, which come newest first. `next` is the position of the following one.
    fn of(
        events: impl Iterator<Item = Result<Event>>,
        next: Option<u64>,
        query: &CallQuery,
        limit: usize,
        from: CallCursor,
    ) -> Result<Self> {
        // The `CallEnded` of an attempt doesn't name its job, but the next event does. A page must not end between them.
        let (mut page, mut attempt) = (Self::default(), None::<(u64, JobId, &str)>);
        for event in events {
            let (event, listed) = (event?, page.calls.len());
            let name = match &event.payload {
                Payload::JobPostponed(end) if end.call_position > 0 => Some(&end.name),
                Payload::JobEnded(end) if end.call_position > 0 => Some(&end.name),
                _ => None,
            };
            let ended_as = EndedAs::of_event(&event.payload).map_or("", EndedAs::name);
            let named = name.map(|name| {
                (
                    event.position,
                    JobId::new(name, &event.session_id),
                    ended_as,
                )
            });
            page.add(event, query, limit, from);
            if let Some((position, job, ended_as)) = std::mem::replace(&mut attempt, named) {
                match (page.calls.get_mut(listed), &mut page.next) {
                    (Some(call), _) => {
                        call.job = job.to_string();
                        call.ended_as = ended_as;
                    }
                    (None, Some(next)) => next.to = position,
                    (None, None) => {}
                }
            }
            if page.next.is_some() {
                return Ok(page);
            }
        }
        let repeated = attempt.map(|(to, ..)| to).filter(|to| *to != from.to);
        page.next = next.map(|to| CallCursor {
            to: repeated.unwrap_or(to),
            skip: 0,
        });
        Ok(page)
    }

    /// Add the calls of the next earlier event. This sets `next` if one of them does not fit.
    fn add(&mut self, event: Event, query: &CallQuery, limit: usize, from: CallCursor) {
        let to = event.position;
        let calls = ListedCall::of_event(event).into_iter();
        let calls = calls.filter(|call| query.selects(call)).enumerate();
        for (skip, call) in calls.skip(if to == from.to { from.skip } else { 0 }) {
            if self.calls.len() == limit {
                self.next = Some(CallCursor { to, skip });
                return;
            }
            self.calls.push(call);
        }
    }
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{CallRecord, stored};

    use super::*;

    fn event(payload: Payload) -> Event {
        Event {
            position: 7,
            session_id: "s".into(),
            revision: 1,
            raft_index: 1,
            raft_term: 1,
            time_ms: 1_000,
            principal: Default::default(),
            cause: Default::default(),
            answer: None,
            payload,
        }
    }

    #[test]
    fn a_page_can_end_within_an_event() {
        let calls = (0..7).map(|number| CallRecord {
            call_id: number.to_string(),
            outcome: if number == 4 { "raised" } else { "ok" }.into(),
            ..CallRecord::default()
        });
        let calls = calls.collect();
        let event = event(Payload::CallsRecorded(stored::CallsRecorded { calls }));
        let query = CallQuery {
            outcomes: vec!["ok".into()],
            ..CallQuery::default()
        };
        let (mut pages, mut next) = (Vec::new(), Some(CallCursor::default()));
        while let Some(from) = next {
            let mut page = EndedCalls::default();
            page.add(event.clone(), &query, 2, from);
            pages.push(String::from_iter(
                page.calls.into_iter().map(|call| call.id),
            ));
            next = page.next;
        }
        assert_eq!(pages, ["65", "32", "10"]);
    }

    #[test]
    fn an_attempt_names_its_job_wherever_a_page_ends() {
        let at = |position: u64| Event {
            position,
            ..event(match position % 2 {
                1 => Payload::CallEnded(stored::CallEnded::default()),
                _ => Payload::JobEnded(stored::JobEnded {
                    name: position.to_string(),
                    call_position: position - 1,
                    ..Default::default()
                }),
            })
        };
        for (events_max, limit) in [(9, 9), (9, 1), (3, 9), (2, 1)] {
            let (mut jobs, mut cursor) = (Vec::new(), Some(CallCursor::default()));
            while let Some(from) = cursor {
                let to = if from.to == 0 { 6 } else { from.to };
                let events = (1..=to).rev().take(events_max).map(at).map(Ok);
                let next = to.checked_sub(events_max as u64).filter(|to| *to > 0);
                let page = EndedCalls::of(events, next, &CallQuery::default(), limit, from);
                let page = page.unwrap();
                jobs.extend(page.calls.into_iter().map(|call| call.job));
                cursor = page.next;
            }
            assert_eq!(jobs, ["6@s", "4@s", "2@s"], "{events_max} {limit}");
        }
    }

    #[test]
    fn each_attempt_that_has_begun_is_listed_once() {
        let count = |why: &str, call_position| {
            let end = stored::JobPostponed {
                why: why.into(),
                call_id: "job:2:a".into(),
                call_position,
                ..Default::default()
            };
            ListedCall::of_event(event(Payload::JobPostponed(end))).len()
        };
        assert_eq!(count("lost", 0), 1);
        assert_eq!(count("retry", 6), 0, "its CallEnded is listed");
        assert_eq!(count("returned", 0), 0);
        let without_attempt = event(Payload::JobEnded(stored::JobEnded::default()));
        assert_eq!(ListedCall::of_event(without_attempt), []);
    }
}
