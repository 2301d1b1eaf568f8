//! Logs completion records for calls that were lost together with the node that accepted them.
//!
//! No row tracks running calls, so nodes scan the log for calls that started but never completed. They only do so after
//! an outage: each node looks for its own calls at startup, and the leader looks for all calls after an election or
//! when a node stops responding.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_machine::{Event, Payload, Principal};
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_storage::StateStore;

use super::Dispatcher;
use super::journal::completion_for_lost_node;
use crate::failure::Failure;
use crate::replica::events::decode_event;
use crate::tasks;

/// How often to check for an outage.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may be silent before its calls count as lost.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits on the number and total size of the events in one search.
const SEARCH_EVENTS_MAX: usize = 1_000_000;
const SEARCH_BYTES_MAX: usize = 1 << 30;
/// Limits on the number and total size of the events in one read.
const READ_EVENTS: usize = 1_024;
const READ_BYTES: usize = 1 << 20;

/// A call whose start is in the log, but not its end.
struct StartedCall {
    /// The call, without its arguments.
    call: ToolCall,
    /// When a check first failed to find the call running on its node, and whether its node was reachable then.
    missing_since: Option<(Instant, bool)>,
}

/// The calls that have started but not ended, as of a position in the log.
#[derive(Default)]
struct OpenCalls {
    calls: HashMap<String, StartedCall>,
    position: u64,
}

/// Scans the log backwards from `next` to `scanned_through`, or as far as this node stores it.
#[derive(Default)]
struct BackwardScan {
    next: u64,
    scanned_through: u64,
    /// The position of the last event that this node doesn't store. Looked up on first use.
    last_unavailable: Option<u64>,
    events: usize,
    bytes: usize,
    /// Calls whose end has been seen, but not yet their start.
    ended: HashSet<String>,
    open: Vec<ToolCall>,
}

impl BackwardScan {
    /// Reads the next batch of events. Returns whether there is more to read.
    fn read(&mut self, state: &StateStore) -> io::Result<bool> {
        let last_unavailable = self
            .last_unavailable
            .map_or_else(|| state.last_absent(), Ok)?;
        self.last_unavailable = Some(last_unavailable);
        let scanned_through = self.scanned_through.max(last_unavailable);
        let count = self
            .next
            .saturating_sub(scanned_through)
            .min(READ_EVENTS as u64);
        if count == 0 {
            return Ok(false);
        }
        let events = state.events_back(self.next, count as usize, READ_BYTES)?;
        for stored in events
            .iter()
            .filter(|stored| stored.position > scanned_through)
        {
            self.add(decode_event(stored)?);
            self.next = stored.position - 1;
            self.events += 1;
            self.bytes += stored.bytes.len();
        }
        let has_budget = self.events < SEARCH_EVENTS_MAX && self.bytes < SEARCH_BYTES_MAX;
        Ok(!events.is_empty() && self.next > scanned_through && has_budget)
    }

    fn add(&mut self, event: Event) {
        match event.payload {
            Payload::CallEnded(end) => drop(self.ended.insert(end.call_id)),
            Payload::CallKeyHeld(key_event) if key_event.released => {
                self.ended.insert(key_event.call_id);
            }
            Payload::CallStarted(start) => {
                // Job attempts never appear here, because they log no `CallStarted` event; the runner and the leader's
                // sweeper end them. Skip a call that has ended, and one whose start doesn't name the call as its cause.
                // Starts in old logs lack `cause.call_id`. Leave those calls alone, so their sessions gain no events.
                if self.ended.remove(&start.call_id) || event.cause.call_id != start.call_id {
                    return;
                }
                self.open.push(ToolCall {
                    request: ExecuteToolRequest {
                        session_id: start.of_session,
                        tool_name: start.tool,
                        ..ExecuteToolRequest::default()
                    },
                    call_id: start.call_id,
                    principal: event.principal,
                    origin: event.cause.node,
                    pool: start.pool,
                    idempotency_key: start.idempotency_key,
                    ..ToolCall::default()
                });
            }
            _ => {}
        }
    }
}

