//! Assigns waiting work to workers, oldest first, except under [overload](super::overload).
//!
//! Work that cannot run yet is skipped, so a free slot goes to the oldest work that can use it. Quick work may also be
//! prefetched: it waits inside a busy worker, so that one message carries many calls. Nothing is prefetched while older work
//! waits for a slot, because that slot would never become free. If a worker stalls, its prefetched work is recalled.

use std::time::{Duration, Instant};

use crate::call::{Assigned, Obstacle};
use crate::error::CallError;
use crate::events;
use crate::state::standing::{Standing, Work};
use crate::state::worker::{HeldCall, Worker};
use crate::state::{CallKey, Dispatched, ResultSender, State, Ticket};

/// Calls of tools that take less on average are prefetched. This is about the cost of a round trip to a worker.
const QUICK_CALL_US: f32 = 1_000.0;
/// Maximum number of chains whose worker is known. The links of a chain arrive together.
const CHAINS_MAX: usize = 64;

/// What may still be prefetched, after older work was skipped.
#[derive(Clone, Copy)]
struct Prefetch {
    calls: bool,
    jobs: bool,
}

impl State {
    pub(super) fn enqueue(&mut self, key: CallKey, ticket: Ticket) {
        if self.waiting.len() == self.waiting_jobs {
            self.patience = None;
        }
        self.waiting_jobs += usize::from(ticket.is_job());
        self.queued_bytes += ticket.queued_bytes();
        match ticket.bound_to() {
            "" => self.waiting.insert(key, ticket),
            id => self
                .bound
                .entry(id.to_owned())
                .or_default()
                .insert(key, ticket),
        };
    }

    /// Remove a waiting call. None if a worker has it or if it has ended.
    pub(super) fn remove_waiting(&mut self, key: CallKey) -> Option<Ticket> {
        let bound = || self.bound.values_mut().find_map(|calls| calls.remove(&key));
        let ticket = self.waiting.remove(&key).or_else(bound)?;
        self.waiting_jobs -= usize::from(ticket.is_job());
        self.queued_bytes -= ticket.queued_bytes();
        Some(ticket)
    }

    /// Assign waiting work to workers. Calls that are bound to a worker come first.
    pub(crate) fn dispatch_waiting(&mut self, now: Instant) {
        for index in 0..self.workers.len() {
            while let Some(calls) = self.bound.get_mut(&self.workers[index].id)
                && self.workers[index].takes_bound_call(now)
                && let Some((key, ticket)) = calls.pop_first()
            {
                self.queued_bytes -= ticket.queued_bytes();
                self.assign(index, key, ticket, now);
            }
        }
        let mut prefetch = Prefetch {
            calls: true,
            jobs: true,
        };
        let mut from = 0;
        while let Some((oldest, index)) = self.next_assignment(from, &mut prefetch, now) {
            let overtaker = self.overtaker(oldest, prefetch.calls, now);
            let (key, index) = overtaker.unwrap_or((oldest, index));
            let ticket = self.remove_waiting(key).expect("it was found");
            self.assign(index, key, ticket, now);
            from = oldest;
        }
    }

    /// The first waiting work from a key on that can go to a worker, and the index of that worker.
    fn next_assignment(
        &self,
        from: CallKey,
        prefetch: &mut Prefetch,
        now: Instant,
    ) -> Option<(CallKey, usize)> {
        let mut skipped: Vec<&Ticket> = Vec::new();
        for (&key, ticket) in self.waiting.range(from..) {
            let is_job = ticket.is_job();
            let is_alike = |other: &&Ticket| {
                other.job_version() == ticket.job_version()
                    && other.call.tool() == ticket.call.tool()
            };
            if !ticket.is_selective() && skipped.iter().any(is_alike) {
                continue;
            }
            let may_prefetch = if is_job {
                prefetch.jobs
            } else {
                prefetch.calls
            };
            if let Some(index) = self.choose_worker(ticket, may_prefetch, now) {
                return Some((key, index));
            }
            prefetch.jobs = false;
            // A job that waits for other jobs has no claim to the slots of calls.
            let is_over_limit = is_job && !self.has_slot_for_job();
            prefetch.calls &= is_over_limit;
            let is_full = !prefetch.calls
                && self
                    .workers
                    .iter()
                    .all(|it| it.free() == 0 || !it.is_ready());
            if is_full || (is_over_limit && self.waiting.len() == self.waiting_jobs) {
                return None;
            }
            let fits_all = |worker: &Worker| worker.accepts_size(ticket.bytes);
            if !ticket.is_selective() && self.workers.iter().all(fits_all) {
                skipped.push(ticket);
            }
        }
        None
    }

    /// Whether a new call may be prefetched without starving work that waits.
    pub(super) fn may_prefetch_call(&self) -> bool {
        self.waiting.is_empty()
            || (self.waiting.len() == self.waiting_jobs && !self.has_slot_for_job())
    }

