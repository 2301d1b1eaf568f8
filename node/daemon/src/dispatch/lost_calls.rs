//! Logs the end of calls that were lost with the node that accepted them.
//!
//! No row lists the calls that run, so nodes search the log for starts without an end. They do so only after an outage:
//! each node for its own calls when it starts, and the leader for all calls when it is new or a node stops answering.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_machine::{Event, Payload, Principal};
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::events;
use snakepit_storage::StateStore;
use tokio_util::sync::CancellationToken;

use super::journal::lost_with_node;
use crate::dispatch::Dispatcher;
use crate::dispatch::journal::CallJournal;
use crate::failure::{Failure, invalid_data};
use crate::peers::Peers;
use crate::replica::Replica;

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may be silent before its calls count as lost.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Maximum number and total size of the events of one search.
const SEARCH_EVENTS_MAX: usize = 1_000_000;
const SEARCH_BYTES_MAX: usize = 1 << 30;
/// Maximum number and total size of the events of one read.
const READ_EVENTS: usize = 1_024;
const READ_BYTES: usize = 1 << 20;

/// A call whose start is in the log, but not its end.
struct Started {
    /// Without its arguments.
    call: ToolCall,
    /// Since when its node has not confirmed it, and whether the node answers.
    missing: Option<(Instant, bool)>,
}

/// The calls without an end, up to a position of the log.
#[derive(Default)]
struct OpenCalls {
    calls: HashMap<String, Started>,
    position: u64,
}

/// Reads the log backwards, down to a position, as far as it is on this node.
#[derive(Default)]
struct Search {
    next: u64,
    known: u64,
    /// The last event that is not on this node, once it is needed.
    absent: Option<u64>,
    events: usize,
    bytes: usize,
    /// Calls whose end was read, but not their start.
    ended: HashSet<String>,
    open: Vec<ToolCall>,
}

impl Search {
    /// Reads some events. Returns whether the search continues.
    fn read(&mut self, state: &StateStore) -> io::Result<bool> {
        let absent = self.absent.map_or_else(|| state.last_absent(), Ok)?;
        self.absent = Some(absent);
        let known = self.known.max(absent);
        let count = self.next.saturating_sub(known).min(READ_EVENTS as u64);
        if count == 0 {
            return Ok(false);
        }
        let events = state.events_back(self.next, count as usize, READ_BYTES)?;
        for stored in events.iter().filter(|stored| stored.position > known) {
            self.add(events::decode(&stored.bytes).map_err(invalid_data)?);
            self.next = stored.position - 1;
            self.events += 1;
            self.bytes += stored.bytes.len();
        }
        let has_budget = self.events < SEARCH_EVENTS_MAX && self.bytes < SEARCH_BYTES_MAX;
        Ok(!events.is_empty() && self.next > known && has_budget)
    }

    fn add(&mut self, event: Event) {
        match event.payload {
            Payload::CallEnded(end) => drop(self.ended.insert(end.call_id)),
            Payload::CallKeyHeld(held) if held.released => drop(self.ended.insert(held.call_id)),
            Payload::CallStarted(start) => {
                // An attempt of a job has no such start, so only the runner and the leader's sweeper end it.
                // The sessions of earlier releases must open unchanged. Their starts do not name the call as their cause.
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

/// The background task that searches for them.
pub(crate) struct LostCalls {
    pub replica: Arc<Replica>,
    pub peers: Peers,
    pub journal: Arc<CallJournal>,
    pub dispatcher: Arc<Dispatcher>,
}

impl LostCalls {
    /// Logs the ends of lost calls after each outage, until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let search = async {
            let (mut open, mut handled) = (OpenCalls::default(), None);
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let status = self.replica.group.status();
                let is_leader = status.leader == Some(status.node_id);
                let outage = is_leader.then(|| (status.term, self.peers.outages()));
                if status.leader.is_none() || handled == Some(outage) {
                    continue;
                }
                match self.log_lost_calls(&mut open, is_leader).await {
                    Ok(is_done) => handled = is_done.then_some(outage),
                    Err(failure) => tracing::debug!(?failure, "cannot search for lost calls now"),
                }
            }
        };
        stop.run_until_cancelled(search).await;
    }

    /// Logs the ends of the calls that were already missing at an earlier check. Returns whether no others are missing.
    async fn log_lost_calls(&self, open: &mut OpenCalls, is_leader: bool) -> Result<bool, Failure> {
        // A node logs the end of a call before it forgets the call. So this finds the ends of those that were missing.
        let context = self.replica.internal_context(&Principal::default())?;
        self.replica.barrier(&context).await?;
        self.find_open_calls(open).await;
        let mut is_done = true;
        for Started { call, missing } in open.calls.values_mut() {
            let is_running = match call.origin {
                node if node == self.replica.id() => Some(self.dispatcher.has_call(&call.call_id)),
                // The leader watches it.
                _ if !is_leader => Some(true),
                node if self.peers.is_reachable(node) => {
                    self.peers.has_call(node, &call.call_id).await
                }
                _ => None,
            };
            let answers = is_running.is_some();
            match *missing {
                _ if is_running == Some(true) => *missing = None,
                Some((since, answered)) if answered == answers => {
                    if !answers && since.elapsed() < SILENCE_MAX {
                        is_done = false;
                        continue;
                    }
                    // If the node only stands still, it logs the real end later, under another request id.
                    let request_id = format!("call:{}:lost", call.call_id);
                    let logged = self
                        .journal
                        .log_end_or_warn(call, &request_id, lost_with_node());
                    is_done &= logged.await.is_ok();
                }
                _ => (*missing, is_done) = (Some((Instant::now(), answers)), false),
            }
        }
        Ok(is_done)
    }

    /// Reads the events since the last search.
    async fn find_open_calls(&self, open: &mut OpenCalls) {
        let last = self.replica.state.head().position;
        let mut search = Search {
            next: last,
            known: open.position,
            ..Search::default()
        };
        let mut continues = last > open.position;
        while continues {
            let state = self.replica.state.clone();
            let read = tokio::task::spawn_blocking(move || (search.read(&state), search));
            let Ok((result, returned)) = read.await else {
                // The node stops.
                return open.calls.clear();
            };
            search = returned;
            // For example, this node may not have an archived segment yet.
            continues = result.unwrap_or_else(|error| {
                tracing::debug!(%error, "the search for lost calls stopped early");
                false
            });
        }
        // If events were left out, they may have the ends of the known calls.
        let is_complete = search.next <= search.known;
        open.calls
            .retain(|call_id, _| is_complete && !search.ended.contains(call_id));
        for call in search.open {
            open.calls.insert(
                call.call_id.clone(),
                Started {
                    call,
                    missing: None,
                },
            );
        }
        open.position = last;
    }
}
