//! A connected worker and its calls.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_machine::{WorkerLabel, is_code};
use snakepit_proto::tools::ANY_TOOL;
use snakepit_proto::versions::is_before;
use snakepit_proto::worker::to_worker::Message;
use snakepit_proto::worker::{Calls, Cancel, Hello};

use crate::appends::AppendSink;
use crate::call::DueValues;
use crate::connection::{Connection, WorkerKey};
use crate::kind::PoolKind;
use crate::reasons::{KillReason, RetireReason};
use crate::state::first_calls::SeenSessions;
use crate::state::pulse::Pulse;
use crate::state::streak::Streak;
use crate::state::tool_set::ToolSet;
use crate::state::{CallKey, STALL, Ticket};

/// Maximum number and total size of the calls in one message.
const BATCH_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// The first revision of the protocol with values and chains.
const VALUES_SINCE: u32 = 2;
/// The first revision whose workers use `JobAttempt.journal`.
const JOURNAL_SINCE: u32 = 6;

pub(super) struct HeldCall {
    pub(super) ticket: Ticket,
    /// Position in the order in which the worker got its calls.
    pub(super) order: u64,
    pub(super) assigned: Instant,
    pub(super) sent: bool,
    pub(super) quick: bool,
    /// Whether its tool runs on the worker's single thread.
    pub(super) single_thread: bool,
    /// The caller no longer waits.
    pub(super) cancelled: bool,
    /// It has not ended in time after it was cancelled.
    pub(super) overdue: bool,
    /// The node asked for the call back, in case it has not begun.
    pub(super) recalled: bool,
    /// It is a workflow that may wait in its slot, and wasn't asked to suspend yet.
    pub(super) may_wait: bool,
    /// Number of chunks that the worker may still send.
    pub(super) chunk_credits: u32,
    /// None until a workflow sends its first append.
    pub(super) append_sink: Option<Arc<dyn AppendSink>>,
}

impl HeldCall {
    /// How long it has waited for its worker.
    pub(super) fn queue_time(&self) -> Duration {
        self.assigned
            .saturating_duration_since(self.ticket.admitted)
    }
}

/// Calls that compete for the same slots of a worker. Those beyond the slots are prefetched, and wait inside the worker.
pub(super) struct Lane {
    slots: usize,
    calls: usize,
    slow_calls: usize,
    /// Whether a call takes longer than expected, so that nothing should wait behind it.
    pub(super) stalled: bool,
    /// Time of the last result, or of the first call after the lane was idle.
    last_progress: Instant,
    pub(super) last_result: Option<Instant>,
}

impl Lane {
    fn new(slots: usize, now: Instant) -> Self {
        Self {
            slots,
            calls: 0,
            slow_calls: 0,
            stalled: false,
            last_progress: now,
            last_result: None,
        }
    }

    /// Whether a new call would start at once, or after quick ones.
    pub(super) fn is_moving(&self) -> bool {
        self.calls < self.slots || (self.slow_calls == 0 && !self.stalled)
    }

    pub(super) fn stalled_since(&self) -> Option<Instant> {
        self.stalled.then_some(self.last_progress)
    }

    /// The worker has returned a call, so other workers are the better choice.
    pub(super) fn record_return(&mut self, now: Instant) {
        (self.stalled, self.last_progress) = (true, now);
    }

    fn add(&mut self, held: &HeldCall) {
        if self.calls == 0 {
            (self.last_progress, self.stalled) = (held.assigned, false);
        }
        self.calls += 1;
        self.slow_calls += usize::from(!held.quick);
    }

    fn remove(&mut self, held: &HeldCall) {
        self.calls -= 1;
        self.slow_calls -= usize::from(!held.quick);
    }

    fn record_result(&mut self, now: Instant) {
        (self.last_progress, self.last_result) = (now, Some(now));
        self.stalled = false;
    }

    fn check_stall(&mut self, now: Instant) -> bool {
        let has_stalled = self.calls > self.slots && now >= self.last_progress + STALL;
        self.stalled |= has_stalled;
        has_stalled
    }
}

/// A fleet's worker gets no new work, so that a job can have it to itself.
pub(super) struct Emptying {
    pub(super) job_id: String,
    pub(super) tool: String,
    pub(super) until: Instant,
}