    fn is_quick(&self, ticket: &Ticket) -> bool {
        let tool = self.tools.get(ticket.call.tool());
        ticket.is_resendable()
            && !ticket.is_stream()
            && !ticket.is_reservation()
            && ticket.group_max.is_none()
            && ticket.job().is_none_or(|job| job.terms.allow_prefetch())
            && tool.is_some_and(|tool| tool.average_us < QUICK_CALL_US)
    }

    /// How long a new call of a quick tool would wait at the best worker. None if it could not go to a worker now.
    pub(crate) fn quick_wait(&self, tool: &str, now: Instant) -> Option<Duration> {
        let average_us = self.tools.get(tool)?.average_us;
        if average_us >= QUICK_CALL_US || !self.may_prefetch_call() {
            return None;
        }
        let need = self.need(tool, Work::Call, now);
        let accepts = |worker: &&Worker| worker.accepts_prefetch(tool);
        let calls_before = |worker: &Worker| worker.running() / worker.slots;
        let fewest = self.usable(&need).filter(accepts).map(calls_before).min()?;
        Some(Duration::from_micros((fewest as f32 * average_us) as u64))
    }

    /// Whether the user has left the affinity to the pool, and an atomic tool is quick even in a worker that doesn't know
    /// the session.
    pub(crate) fn needs_no_affinity(&self, tool: &str) -> bool {
        let is_quick = |tool: &super::Tool| {
            let first_us = tool.first_call_us;
            tool.spec.atomic && first_us.is_some_and(|us| us.max(tool.average_us) < QUICK_CALL_US)
        };
        !self.settings.affinity.is_set() && self.tools.get(tool).is_some_and(is_quick)
    }

    /// The index of the best worker: the preferred one if it is free, else the free one with the fewest calls, else, for quick
    /// tools, the busy one with the fewest calls. Each time, last resorts come last.
    pub(super) fn choose_worker(
        &self,
        ticket: &Ticket,
        may_prefetch: bool,
        now: Instant,
    ) -> Option<usize> {
        if may_prefetch && let Some(index) = self.worker_of_chain(ticket, now) {
            return Some(index);
        }
        let (need, is_job) = (self.need_of(ticket, now), ticket.is_job());
        let (tool, preferred) = (need.tool, &ticket.call.worker);
        let is_over_limit = is_job && !self.has_slot_for_job();
        // Whether it is a last resort. `None` if it may not have the work.
        let rank = |worker: &Worker| match self.standing(worker, &need) {
            Standing::Unusable(_) => None,
            _ if !worker.accepts_size(ticket.bytes) => None,
            _ if is_job && !self.may_join(worker, ticket, now) => None,
            standing => Some(standing != Standing::Usable),
        };
        let workers = self.workers.iter().enumerate();
        let free = workers
            .clone()
            .filter(|(_, worker)| !is_over_limit && worker.free_for(tool) > 0)
            .filter_map(|(index, worker)| {
                let is_second_choice = (!worker.is_quarantine, worker.id != *preferred);
                let load = (worker.all.stalled_since(), worker.running.len());
                Some((
                    (
                        rank(worker)?,
                        worker.is_busy_elsewhere(),
                        is_second_choice,
                        load,
                    ),
                    index,
                ))
            });
        if let Some((_, index)) = free.min() {
            return Some(index);
        } else if !may_prefetch || !self.is_quick(ticket) {
            return None;
        }
        let takes_job = |worker: &Worker| {
            let recycle_calls = self.settings.recycle_calls;
            // Beyond their limit, jobs can only wait behind others, at a worker whose slots they all have.
            (!is_over_limit || worker.jobs >= worker.slots)
                && (recycle_calls == 0 || worker.calls + (worker.running() as u64) < recycle_calls)
        };
        let busy = workers
            .filter(|(_, worker)| worker.accepts_prefetch(tool) && (!is_job || takes_job(worker)))
            .filter_map(|(index, worker)| Some((rank(worker)?, worker.running.len(), index)));
        busy.min().map(|(.., index)| index)
    }

    /// The index of the worker that has the first link of a call's chain, if it can take the call too.
    fn worker_of_chain(&self, ticket: &Ticket, now: Instant) -> Option<usize> {
        let link = ticket.call.link?;
        let (_, key) = self.chains.iter().find(|(chain, _)| *chain == link.chain)?;
        self.workers.iter().position(|worker| {
            worker.key() == *key
                && worker.standing(now).obstacle().is_none()
                && worker.accepts_links()
                && worker.accepts_size(ticket.bytes)
        })
    }

    pub(super) fn assign(&mut self, index: usize, key: CallKey, mut ticket: Ticket, now: Instant) {
        let quick = self.is_quick(&ticket);
        self.jobs_are_starved &= !ticket.is_job();
        self.effects.granted.extend(ticket.on_assigned.take());
        if let ResultSender::Slot(granted) = &mut ticket.reply {
            self.effects.granted.extend(granted.take());
        } else {
            self.send_to(index, key, &mut ticket, now);
        }
        let worker = &mut self.workers[index];
        worker.calls_assigned += 1;
        let held = HeldCall {
            single_thread: worker.is_single_thread(ticket.call.tool()),
            may_wait: ticket.may_wait_in_slot(),
            ticket,
            order: worker.calls_assigned,
            assigned: now,
            sent: false,
            quick,
            cancelled: false,
            overdue: false,
            recalled: false,
            chunk_credits: worker.connection.settings.chunk_credits,
            append_sink: None,
        };
        worker.add(key, held);
    }

