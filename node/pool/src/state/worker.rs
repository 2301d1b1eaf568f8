//! A connected worker and its calls.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_proto::worker::to_worker::Message;
use snakepit_proto::worker::{Calls, Cancel, Hello};

use crate::reasons::KillReason;
use crate::state::{CallKey, Ticket};
use crate::stream::connection::{Connection, WorkerKey};
use crate::values::DueValues;

/// Maximum number and total size of the calls in one message.
const BATCH_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// The first revision of the protocol with values and chains.
const VALUES_SINCE: u32 = 2;

pub(super) struct HeldCall {
    pub(super) ticket: Ticket,
    /// Position in the order in which the worker got its calls.
    pub(super) order: u64,
    pub(super) queue_time: Duration,
    pub(super) sent: bool,
    pub(super) quick: bool,
    /// The caller no longer waits.
    pub(super) cancelled: bool,
    /// It has not ended in time after it was cancelled.
    pub(super) overdue: bool,
    /// Its worker may have to be killed to end it, and so gets no new calls.
    pub(super) blocks_worker: bool,
    /// The node asked for the call back, in case it has not begun.
    pub(super) recalled: bool,
    /// Number of chunks that the worker may still send.
    pub(super) chunk_credits: u32,
}

/// The tools of a worker. Workers of a pool with equal tools share them.
pub(crate) struct ToolSet {
    pub(crate) specs: Vec<ToolSpec>,
    pub(super) names: BTreeSet<String>,
    /// The size of `specs` in a message.
    pub(crate) bytes: usize,
}

impl ToolSet {
    fn new(specs: Vec<ToolSpec>) -> Self {
        Self {
            names: specs.iter().map(|spec| spec.name.clone()).collect(),
            bytes: specs.iter().map(ToolSpec::encoded_len).sum(),
            specs,
        }
    }
}

pub(crate) struct Worker {
    pub(crate) id: String,
    pub(crate) connection: Arc<Connection>,
    /// What the worker reported when it connected for the first time, except its tools.
    pub(crate) hello: Hello,
    pub(crate) tools: Arc<ToolSet>,
    /// Maximum number of running calls.
    pub(crate) slots: usize,
    /// Maximum number of running and waiting calls.
    credits: usize,
    /// Who offers the tools; empty for the node's own workers.
    pub(crate) principal: String,
    pub(super) running: HashMap<CallKey, HeldCall>,
    /// Assigned calls that were not sent yet.
    pub(super) unsent: VecDeque<CallKey>,
    pub(super) control: VecDeque<Message>,
    pub(super) calls_assigned: u64,
    pub(super) slow_calls: usize,
    /// Number of its calls that are attempts of jobs.
    pub(super) jobs: usize,
    /// Cancelled calls for which it may have to be killed.
    pub(super) blocking_calls: usize,
    pub(crate) draining: bool,
    /// The stream broke, and the worker may connect again.
    pub(crate) reconnecting: bool,
    /// Until then, other workers get calls first, because this place had too many crashes.
    pub(crate) tainted_until: Option<Instant>,
    /// Whether the worker was told to send telemetry.
    pub(super) telemetry_enabled: bool,
    pub(super) stalled: bool,
    /// Time of the last result, or of the first call after the worker was idle.
    pub(super) last_progress: Instant,
    /// When it has last returned a job that waited inside it, for example for its only thread.
    pub(super) returned_job_at: Option<Instant>,
    pub(super) last_result: Option<Instant>,
    pub(crate) last_message: Instant,
    connected_at: Instant,
    /// Increases the maximum age, so that workers that started together are not replaced together.
    age_factor: f64,
    pub(crate) calls: u64,
    pub(crate) rss_bytes: u64,
    /// Number of events that the worker dropped since its stream began.
    pub(super) events_dropped: u64,
}

