//! What must hold for every worker. These checks use what the model knows about its processes, not their standing.

use super::*;

impl World {
    /// Whether a worker would begin a call of a tool that it gets now, and nothing entitles it to stay idle.
    pub(super) fn could_start(&self, worker: &Worker, tool: Tool) -> bool {
        let process = &self.processes[&worker.key()];
        let calls = || worker.running.values().map(|it| &it.ticket);
        let is_dying = worker.draining || worker.connection.kill_reason.initialized();
        let is_set_aside = worker.is_quarantine
            || worker.is_emptying(self.now)
            || calls().any(|it| it.group_max == Some(0));
        let is_unresponsive = worker.is_silent() || (tool == Tool::Wait && process.is_blocked);
        let lacks_thread =
            self.is_asyncio && tool != Tool::Wait && calls().any(|it| it.call.tool() != "Wait");
        !(is_dying || is_set_aside || is_unresponsive || lacks_thread)
            && worker.running.len() < worker.slots
    }

    /// No call waits in the pool while a worker could start it. A failing worker is passed over only once the tool has
    /// succeeded in another.
    pub(super) fn check_no_slot_is_idle(&self) {
        let is_free = |worker: &&Worker| worker.running.len() < worker.slots;
        for worker in self.state.workers.iter().filter(is_free) {
            let mut calls = self.state.waiting.iter().filter(|(_, it)| !it.is_job());
            let idle_beside = calls.find(|(key, ticket)| {
                let streak = worker.failing_streak(ticket.call.tool());
                self.could_start(worker, self.work[key].tool)
                    && !streak.is_some_and(|it| it.is_confirmed(FOREVER, self.now))
            });
            assert!(
                idle_beside.is_none(),
                "a call waits while {} is idle",
                worker.id
            );
        }
    }

    /// If the pool has reported a free slot, a new call must have found one.
    pub(super) fn check_starts_at_once(&self, key: u64) {
        let mut workers = self.state.workers.iter();
        let worker = workers.find(|it| it.running.contains_key(&key));
        let worker = worker.expect("a call waits although its pool reports a free slot");
        let is_blocked =
            self.work[&key].tool == Tool::Wait && self.processes[&worker.key()].is_blocked;
        assert!(worker.running.len() <= worker.slots && !worker.is_silent() && !is_blocked);
    }

    /// A worker gets only attempts that were claimed with its version's rules, and none while it is silent.
    pub(super) fn check_may_get(&self, worker: WorkerKey, key: u64) {
        let mut workers = self.state.workers.iter();
        let worker = workers.find(|it| it.key() == worker).unwrap();
        if let Some(job) = worker.running[&key].ticket.job() {
            assert_eq!(
                job.terms.version, worker.version,
                "a job runs under another version's rules"
            );
            assert!(!worker.is_silent(), "a silent worker gets a job");
        }
    }
}