pub(crate) struct Worker {
    pub(crate) id: String,
    pub(crate) kind: PoolKind,
    pub(crate) connection: Arc<Connection>,
    /// What the worker reported when it connected for the first time, except its tools.
    pub(crate) hello: Hello,
    pub(crate) tools: Arc<ToolSet>,
    /// See [`ToolVersion::id`](crate::ToolVersion::id).
    pub(crate) version: u64,
    /// Its labels for the tools that declare a version, and for all others.
    labels: (HashMap<String, Arc<str>>, Arc<str>),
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
    /// All its calls.
    pub(super) all: Lane,
    /// The calls of `single_thread_tools`.
    pub(super) thread: Lane,
    /// Tools that share one thread although the worker has several slots.
    single_thread_tools: BTreeSet<String>,
    /// Tools whose parameters differ in a newer worker of the pool.
    pub(super) outdated_tools: BTreeSet<String>,
    /// The tools whose last call here has raised.
    pub(super) streaks: BTreeMap<String, Streak>,
    pub(super) seen_sessions: SeenSessions,
    /// The tools whose event loop was blocked at its last heartbeat.
    pub(crate) blocked_tools: BTreeSet<String>,
    /// Number of its calls that are attempts of jobs or reservations.
    pub(crate) jobs: usize,
    /// Number of its reservations.
    pub(super) reserved: usize,
    /// Whether it is the pool's extra worker, which runs only suspect jobs.
    pub(crate) is_quarantine: bool,
    /// Whether it has a job that must run alone.
    pub(super) is_taken: bool,
    pub(super) emptying: Option<Emptying>,
    /// In a fleet: the order of the last call that it got before it was retired.
    pub(super) retired_after: Option<u64>,
    pub(crate) draining: bool,
    /// The stream broke, and the worker may connect again.
    pub(crate) reconnecting: bool,
    /// Until then, it is a last resort, because this place had too many crashes.
    pub(crate) tainted_until: Option<Instant>,
    /// Whether the worker was told to send telemetry.
    pub(super) telemetry_enabled: bool,
    pub(crate) last_message: Instant,
    /// Whether a stuck call blocked its event loop at its last heartbeat. Such a heartbeat does not count.
    pub(crate) is_frozen: bool,
    /// None for the node's own workers, and until the first heartbeat.
    pub(super) pulse: Option<Pulse>,
    pub(crate) connected_at: Instant,
    /// Increases the maximum age, so that workers that started together are not replaced together.
    age_factor: f64,
    pub(crate) calls: u64,
    pub(crate) rss_bytes: u64,
    /// Whether it had reached `recycle_rss_bytes` at its first heartbeat.
    pub(super) started_large: bool,
    /// Number of events that the worker dropped since its stream began.
    pub(super) events_dropped: u64,
}

impl Worker {
    /// A worker that has sent its hello. The settings of the connection limit its slots and credits.
    pub(crate) fn new(
        connection: Arc<Connection>,
        kind: PoolKind,
        id: String,
        mut hello: Hello,
        now: Instant,
    ) -> Self {
        if !is_code(&hello.code) {
            hello.code.clear();
        }
        let label = |tool_version: &str| -> Arc<str> {
            let label = WorkerLabel {
                worker: &id,
                code: &hello.code,
                tool_version,
            };
            label.encode().into()
        };
        let versioned = hello
            .tools
            .iter()
            .filter_map(|spec| Some((spec.name.clone(), label(spec.metadata.get("version")?))));
        let labels = (versioned.collect(), label(""));
        let tools = ToolSet::new(std::mem::take(&mut hello.tools));
        // Other implementations have their own versions, and name no interpreter.
        let is_earlier =
            !hello.python_version.is_empty() && is_before(&hello.sdk_version, "0.11.0");
        let mut worker = Self {
            id,
            kind,
            labels,
            connection,
            version: tools.version(
                if kind.is_external() { &hello.code } else { "" },
                is_earlier,
            ),
            tools: Arc::new(tools),
            slots: 0,
            credits: 0,
            single_thread_tools: hello.single_thread_tools.drain(..).collect(),
            hello,
            principal: String::new(),
            running: HashMap::new(),
            unsent: VecDeque::new(),
            control: VecDeque::new(),
            calls_assigned: 0,
            all: Lane::new(0, now),
            thread: Lane::new(1, now),
            outdated_tools: BTreeSet::new(),
            streaks: BTreeMap::new(),
            seen_sessions: SeenSessions::default(),
            blocked_tools: BTreeSet::new(),
            jobs: 0,
            reserved: 0,
            is_quarantine: false,
            is_taken: false,
            emptying: None,
            retired_after: None,
            draining: false,
            reconnecting: false,
            tainted_until: None,
            telemetry_enabled: false,
            last_message: now,
            is_frozen: false,
            pulse: None,
            connected_at: now,
            age_factor: 1.0 + 0.1 * rand::random::<f64>(),
            calls: 0,
            rss_bytes: 0,
            started_large: false,
            events_dropped: 0,
        };
        worker.set_slots(worker.hello.slots);
        worker
    }

    pub(super) fn set_slots(&mut self, slots: u32) {
        let settings = &self.connection.settings;
        let slots = slots.clamp(1, settings.slots);
        let credits_max = match self.hello.revision {
            // Such a worker would also cancel calls that have begun if the node asked for them back.
            0 => slots,
            _ => settings.credits().max(slots),
        };
        self.credits = self.hello.credits.clamp(slots, credits_max) as usize;
        (self.slots, self.all.slots) = (slots as usize, slots as usize);
    }

