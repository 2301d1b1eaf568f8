//! The model of one pool, for a caller that owns the clock and the job log.

use snakepit_proto::capacity::JobCapacity;

use super::*;
pub use super::{Answer, FOREVER, TOOLS, Tool, Work};
use crate::call::Load;

/// How long a reservation waits for its slot.
pub const RESERVATION_TIMEOUT: Duration = crate::state::JOB_WAIT_MAX;

/// A pool with fake workers. Call [`Node::advance`] before and after each change.
pub struct Node(World);

impl Node {
    /// A pool whose workers start at `now`.
    pub fn new(seed: u64, size: usize, slots: u32, now: Instant) -> Self {
        Self(World::starting_at(now, seed, size, slots, false))
    }

    /// Run everything that is due by `now`. Returns the time of the next event.
    pub fn advance(&mut self, now: Instant) -> Instant {
        let next = |world: &World| world.events.first_key_value().unwrap().0.0;
        while next(&self.0) <= now {
            self.0.step();
        }
        self.0.now = now;
        self.0.react();
        next(&self.0)
    }

    /// Admit a call. Returns its key and its answer.
    pub fn call(&mut self, call: ToolCall, work: Work) -> Result<(u64, Answer), CallError> {
        let key = self.0.new_key();
        Ok((key, self.0.admit(key, call, work)?))
    }

    /// The caller of a call or an attempt has gone.
    pub fn cancel(&mut self, key: u64) {
        self.0.cancel(key, false);
    }

    /// When the function of a call or an attempt began.
    pub fn begun(&self, key: u64) -> Option<Instant> {
        self.0.begun.get(&key).copied()
    }

    /// From now on, the calls of [`Tool::Slow`] in a worker share one CPU, and delay all its results.
    pub fn share_cpu(&mut self) {
        self.0.shares_cpu = true;
    }

    pub fn restart_workers(&mut self) {
        self.0.restart_workers();
    }

    pub fn load(&self, node: u64, tool: &str) -> Option<Load> {
        self.0
            .state
            .load(node, crate::PoolKind::Managed, tool, self.0.now)
    }

    pub fn quick_wait(&self, tool: &str) -> Option<Duration> {
        self.0.state.quick_wait(tool)
    }

    pub fn give_back(&mut self, free_slots: impl Fn(&str) -> usize) {
        self.0.state.give_back(free_slots);
    }

    /// Whether a worker could start any call or job now.
    pub fn has_idle_slot(&self) -> bool {
        let is_idle = |worker: &Worker| worker.free() > 0 && !worker.is_worn_out();
        self.0.state.ready().any(is_idle) && self.0.state.open_circuits(self.0.now).count() == 0
    }

    /// Since when the oldest call in the queue has waited.
    pub fn waiting_since(&self) -> Option<Instant> {
        let calls = self.0.state.waiting.values().filter(|it| !it.is_job());
        calls.map(|ticket| ticket.admitted).min()
    }

    /// The number of slots for jobs, and the tools whose jobs could start soon.
    pub fn job_offer(&self) -> (usize, Vec<(String, u32)>) {
        let (state, now) = (&self.0.state, self.0.now);
        (state.offered_job_slots(now), state.job_tools(now))
    }

    pub fn job_capacity(&self) -> Option<JobCapacity> {
        self.0.state.job_capacity(self.0.now)
    }

    pub fn has_free_job_slot(&self) -> bool {
        self.0.state.has_free_job_slot(self.0.now)
    }

    pub fn job_count(&self) -> usize {
        self.0.state.job_count()
    }

    pub fn unstarted_jobs(&self) -> Vec<String> {
        self.0.state.unstarted_jobs()
    }

    /// Reserve capacity for a job. Returns the key of the reservation, and what grants it.
    pub fn reserve(
        &mut self,
        id: String,
        work: Work,
        terms: JobTerms,
    ) -> (u64, oneshot::Receiver<()>) {
        let world = &mut self.0;
        let key = world.new_key();
        let key = world.state.key_for_job(key);
        let (sender, granted) = oneshot::channel();
        let (call, reply) = (
            job_call(key, id, work, terms),
            ResultSender::Slot(Some(sender)),
        );
        let ticket = Ticket::new(call, reply, &world.state.settings, world.now);
        world.state.reserve(key, ticket, world.now);
        (key, granted)
    }

    pub fn free_slot(&mut self, key: u64, id: &str) {
        self.0.state.free_slot(key, id, self.0.now);
    }

    pub fn release(&mut self, key: u64) {
        self.0.state.release(key, self.0.now);
    }

    /// Run a job in its reservation.
    pub fn run_job(
        &mut self,
        key: u64,
        id: String,
        work: Work,
        terms: JobTerms,
    ) -> (Arc<JobAttempt>, Answer) {
        let call = job_call(key, id, work, terms);
        self.0.attempts.insert(key);
        (
            call.job.clone().unwrap(),
            self.0.admit(key, call, work).unwrap(),
        )
    }
}