    /// Let the writer of a worker send a call, and record the assignment.
    fn send_to(&mut self, index: usize, key: CallKey, ticket: &mut Ticket, now: Instant) {
        let queue_time = now.saturating_duration_since(ticket.admitted);
        self.effects.queue_times.push(queue_time);
        self.record_call(index, ticket.call.tool(), now);
        let worker = &mut self.workers[index];
        if let Some(link) = ticket.call.link.filter(|link| link.number == 1) {
            self.chains.push_front((link.chain, worker.key()));
            self.chains.truncate(CHAINS_MAX);
        }
        if let Some(job) = &ticket.call.job {
            ticket.deadline = job.begin(now);
        }
        if let Some(reads) = &ticket.call.reads {
            reads.set_worker(None, worker.label(ticket.call.tool()));
        }
        if let Some(assignment) = &ticket.call.assignment {
            assignment.set(Assigned {
                node: None,
                pool: self.settings.name.clone(),
                label: worker.label(ticket.call.tool()),
                queued_us: u64::try_from(queue_time.as_micros()).unwrap_or(u64::MAX),
            });
        }
        if events::listened() {
            self.effects.dispatched.push(Dispatched {
                queue_time,
                context: ticket.context(|tool| worker.label(tool)),
                correlation_id: ticket.call.correlation_id.clone(),
            });
        }
        if worker.unsent.is_empty() {
            self.effects.wake.push(worker.connection.clone());
        }
        worker.unsent.push_back(key);
    }

    /// Whether work waits inside any worker.
    pub(crate) fn has_prefetched(&self) -> bool {
        self.workers.iter().any(Worker::has_prefetched)
    }

    /// Recall the prefetched work of stalled workers. Returns whether any worker has prefetched work.
    pub(crate) fn recall_from_stalled(&mut self, now: Instant) -> bool {
        for worker in &mut self.workers {
            // At each check, because a call can be recalled only after it was sent.
            if worker.check_stall(now) && worker.recall(worker.prefetched()) {
                self.effects.wake.push(worker.connection.clone());
            }
        }
        self.has_prefetched()
    }

    /// Recall the work that can't begin because its worker's event loop is blocked, unless it has nowhere else to go.
    pub(super) fn recall_from_blocked(&mut self, now: Instant) {
        for index in 0..self.workers.len() {
            let worker = &self.workers[index];
            if worker.blocked_tools.is_empty() {
                continue;
            }
            let is_blocked = |held: &HeldCall| {
                let standing = self.standing(worker, &self.need_of(&held.ticket, now));
                !held.recalled && standing == Standing::Unusable(Obstacle::Blocked)
            };
            let blocked = worker.running.iter().filter(|(_, held)| is_blocked(held));
            let keys = blocked.map(|(key, _)| *key).collect();
            let worker = &mut self.workers[index];
            if worker.recall(keys) {
                self.effects.wake.push(worker.connection.clone());
            }
        }
    }

    /// Recall the links of a chain that wait at a worker.
    pub(crate) fn recall_links(&mut self, chain: u64) {
        for worker in &mut self.workers {
            let is_link =
                |held: &HeldCall| held.ticket.call.link.is_some_and(|it| it.chain == chain);
            let links = worker.running.iter().filter(|(_, held)| is_link(held));
            if worker.recall(links.map(|(key, _)| *key).collect()) {
                self.effects.wake.push(worker.connection.clone());
            }
        }
    }

    /// The waiting calls that may move to another node, oldest first, with their tools.
    pub(crate) fn movable(&self) -> impl Iterator<Item = (CallKey, &str)> {
        self.waiting
            .iter()
            .filter(|(_, it)| it.call.may_move && (!it.is_stream() || it.on_assigned.is_some()))
            .map(|(key, ticket)| (*key, ticket.call.tool()))
    }

    /// Refuse the calls whose turn is next, and for whose tools other nodes have `free_slots`. Others would only lose their place.
    pub(crate) fn give_back(&mut self, free_slots: impl Fn(&str) -> usize) {
        let (mut keys, mut calls) = (Vec::new(), Vec::from_iter(self.movable()));
        if self.patience.is_some() {
            calls.reverse();
        }
        for (key, tool) in calls {
            if keys.len() < free_slots(tool) {
                keys.push(key);
            }
        }
        for key in keys {
            let pool = self.settings.name.clone();
            let ticket = self.remove_waiting(key).expect("it was found");
            self.refuse(ticket, CallError::NoneFree { pool });
        }
    }
}
