//! Workers join, reconnect, drain and leave. Decides what happens to their calls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::worker::Drain;
use snakepit_proto::worker::to_worker::Message;

use crate::call::{CallResult, DueValues};
use crate::connection::{Connection, WorkerKey};
use crate::error::CallError;
use crate::kind::PoolKind;
use crate::reasons::KillReason;
use crate::state::quarantine::record_crash;
use crate::state::worker::{HeldCall, Worker};
use crate::state::{AVERAGE_US_DEFAULT, CallKey, JOB_WAIT_MAX, State, Ticket, Tool, ToolSet};

/// Why a worker lost its calls although it may connect again.
const CONNECTION_BROKE: &str = "lost its connection during the call";

impl State {
    /// Set why new workers are unlikely to start. While there is no worker, calls are refused with this reason.
    /// None, or a new worker, removes it.
    pub(crate) fn set_start_failure(&mut self, reason: Option<String>) {
        if reason.is_some() {
            // No successor will relieve them.
            for worker in &self.workers {
                worker.kill_if_stuck(true);
            }
        }
        self.start_failure = reason;
        self.refuse_if_no_workers();
    }

    /// The error for calls if there is no worker and none is likely to start soon. None otherwise.
    pub(crate) fn no_workers_error(&self) -> Option<CallError> {
        let reason = self.start_failure.clone();
        let reason = reason.filter(|_| self.workers.is_empty())?;
        let pool = self.settings.name.clone();
        Some(CallError::NoWorkers { pool, reason })
    }

    fn refuse_if_no_workers(&mut self) {
        if let Some(error) = self.no_workers_error() {
            self.refuse_waiting(&error);
        }
    }

    fn refuse_waiting(&mut self, error: &CallError) {
        let waiting = std::mem::take(&mut self.waiting).into_values();
        let bound = std::mem::take(&mut self.bound).into_values();
        self.waiting_jobs = 0;
        for ticket in bound.flat_map(BTreeMap::into_values).chain(waiting) {
            self.queued_bytes -= ticket.queued_bytes();
            self.refuse(ticket, error.clone());
        }
    }

    /// Refuse waiting and new calls.
    pub(crate) fn close(&mut self) {
        self.draining = true;
        self.refuse_waiting(&CallError::Draining);
    }

    /// Add a worker that has sent its hello.
    pub(crate) fn add_worker(&mut self, mut worker: Worker, now: Instant) {
        self.started = true;
        self.start_failure = None;
        let mut sets = self.workers.iter().map(|other| &other.tools);
        if let Some(equal) = sets.find(|tools| tools.specs == worker.tools.specs) {
            worker.tools = equal.clone();
        }
        self.workers.push(worker);
        self.adopt_tools(self.workers.len() - 1);
        self.compare_workers();
        self.dispatch_waiting(now);
    }

    /// Take the pool's tools from its newest worker, which has their latest version. A fleet's versions overlap for long, so
    /// it also keeps the tools that only older workers have.
    fn adopt_tools(&mut self, newest: usize) {
        let mut sets: Vec<Arc<ToolSet>> = Vec::new();
        if self.kind == PoolKind::Fleet {
            let mut workers = Vec::from_iter(&self.workers);
            workers.sort_by_key(|worker| worker.key());
            sets.extend(workers.into_iter().map(|worker| worker.tools.clone()));
            sets.dedup_by(|one, other| Arc::ptr_eq(one, other));
        }
        sets.push(self.workers[newest].tools.clone());
        self.set_tools(sets.iter().flat_map(|set| &set.specs));
        let worker = &self.workers[newest];
        for (name, tool) in &mut self.tools {
            if worker.is_single_thread(name) {
                tool.slots_per_thread = worker.slots;
            }
        }
    }