impl Worker {
    /// A worker that has sent its hello. The settings of the connection limit its slots and credits.
    pub(crate) fn new(
        connection: Arc<Connection>,
        id: String,
        mut hello: Hello,
        now: Instant,
    ) -> Self {
        let settings = &connection.settings;
        let slots = hello.slots.clamp(1, settings.slots);
        let credits_max = match hello.revision {
            // Such a worker would also cancel calls that have begun if the node asked for them back.
            0 => slots,
            _ => settings.credits().max(slots),
        };
        Self {
            id,
            connection,
            tools: Arc::new(ToolSet::new(std::mem::take(&mut hello.tools))),
            slots: slots as usize,
            credits: hello.credits.clamp(slots, credits_max) as usize,
            hello,
            principal: String::new(),
            running: HashMap::new(),
            unsent: VecDeque::new(),
            control: VecDeque::new(),
            calls_assigned: 0,
            slow_calls: 0,
            jobs: 0,
            blocking_calls: 0,
            draining: false,
            reconnecting: false,
            tainted_until: None,
            telemetry_enabled: false,
            stalled: false,
            last_progress: now,
            returned_job_at: None,
            last_result: None,
            last_message: now,
            connected_at: now,
            age_factor: 1.0 + 0.1 * rand::random::<f64>(),
            calls: 0,
            rss_bytes: 0,
            events_dropped: 0,
        }
    }

    pub(crate) fn key(&self) -> WorkerKey {
        self.connection.key
    }

    /// Whether the node did not start the process. Such a process is never killed.
    pub(super) fn is_external(&self) -> bool {
        !self.hello.offer.is_empty()
    }

    /// Whether the worker may get new calls. While a cancelled call runs, the worker may have to be killed.
    pub(super) fn accepts_calls(&self) -> bool {
        let may_be_killed = self.blocking_calls > 0 && !self.is_external();
        // The order to kill stays, also if the cancelled call ends a moment later.
        let will_be_killed = self.connection.kill_reason.initialized();
        !self.draining && !self.reconnecting && !may_be_killed && !will_be_killed
    }

    /// Whether a call of this size fits into a message to the worker.
    pub(super) fn accepts_size(&self, bytes: usize) -> bool {
        bytes <= self.connection.settings.call_bytes_max()
    }

    /// Whether the worker is older than `age_max_ms`; 0: never.
    pub(super) fn is_too_old(&self, age_max_ms: u64, now: Instant) -> bool {
        let age_max = Duration::from_millis((age_max_ms as f64 * self.age_factor) as u64);
        age_max_ms > 0 && now.saturating_duration_since(self.connected_at) >= age_max
    }

    /// Kill the process if cancelled calls do not end, and no other call can be running. Returns whether it is killed.
    pub(super) fn kill_if_stuck(&self) -> bool {
        let overdue = self.running.values().filter(|running| running.overdue);
        let is_stuck = match overdue.count() {
            0 => false,
            count => self.slots == 1 || count == self.running.len(),
        };
        if is_stuck {
            self.connection.kill(KillReason::Stuck);
        }
        is_stuck
    }

    pub(crate) fn free(&self) -> usize {
        if self.accepts_calls() {
            self.slots.saturating_sub(self.running.len())
        } else {
            0
        }
    }

    pub(super) fn accepts_waiting_calls(&self) -> bool {
        self.accepts_calls()
            && self.slow_calls == 0
            && !self.stalled
            && self.running.len() < self.credits
    }

    /// Whether a link may wait here for the links before it.
    pub(super) fn accepts_links(&self) -> bool {
        self.accepts_calls() && !self.stalled && self.running.len() < self.credits
    }

    /// Whether the worker has this tool or accepts any name.
    pub(super) fn offers(&self, tool: &str) -> bool {
        self.tools.names.contains(tool) || self.tools.names.contains(ANY_TOOL)
    }

    pub(crate) fn tainted(&self, now: Instant) -> bool {
        self.tainted_until.is_some_and(|until| now < until)
    }

    pub(crate) fn running(&self) -> usize {
        self.running.len()
    }

    /// The ids of the calls and jobs that it has received, for the log.
    pub(crate) fn call_names(&self) -> String {
        let sent = self.running.values().filter(|held| held.sent);
        let names: Vec<_> = sent.map(|held| held.ticket.call.log_name()).collect();
        names.join(", ")
    }

