//! The model of one pool, for a caller that owns the clock and the job log.

use snakepit_proto::capacity::JobCapacity;

use super::*;
pub use super::{Answer, Code, FOREVER, TOOLS, Tool, Work};
use crate::call::Load;

/// How long a reservation waits for its slot.
pub const RESERVATION_TIMEOUT: Duration = crate::state::JOB_WAIT_MAX;

/// A pool with fake workers. Call [`Node::advance`] before and after each change.
pub struct Node(World);

impl Node {
    /// A pool whose workers start at `now`, one for each of `codes`.
    pub fn new(seed: u64, kind: PoolKind, codes: &[Code], slots: u32, now: Instant) -> Self {
        Self(World::starting_at(now, seed, kind, codes, slots))
    }

    /// Limit [`Tool::Slow`] to this many runs per second, before the workers have started.
    pub fn set_rate(&mut self, runs: u32) {
        self.0.rate = runs;
    }

    /// The id and the code of each version.
    pub fn versions(&self) -> Vec<(u64, Code)> {
        let versions = self.0.state.versions();
        versions
            .map(|it| (it.version, self.0.processes[&it.key()].code))
            .collect()
    }

    /// The platform removes the workers with this code.
    pub fn remove_workers(&mut self, code: Code) {
        self.0.remove_processes(code);
    }

    pub fn taint_a_worker(&mut self) {
        self.0.taint_a_worker();
    }

    pub fn make_unresponsive(&mut self) {
        self.0.make_unresponsive();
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
        self.0.state.load(node, tool, self.0.now)
    }

    pub fn quick_wait(&self, tool: &str) -> Option<Duration> {
        self.0.state.quick_wait(tool, self.0.now)
    }

    pub fn give_back(&mut self, free_slots: impl Fn(&str) -> usize) {
        self.0.state.give_back(free_slots);
    }

    /// Whether a worker could start any call or job now.
    pub fn has_idle_slot(&self) -> bool {
        let (world, state) = (&self.0, &self.0.state);
        let is_idle =
            |worker: &Worker| world.could_start(worker, Tool::Wait) && !worker.is_worn_out();
        state.workers.iter().any(is_idle)
            && state
                .specs()
                .all(|it| !state.is_circuit_open(&it.name, world.now))
    }

    /// Since when the oldest call in the queue has waited.
    pub fn waiting_since(&self) -> Option<Instant> {
        let calls = self.0.state.waiting.values().filter(|it| !it.is_job());
        calls.map(|ticket| ticket.admitted).min()
    }

    pub fn job_rooms(&self) -> Vec<crate::JobRoom> {
        self.0.state.job_rooms(self.0.now).collect()
    }

    pub fn job_capacity(&self, version: u64) -> Option<JobCapacity> {
        self.0.state.job_capacity(version, self.0.now)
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

    pub fn free_slot(&mut self, key: u64, id: String, work: Work, terms: JobTerms) {
        let job = job_call(key, id, work, terms).job.unwrap();
        self.0.state.free_slot(key, &job, self.0.now);
    }

    /// Empty a worker for a job that must run alone.
    pub fn empty_worker(&mut self, id: String, work: Work, terms: JobTerms) {
        let call = job_call(0, id, work, terms);
        self.0.state.empty_worker_for(
            call.tool(),
            call.job.as_ref().unwrap(),
            Duration::ZERO,
            self.0.now,
        );
    }

    /// Stop that if the job is no longer ready.
    pub fn check_awaited_suspect(&mut self, is_ready: impl Fn(&str) -> bool) {
        if self
            .0
            .state
            .awaited_suspect(self.0.now)
            .is_some_and(|id| !is_ready(id))
        {
            self.0.state.stop_emptying(self.0.now);
        }
    }

    /// The worker will reject the arguments of the attempt in this reservation.
    pub fn reject(&mut self, key: u64) {
        self.0.rejected.insert(key);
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