    /// What the log says about this worker in calls of a tool, see [`WorkerLabel`].
    pub(super) fn label(&self, tool: &str) -> Arc<str> {
        let (versioned, plain) = &self.labels;
        let is_named = self.tools.spec(tool).is_some();
        let tool = if is_named { tool } else { ANY_TOOL };
        versioned.get(tool).unwrap_or(plain).clone()
    }

    pub(crate) fn key(&self) -> WorkerKey {
        self.connection.key
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.draining && !self.reconnecting
    }

    /// Whether its standing may depend on the alternatives.
    pub(super) fn is_troubled(&self) -> bool {
        !self.streaks.is_empty() || !self.blocked_tools.is_empty() || self.is_silent()
    }

    /// Whether it has reached `recycle_calls` or `recycle_rss_bytes`, and only serves until its successor is ready. In a fleet,
    /// none starts before it has exited.
    pub(super) fn is_worn_out(&self) -> bool {
        let reason = self.connection.retire_reason.get();
        matches!(reason, Some(RetireReason::Calls | RetireReason::Memory))
            && self.kind == PoolKind::Managed
    }

    pub(super) fn is_emptying(&self, now: Instant) -> bool {
        self.emptying.as_ref().is_some_and(|it| now < it.until)
    }

    pub(super) fn is_set_aside(&self, now: Instant) -> bool {
        self.is_taken || self.is_emptying(now)
    }