    pub(super) fn remove(&mut self, key: CallKey) -> Option<HeldCall> {
        let running = self.running.remove(&key)?;
        self.slow_calls -= usize::from(!running.quick);
        self.jobs -= usize::from(running.ticket.call.job.is_some());
        self.blocking_calls -= usize::from(running.blocks_worker);
        Some(running)
    }

    /// Remove all calls that match.
    pub(super) fn remove_calls(
        &mut self,
        matches: impl Fn(CallKey, &HeldCall) -> bool,
    ) -> Vec<(CallKey, HeldCall)> {
        let mut keys: Vec<_> = self.running.keys().copied().collect();
        keys.retain(|key| matches(*key, &self.running[key]));
        let calls = keys.into_iter().map(|key| Some((key, self.remove(key)?)));
        calls.flatten().collect()
    }

    /// The next message: a control message if there is one, else unsent calls up to a maximum size. `due` receives the
    /// values that these still need.
    pub(super) fn next_message(
        &mut self,
        now: Instant,
        due: &mut Vec<DueValues>,
    ) -> Option<Message> {
        if let Some(control) = self.control.pop_front() {
            return Some(control);
        }
        let mut calls = Vec::with_capacity(self.unsent.len().min(BATCH_MAX));
        let mut bytes = 0;
        // The node notes what other processes read, so that they cannot hide it.
        let gets_values = !self.is_external() && self.hello.revision >= VALUES_SINCE;
        while let Some(&key) = self.unsent.front() {
            // A call that was cancelled meanwhile is not sent.
            if let Some(running) = self.running.get_mut(&key) {
                bytes += running.ticket.bytes;
                let is_full = calls.len() == BATCH_MAX || bytes > BATCH_BYTES_MAX;
                if is_full && !calls.is_empty() {
                    break;
                }
                running.sent = true;
                let call = &running.ticket.call;
                if gets_values && let Some(source) = &call.values {
                    due.push(DueValues {
                        position: calls.len(),
                        source: source.clone(),
                        reads: call.reads.clone(),
                    });
                }
                calls.push(running.ticket.message(key, now));
            }
            self.unsent.pop_front();
        }
        (!calls.is_empty()).then_some(Message::Calls(Calls { calls }))
    }

    /// Ask the worker for the calls that have not begun, except the `first` ones that it got.
    pub(super) fn recall_calls(&mut self, first: usize) {
        if self.hello.revision == 0 {
            return;
        }
        let mut sent: Vec<_> = self.running.iter_mut().collect();
        sent.retain(|(_, running)| running.sent);
        sent.sort_unstable_by_key(|(_, running)| running.order);
        let mut sequences = Vec::new();
        for (&key, running) in sent.into_iter().skip(first) {
            let may_move = running.ticket.is_resendable() && running.ticket.bound_to().is_empty();
            if may_move && !running.recalled && !running.cancelled {
                running.recalled = true;
                sequences.push(key);
            }
        }
        if !sequences.is_empty() {
            self.cancel(sequences, "to run elsewhere", true);
        }
    }

    /// Ask the worker for the links of a chain that have not begun.
    pub(super) fn recall_links(&mut self, chain: u64) -> bool {
        let mut sequences = Vec::new();
        for (&key, running) in &mut self.running {
            let is_link = running
                .ticket
                .call
                .link
                .is_some_and(|link| link.chain == chain);
            if is_link && running.sent && !running.recalled && !running.cancelled {
                running.recalled = true;
                sequences.push(key);
            }
        }
        let may_recall = !sequences.is_empty() && self.hello.revision > 0;
        if may_recall {
            self.cancel(sequences, "its chain takes too long", true);
        }
        may_recall
    }

    /// Ask the worker to cancel calls. `unless_begun`: only those that have not begun.
    pub(super) fn cancel(&mut self, sequences: Vec<CallKey>, reason: &str, unless_begun: bool) {
        self.control.push_back(Message::Cancel(Cancel {
            sequences,
            reason: reason.to_owned(),
            unless_begun,
        }));
    }
}