impl Dispatcher {
    /// Searches for lost calls after each outage.
    pub(super) async fn watch_lost_calls(self: Arc<Self>) {
        let (mut open_calls, mut handled_outage) = (OpenCalls::default(), None);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let status = self.replica.group.status();
            let is_leader = status.leader == Some(status.node_id);
            let outage = is_leader.then(|| (status.term, self.peers.outages()));
            if status.leader.is_none() || handled_outage == Some(outage) {
                continue;
            }
            match self.log_lost_calls(&mut open_calls, is_leader).await {
                Ok(is_done) => handled_outage = is_done.then_some(outage),
                Err(failure) => tracing::debug!(?failure, "cannot search for lost calls now"),
            }
        }
    }

    /// Logs the completion of each call that was already missing at an earlier check. Returns false if another check is
    /// needed.
    async fn log_lost_calls(
        &self,
        open_calls: &mut OpenCalls,
        is_leader: bool,
    ) -> Result<bool, Failure> {
        // A node logs a call's end before it forgets the call, so after this barrier we see the end of any call that
        // finished normally.
        let context = self.replica.internal_context(&Principal::default())?;
        self.replica.barrier(&context).await?;
        self.find_open_calls(open_calls).await;
        let mut is_done = true;
        for StartedCall {
            call,
            missing_since,
        } in open_calls.calls.values_mut()
        {
            let is_running = match call.origin {
                node if node == self.replica.id() => Some(self.has_call(&call.call_id)),
                // The leader checks the calls of other nodes.
                _ if !is_leader => Some(true),
                node if self.peers.is_reachable(node) => {
                    self.peers.has_call(node, &call.call_id).await
                }
                _ => None,
            };
            let is_reachable = is_running.is_some();
            match *missing_since {
                _ if is_running == Some(true) => *missing_since = None,
                Some((since, was_reachable)) if was_reachable == is_reachable => {
                    if !is_reachable && since.elapsed() < UNREACHABLE_TIMEOUT {
                        is_done = false;
                        continue;
                    }
                    // If the node is merely frozen, it will log the real outcome later, under a different request id.
                    let request_id = format!("call:{}:lost", call.call_id);
                    let write_completion = self.journal.log_completion_or_warn(
                        call,
                        &request_id,
                        completion_for_lost_node(),
                    );
                    is_done &= write_completion.await.is_ok();
                }
                _ => (*missing_since, is_done) = (Some((Instant::now(), is_reachable)), false),
            }
        }
        Ok(is_done)
    }

    /// Updates `open_calls` with the events since the last search.
    async fn find_open_calls(&self, open_calls: &mut OpenCalls) {
        let last_position = self.replica.state.head().position;
        let mut search = BackwardScan {
            next: last_position,
            scanned_through: open_calls.position,
            ..BackwardScan::default()
        };
        let mut has_more = last_position > open_calls.position;
        while has_more {
            let state = self.replica.state.clone();
            let read = tasks::spawn_blocking(move || (search.read(&state), search));
            let Ok((result, updated_search)) = read.await else {
                // The node is shutting down.
                return open_calls.calls.clear();
            };
            search = updated_search;
            // A read can fail, for example if this node doesn't have an archived segment yet.
            has_more = result.unwrap_or_else(|error| {
                tracing::debug!(%error, "the search for lost calls stopped early");
                false
            });
        }
        // If the search skipped events, they may include the completions of calls that we consider open.
        let is_complete = search.next <= search.scanned_through;
        open_calls
            .calls
            .retain(|call_id, _| is_complete && !search.ended.contains(call_id));
        for call in search.open {
            let missing_since = None;
            open_calls.calls.insert(
                call.call_id.clone(),
                StartedCall {
                    call,
                    missing_since,
                },
            );
        }
        open_calls.position = last_position;
    }
}