    /// Whether it has been emptied for a job of this tool.
    pub(super) fn awaits_suspect_of(&self, tool: &str) -> bool {
        self.running.is_empty() && self.emptying.as_ref().is_some_and(|it| it.tool == tool)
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

    /// Whether a call has not ended in time after it was cancelled.
    pub(super) fn has_stuck_call(&self) -> bool {
        self.running.values().any(|held| held.overdue)
    }

    /// Kill the process if stuck calls fill all its slots, or, with `if_idle`, if it has no other calls. Returns whether the
    /// worker is killed.
    pub(super) fn kill_if_stuck(&self, if_idle: bool) -> bool {
        let stuck = self.running.values().filter(|held| held.overdue).count();
        let is_killed = stuck >= self.slots || (if_idle && stuck > 0 && stuck == self.running());
        if is_killed {
            self.connection.kill(KillReason::Stuck);
        }
        is_killed
    }

    /// Its unoccupied slots, whatever its standing.
    pub(super) fn free(&self) -> usize {
        self.slots.saturating_sub(self.running.len())
    }

    /// Those that calls of a tool could occupy together.
    pub(super) fn free_for(&self, tool: &str) -> usize {
        match self.is_single_thread(tool) {
            true => self.free().min(usize::from(self.thread.calls == 0)),
            false => self.free(),
        }
    }

    pub(super) fn is_single_thread(&self, tool: &str) -> bool {
        self.is_among(&self.single_thread_tools, tool)
    }

    pub(super) fn is_blocked(&self, tool: &str) -> bool {
        !self.blocked_tools.is_empty() && self.is_among(&self.blocked_tools, tool)
    }

    fn is_among(&self, tools: &BTreeSet<String>, tool: &str) -> bool {
        tools.contains(tool) || (tools.contains(ANY_TOOL) && self.tools.spec(tool).is_none())
    }

    /// Whether a quick call may wait here for other quick ones.
    pub(super) fn accepts_prefetch(&self, tool: &str) -> bool {
        self.running.len() < self.credits
            && self.all.is_moving()
            && (!self.is_single_thread(tool) || self.thread.is_moving())
    }

    /// Whether a link may wait here for the links before it.
    pub(super) fn accepts_links(&self) -> bool {
        let is_stalled = self.all.stalled && !self.running.is_empty();
        !is_stalled && self.running.len() < self.credits
    }

    /// Whether calls wait inside the worker.
    pub(super) fn has_prefetched(&self) -> bool {
        self.all.calls > self.all.slots || self.thread.calls > self.thread.slots
    }

    /// Whether the worker has this tool or accepts any name.
    pub(super) fn offers(&self, tool: &str) -> bool {
        self.tools.spec(tool).is_some() || self.tools.spec(ANY_TOOL).is_some()
    }

    pub(crate) fn tainted(&self, now: Instant) -> bool {
        self.tainted_until.is_some_and(|until| now < until)
    }

    /// Number of its calls, without reservations.
    pub(crate) fn running(&self) -> usize {
        self.running.len() - self.reserved
    }

    pub(super) fn add(&mut self, key: CallKey, held: HeldCall) {
        self.all.add(&held);
        if held.single_thread {
            self.thread.add(&held);
        }
        self.jobs += usize::from(held.ticket.is_job());
        self.reserved += usize::from(held.ticket.is_reservation());
        if held.ticket.group_max == Some(0) {
            (self.is_taken, self.emptying) = (true, None);
        }
        self.running.insert(key, held);
    }

    /// The ids of the calls and jobs that it has received, for the log.
    pub(crate) fn call_names(&self) -> String {
        let sent = self.running.values().filter(|held| held.sent);
        let names: Vec<_> = sent.map(|held| held.ticket.call.log_name()).collect();
        names.join(", ")
    }

    /// Give each job its part of the last output of the worker, which has died.
    pub(crate) fn keep_output_of_jobs(&self, log: &str) {
        for call in self.running.values().map(|held| &held.ticket.call) {
            if let Some(job) = &call.job {
                job.keep_output(&call.call_id, log);
            }
        }
    }

    pub(super) fn remove(&mut self, key: CallKey) -> Option<HeldCall> {
        let held = self.running.remove(&key)?;
        self.all.remove(&held);
        if held.single_thread {
            self.thread.remove(&held);
        }
        self.jobs -= usize::from(held.ticket.is_job());
        self.reserved -= usize::from(held.ticket.is_reservation());
        self.is_taken &= held.ticket.group_max != Some(0);
        Some(held)
    }

    /// A call has run here.
    pub(super) fn record_result(&mut self, held: &HeldCall, now: Instant) {
        self.calls += 1;
        self.all.record_result(now);
        if held.single_thread {
            self.thread.record_result(now);
        }
    }

    /// Remove all calls that match.
    pub(super) fn remove_calls(
        &mut self,
        matches: impl Fn(CallKey, &HeldCall) -> bool,
    ) -> Vec<(CallKey, HeldCall)> {
        let mut keys: Vec<_> = self.running.keys().copied().collect();
        keys.retain(|key| matches(*key, &self.running[key]));
        keys.sort_unstable();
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
        let gets_values = !self.kind.is_external() && self.hello.revision >= VALUES_SINCE;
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
                let mut message = running.ticket.message(key, now);
                if self.hello.revision >= JOURNAL_SINCE
                    && let Some((description, job)) = message.job.as_mut().zip(running.ticket.job())
                {
                    description.journal = job.encoded_journal(now);
                }
                calls.push(message);
            }
            self.unsent.pop_front();
        }
        (!calls.is_empty()).then_some(Message::Calls(Calls { calls }))
    }

    /// The calls that wait inside the worker, if it starts them in order.
    pub(super) fn prefetched(&self) -> Vec<CallKey> {
        let mut calls: Vec<_> = self.running.iter().collect();
        calls.sort_unstable_by_key(|(_, held)| held.order);
        let (mut free, mut is_thread_free) = (self.slots, true);
        calls.retain(|(_, held)| {
            let starts = free > 0 && (!held.single_thread || std::mem::take(&mut is_thread_free));
            free -= usize::from(starts);
            !starts
        });
        calls.into_iter().map(|(key, _)| *key).collect()
    }

    /// Whether prefetched calls have waited too long for a result.
    pub(super) fn check_stall(&mut self, now: Instant) -> bool {
        self.all.check_stall(now) | self.thread.check_stall(now)
    }

    /// Ask the worker to return these calls unless they have begun. This is the only way to take work back from a worker.
    /// Returns whether there is a message to send.
    pub(super) fn recall(&mut self, mut keys: Vec<CallKey>) -> bool {
        // The earliest workers would also cancel calls that have begun.
        if self.hello.revision == 0 {
            return false;
        }
        keys.retain(|key| {
            self.running.get_mut(key).is_some_and(|held| {
                let ticket = &held.ticket;
                // The router and the job log can send links and jobs again.
                let is_kept =
                    ticket.is_resendable() || ticket.is_job() || ticket.call.link.is_some();
                let may_move = is_kept && !ticket.begun && ticket.bound_to().is_empty();
                may_move
                    && held.sent
                    && !held.cancelled
                    && !std::mem::replace(&mut held.recalled, true)
            })
        });
        let has_any = !keys.is_empty();
        if has_any {
            self.control.push_back(Message::Cancel(Cancel {
                sequences: keys,
                reason: "to run elsewhere".into(),
                unless_begun: true,
                is_timeout: false,
                ..Cancel::default()
            }));
        }
        has_any
    }

    /// Ask the worker to cancel a call.
    pub(super) fn cancel(&mut self, key: CallKey, reason: &str, is_timeout: bool) {
        self.control.push_back(Message::Cancel(Cancel {
            sequences: vec![key],
            reason: reason.to_owned(),
            unless_begun: false,
            is_timeout,
            ..Cancel::default()
        }));
    }
}