    /// A later spec replaces an earlier one with the same name.
    pub(super) fn set_tools<'a>(&mut self, specs: impl Iterator<Item = &'a ToolSpec>) {
        let previous = std::mem::take(&mut self.tools);
        for spec in specs {
            let previous = previous.get(&spec.name);
            let tool = Tool {
                spec: spec.clone(),
                average_us: previous.map_or(AVERAGE_US_DEFAULT, |tool| tool.average_us),
                first_call_us: previous.and_then(|tool| tool.first_call_us),
                successes: previous.map_or(0, |tool| tool.successes),
                longest_streak: 0,
                prefetches_jobs: previous.is_some_and(|tool| tool.prefetches_jobs),
                claim_time: Duration::ZERO,
                claims_until: None,
                overlapping_claims: 0,
                slots_per_thread: 1,
            };
            self.tools.insert(spec.name.clone(), tool);
        }
    }

    /// A worker's stream broke, but the worker may reconnect, or has already done so. Unsent calls move to
    /// other workers.
    pub(crate) fn suspend_worker(&mut self, connection: &Arc<Connection>, now: Instant) {
        let mut workers = self.workers.iter_mut();
        let Some(worker) = workers.find(|worker| Arc::ptr_eq(&worker.connection, connection))
        else {
            return;
        };
        worker.reconnecting = true;
        worker.control.clear();
        worker.unsent.clear();
        let id = worker.id.clone();
        for (key, running) in worker.remove_calls(|_, running| !running.sent) {
            self.requeue(key, running, lost(&id, CONNECTION_BROKE, false), now);
        }
        self.dispatch_waiting(now);
    }

    /// A worker reconnected and still has `running_calls`. Its other calls are lost. Returns false if the worker is
    /// unknown.
    pub(crate) fn resume_worker(
        &mut self,
        connection: &Arc<Connection>,
        running_calls: &[u64],
        now: Instant,
    ) -> bool {
        let Some(worker) = self.worker_mut(connection.key) else {
            return false;
        };
        worker.connection = connection.clone();
        worker.reconnecting = false;
        worker.telemetry_enabled = false;
        worker.events_dropped = 0;
        worker.last_message = now;
        // Messages to the worker may have been lost.
        (worker.all.stalled, worker.thread.stalled) = (false, false);
        for held in worker.running.values_mut() {
            held.recalled = false;
            held.may_wait = held.ticket.may_wait_in_slot();
        }
        if worker.draining {
            worker.control.push_back(Message::Drain(Drain::default()));
        }
        let id = worker.id.clone();
        let calls = worker.remove_calls(|key, _| !running_calls.contains(&key));
        self.lose_calls(calls, &id, CONNECTION_BROKE, true, now);
        self.dispatch_waiting(now);
        true
    }

    /// Remove a worker. Calls that never began move to other workers; the others fail with `cause`, such as `died
    /// during the call`. `drained`: the worker said goodbye, so none of its calls had begun.
    pub(crate) fn remove_worker(
        &mut self,
        key: WorkerKey,
        drained: bool,
        cause: &str,
        now: Instant,
    ) {
        let mut workers = self.workers.iter();
        let Some(index) = workers.position(|worker| worker.key() == key) else {
            return;
        };
        let mut worker = self.workers.swap_remove(index);
        // No successor replaces an external process, so its tools and their marks must leave with it.
        let newest = (0..self.workers.len()).max_by_key(|index| self.workers[*index].key());
        if let Some(newest) = newest.filter(|_| worker.kind.is_external()) {
            self.adopt_tools(newest);
        }
        self.compare_workers();
        self.refuse_bound_calls(&worker.id);
        let has_not_begun = |held: &HeldCall| !held.ticket.begun && (!held.sent || drained);
        for (key, held) in worker.remove_calls(|_, held| has_not_begun(held)) {
            self.requeue(key, held, lost(&worker.id, cause, false), now);
        }
        let calls = worker.remove_calls(|_, _| true);
        // The process of an offer also runs the calls of other nodes, and nobody restarts it.
        if worker.kind != PoolKind::Offer {
            let tickets: Vec<_> = calls.iter().map(|(_, held)| &held.ticket).collect();
            record_crash(&tickets);
        }
        // A job or an impatient caller must not open the circuit for others.
        let blames_calls = calls.iter().all(|(_, held)| !held.ticket.is_job())
            && worker.connection.kill_reason.get() != Some(&KillReason::Stuck);
        self.lose_calls(calls, &worker.id, cause, blames_calls, now);
        self.dispatch_waiting(now);
        self.refuse_if_no_workers();
    }

    /// Refuse the calls that are bound to a worker which accepts no more calls.
    fn refuse_bound_calls(&mut self, id: &str) {
        let calls = self.bound.remove(id).unwrap_or_default();
        for ticket in calls.into_values() {
            self.queued_bytes -= ticket.queued_bytes();
            self.refuse(ticket, self.bound_worker_gone(id));
        }
    }

    pub(super) fn bound_worker_gone(&self, id: &str) -> CallError {
        CallError::BoundWorkerGone {
            pool: self.settings.name.clone(),
            worker_id: id.to_owned(),
        }
    }

    /// Fail calls that may have run. With `blames_calls`, this is one failure for the circuit of each of their tools.
    fn lose_calls(
        &mut self,
        calls: Vec<(CallKey, HeldCall)>,
        worker_id: &str,
        cause: &str,
        blames_calls: bool,
        now: Instant,
    ) {
        let mut blamed = BTreeSet::new();
        for (key, held) in calls {
            let error = lost(worker_id, cause, true);
            // A link has written nothing. If it has ended its worker, it does so again at the head of the line.
            if held.cancelled || held.ticket.follows_links() {
                self.requeue(key, held, error, now);
                continue;
            }
            if blames_calls && !held.ticket.is_job() {
                blamed.insert(held.ticket.call.tool().to_owned());
            }
            self.fail(held.ticket, error, now);
        }
        for tool in blamed {
            self.record_failure(&tool, now);
        }
    }

    /// A worker no longer has a call that it has not begun. Queue the call again, or fail it with `error` if that is impossible.
    pub(super) fn requeue(&mut self, key: CallKey, held: HeldCall, error: CallError, now: Instant) {
        let mut ticket = held.ticket;
        let pool = self.settings.name.clone();
        if held.cancelled {
            self.end_cancelled(ticket);
        } else if self.draining {
            self.fail(ticket, CallError::Draining, now);
        } else if ticket.call.link.is_some() {
            // It can run only in its place, so the router gives it a new one.
            self.refuse(ticket, CallError::NoneFree { pool });
        } else if held.sent && !ticket.is_resendable() {
            self.fail(ticket, error, now);
        } else if !ticket.bound_to().is_empty() {
            let error = self.bound_worker_gone(ticket.bound_to());
            self.fail(ticket, error, now);
        } else {
            if let Some(reads) = &ticket.call.reads {
                reads.set_worker(None, Default::default());
            }
            // Callbacks with the old token are refused from now on.
            ticket.secret = rand::random();
            if ticket.is_job() {
                ticket.queue_deadline = now + JOB_WAIT_MAX;
            }
            self.effects.calls_moved += u64::from(!ticket.is_reservation());
            self.enqueue(key, ticket);
        }
    }

    fn fail(&mut self, ticket: Ticket, error: CallError, now: Instant) {
        if !ticket.is_reservation() {
            let duration = now.saturating_duration_since(ticket.admitted);
            self.effects.finished.push((duration, CallResult::Lost));
        }
        self.refuse(ticket, error);
    }

    /// The function of a cancelled call has ended. Only an exclusive job still waits for this.
    pub(super) fn end_cancelled(&mut self, ticket: Ticket) {
        let error = CallError::DeadlineExceeded { maybe: true };
        self.effects.answers.push((ticket.reply, Err(error)));
    }

    pub(crate) fn worker_mut(&mut self, key: WorkerKey) -> Option<&mut Worker> {
        let mut workers = self.workers.iter_mut();
        workers.find(|worker| worker.key() == key)
    }

    /// The time until the last deadline of a worker's calls.
    pub(crate) fn time_for_calls(&self, key: WorkerKey, now: Instant) -> Duration {
        let worker = self.workers.iter().find(|worker| worker.key() == key);
        let calls = worker
            .into_iter()
            .flat_map(|worker| worker.running.values());
        let time = |call: &HeldCall| call.ticket.deadline.saturating_duration_since(now);
        let calls = calls.filter(|call| call.sent);
        calls.map(time).max().unwrap_or_default()
    }

    /// Ask a worker to finish its calls. It gets no new ones, and unsent calls move to other workers.
    pub(crate) fn drain(&mut self, key: WorkerKey, deadline_ms: u64, now: Instant) {
        let Some(worker) = self.worker_mut(key) else {
            return;
        };
        worker.draining = true;
        worker.unsent.clear();
        let id = worker.id.clone();
        let unsent = worker.remove_calls(|_, running| !running.sent);
        worker.kill_if_stuck(true);
        self.refuse_bound_calls(&id);
        self.send(key, Message::Drain(Drain { deadline_ms }));
        for (call, running) in unsent {
            self.requeue(call, running, lost(&id, "was replaced", false), now);
        }
        self.dispatch_waiting(now);
    }

    /// Send a control message to a worker.
    pub(crate) fn send(&mut self, key: WorkerKey, message: Message) {
        if let Some(worker) = self.worker_mut(key) {
            worker.control.push_back(message);
            let connection = worker.connection.clone();
            self.effects.wake.push(connection);
        }
    }

    /// The next message to a worker: a control message if there is one, else its unsent calls.
    pub(crate) fn next_message(
        &mut self,
        key: WorkerKey,
        now: Instant,
        due: &mut Vec<DueValues>,
    ) -> Option<Message> {
        self.worker_mut(key)?.next_message(now, due)
    }
}

/// The error of a call that a worker has lost. `cause` follows the worker's id in the message.
pub(super) fn lost(worker_id: &str, cause: &str, maybe: bool) -> CallError {
    CallError::Lost {
        worker_id: worker_id.to_owned(),
        cause: cause.to_owned(),
        maybe,
    }
}
