//! Fake worker processes, and their supervisor.

use std::collections::{BTreeSet, VecDeque};

use super::*;

/// How long a message from or to a worker takes.
const LATENCY: Duration = Duration::from_micros(100);
/// How long work may wait inside a worker. By then, the pool must have recalled it.
const PREFETCH_MAX: Duration = ms(100);
/// How long a computing thread keeps the GIL from the others.
const SWITCH_INTERVAL: Duration = ms(5);

/// The code of a worker. Only the new one declares that its tools may run again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Code {
    #[default]
    Old,
    New,
}

#[derive(Default)]
pub(super) struct Process {
    pub(super) code: Code,
    /// Whether its heartbeats get lost.
    is_mute: bool,
    /// Whether its event loop is blocked, so that no call of [`Tool::Wait`] begins.
    pub(super) is_blocked: bool,
    /// The calls that it was running when the pool retired it.
    earlier_work: Option<BTreeSet<u64>>,
    is_quarantine: bool,
    /// `None` while it imports.
    connection: Option<Arc<Connection>>,
    has_successor: bool,
    is_draining: bool,
    is_dead: bool,
    waiting: VecDeque<(u64, Instant)>,
    running: BTreeSet<u64>,
}

impl World {
    pub(super) fn start_process(
        &mut self,
        code: Code,
        is_quarantine: bool,
        replaces: Option<WorkerKey>,
    ) {
        let key = self.new_key();
        let process = Process {
            code,
            is_quarantine,
            ..Process::default()
        };
        self.processes.insert(key, process);
        self.after(self.import_time, move |world| world.connect(key, replaces));
    }

    fn connect(&mut self, key: WorkerKey, replaces: Option<WorkerKey>) {
        let (settings, names) = (
            self.state.settings.clone(),
            TOOLS.map(|tool| format!("{tool:?}")),
        );
        let code = self.processes[&key].code;
        let rate = snakepit_proto::bridge::Durable {
            rate_runs: self.rate,
            rate_window_ms: 1_000,
            ..Default::default()
        };
        let spec = |name: &String| ToolSpec {
            name: name.clone(),
            metadata: [("idempotent".into(), (code == Code::New).to_string())].into(),
            durable: (self.rate > 0 && name == "Slow").then_some(rate),
            ..Default::default()
        };
        let sync_tools = names
            .iter()
            .filter(|name| self.is_asyncio && *name != "Wait");
        let hello = worker_proto::Hello {
            slots: settings.slots,
            credits: settings.credits(),
            revision: 3,
            code: format!("{:012x}", code as u8),
            tools: names.iter().map(spec).collect(),
            single_thread_tools: sync_tools.cloned().collect(),
            ..Default::default()
        };
        let connection = Arc::new(Connection::new(key, settings));
        let mut worker = Worker::new(
            connection.clone(),
            self.state.kind,
            key.to_string(),
            hello,
            self.now,
        );
        let process = self.processes.get_mut(&key).unwrap();
        (worker.is_quarantine, process.connection) = (process.is_quarantine, Some(connection));
        self.state.add_worker(worker, self.now);
        if let Some(old) = replaces {
            self.state.drain(old, 0, self.now);
        }
    }

    /// Only a fleet's workers send them here, because the model has no watchdog that kills the others.
    pub(super) fn send_heartbeats(&mut self) {
        if self.state.kind != PoolKind::Fleet {
            return;
        }
        for (key, process) in self.processes.iter().filter(|(_, it)| !it.is_mute) {
            let beat = worker_proto::Heartbeat {
                blocked_tools: Vec::from_iter(process.is_blocked.then(|| "Wait".into())),
                ..Default::default()
            };
            self.state.handle_heartbeat(*key, &beat, self.now);
        }
        self.state.mark_silent(self.now);
    }

    pub(super) fn taint_a_worker(&mut self) {
        let index = self.random.random_range(0..=2 * self.state.workers.len());
        if let Some(worker) = self.state.workers.get_mut(index) {
            worker.tainted_until = Some(self.now + ms(3_000));
        }
    }

    /// For a while, a random worker loses its heartbeats, or has a blocked event loop.
    pub(super) fn make_unresponsive(&mut self) {
        if self.state.kind != PoolKind::Fleet || self.processes.is_empty() {
            return;
        }
        let index = self.random.random_range(0..self.processes.len());
        let (&key, process) = self.processes.iter_mut().nth(index).unwrap();
        if process.is_mute || process.is_blocked || self.state.worker_mut(key).is_none() {
            return;
        }
        process.is_mute = self.random.random_bool(0.5);
        self.set_blocked(key, true);
        let duration = self.up_to(9_000);
        self.after(duration, move |world| {
            world
                .processes
                .entry(key)
                .and_modify(|it| it.is_mute = false);
            world.set_blocked(key, false);
        });
    }

    /// Drain the workers with this code for good.
    #[cfg_attr(not(feature = "model"), expect(dead_code))]
    pub(super) fn remove_processes(&mut self, code: Code) {
        for (key, process) in self.processes.iter_mut().filter(|(_, it)| it.code == code) {
            process.has_successor = true;
            self.state.drain_and_recall(*key, self.now);
        }
    }

    /// Block or unblock a worker's event loop.
    fn set_blocked(&mut self, worker: WorkerKey, is_blocked: bool) {
        let Some(process) = self
            .processes
            .get_mut(&worker)
            .filter(|it| !it.is_mute && !it.is_dead)
        else {
            return;
        };
        process.is_blocked = is_blocked;
        for (key, since) in &mut process.waiting {
            if self.work[key].tool == Tool::Wait {
                *since = self.now;
            }
        }
        self.send_heartbeats();
        self.start_calls(worker);
    }

    /// Nothing replaces a fleet's worker before it exits, so it must not drain while its earlier work runs.
    fn supervise_in_fleet(&mut self, key: WorkerKey, connection: &Connection) {
        let Some(worker) = self.state.worker_mut(key).filter(|it| !it.draining) else {
            return;
        };
        let process = self.processes.get_mut(&key).unwrap();
        if connection.retire_reason.initialized() {
            let earlier = process
                .earlier_work
                .get_or_insert_with(|| process.running.clone());
            if connection.drain_request.initialized() {
                let is_running = |key| worker.running.get(key).is_some_and(|it| !it.overdue);
                assert!(
                    !earlier.iter().any(is_running),
                    "a retired worker drains too early"
                );
                self.state.drain(key, 0, self.now);
            }
        }
    }

    pub(super) fn restart_workers(&mut self) {
        for worker in &self.state.workers {
            worker.connection.retire(RetireReason::Asked);
        }
    }

    /// Kill and replace workers as the state asks, and start or stop the extra one.
    pub(super) fn supervise(&mut self) {
        let needs_quarantine = self.state.needs_quarantine(self.now);
        for key in self.processes.keys().copied().collect::<Vec<_>>() {
            let process = self.processes.get_mut(&key).unwrap();
            let Some(connection) = process.connection.clone() else {
                continue;
            };
            let (code, is_quarantine) = (process.code, process.is_quarantine);
            if connection.kill_reason.initialized() {
                self.end_process(key, false);
            } else if self.state.kind == PoolKind::Fleet {
                self.supervise_in_fleet(key, &connection);
            } else if process.has_successor {
                continue;
            } else if is_quarantine && !needs_quarantine {
                process.has_successor = true;
                self.state.drain(key, 0, self.now);
            } else if connection.retire_reason.initialized() {
                process.has_successor = true;
                self.start_process(code, is_quarantine, Some(key));
            }
        }
        let is_extra = |process: &Process| process.is_quarantine && !process.has_successor;
        if needs_quarantine && !self.processes.values().any(is_extra) {
            self.start_process(Code::Old, true, None);
        }
    }

    fn end_process(&mut self, key: WorkerKey, drained: bool) {
        let process = self.processes.get_mut(&key).unwrap();
        if std::mem::replace(&mut process.is_dead, true) {
            return;
        }
        process.running.clear();
        self.after(2 * LATENCY, move |world| {
            let process = world.processes.remove(&key).unwrap();
            world.state.remove_worker(key, drained, "died", world.now);
            if !process.has_successor && !process.is_quarantine {
                world.start_process(process.code, false, None);
            }
        });
    }

    pub(super) fn send_messages(&mut self) {
        for key in self
            .state
            .workers
            .iter()
            .map(Worker::key)
            .collect::<Vec<_>>()
        {
            while let Some(message) = self.state.next_message(key, self.now, &mut Vec::new()) {
                if let Message::Calls(calls) = &message {
                    calls
                        .calls
                        .iter()
                        .for_each(|it| self.check_may_get(key, it.sequence));
                }
                self.after(LATENCY, move |world| world.receive(key, message));
            }
        }
    }

    fn receive(&mut self, worker: WorkerKey, message: Message) {
        let Some(process) = self.processes.get_mut(&worker).filter(|it| !it.is_dead) else {
            return;
        };
        let mut stopped = Vec::new();
        match message {
            Message::Calls(calls) => process
                .waiting
                .extend(calls.calls.iter().map(|call| (call.sequence, self.now))),
            Message::Drain(_) => process.is_draining = true,
            Message::Cancel(cancel) => {
                for key in cancel.sequences {
                    if let Some(index) = process.waiting.iter().position(|(it, _)| *it == key) {
                        let (_, since) = process.waiting.remove(index).unwrap();
                        // A blocked worker keeps the calls that no other could take.
                        let is_kept = process.is_blocked && !self.attempts.contains(&key);
                        assert!(
                            is_kept || self.now - since < PREFETCH_MAX,
                            "a call was recalled late"
                        );
                        stopped.push((key, true));
                    } else if !cancel.unless_begun
                        && self.work[&key].tool == Tool::Wait
                        && process.running.remove(&key)
                    {
                        stopped.push((key, false));
                    }
                }
            }
            _ => {}
        }
        for (key, not_begun) in stopped {
            self.answer(worker, key, not_begun);
        }
        self.start_calls(worker);
    }

    fn answer(&mut self, worker: WorkerKey, key: u64, not_begun: bool) {
        let ran = self.begun.get(&key).map(|begun| self.now - *begun);
        let rejection = snakepit_proto::bridge::ToolError {
            details: [("stage".into(), "arguments".into())].into(),
            ..Default::default()
        };
        let result = worker_proto::Result {
            sequence: key,
            error: self.rejected.contains(&key).then_some(rejection),
            success: !not_begun && !self.raises(worker, key),
            not_begun,
            execution_time_us: ran.unwrap_or_default().as_micros() as u64,
            ..Default::default()
        };
        let lag = SWITCH_INTERVAL * self.computing(worker);
        self.after(LATENCY + lag, move |world| {
            world.state.handle_results(worker, vec![result], world.now)
        });
    }

    fn raises(&self, worker: WorkerKey, key: u64) -> bool {
        self.sick.contains(&worker)
            || self.bad_inputs.contains(&key)
            || self.rejected.contains(&key)
    }

    /// How many calls compete for the CPU of a worker.
    fn computing(&self, worker: WorkerKey) -> u32 {
        let running = self.processes[&worker].running.iter();
        running
            .filter(|key| self.shares_cpu && self.work[*key].tool == Tool::Slow)
            .count() as u32
    }

    fn start_calls(&mut self, worker: WorkerKey) {
        loop {
            let process = &self.processes[&worker];
            let is_sync = |key: &u64| self.is_asyncio && self.work[key].tool != Tool::Wait;
            let can_start = |(key, _): &(u64, Instant)| {
                process.running.len() < self.state.settings.slots as usize
                    && !(process.is_blocked && self.work[key].tool == Tool::Wait)
                    && !(is_sync(key) && process.running.iter().any(is_sync))
            };
            let Some(index) = process.waiting.iter().position(can_start) else {
                if process.is_draining && process.running.is_empty() && process.waiting.is_empty() {
                    self.end_process(worker, true);
                }
                return;
            };
            let process = self.processes.get_mut(&worker).unwrap();
            let (key, since) = process.waiting.remove(index).unwrap();
            assert!(
                self.now - since < PREFETCH_MAX,
                "a call has waited inside a worker"
            );
            process.running.insert(key);
            assert!(
                self.begun.insert(key, self.now).is_none(),
                "a call runs twice"
            );
            self.check_exclusive(key);
            let duration = match self.raises(worker, key) {
                true => LATENCY,
                false => self.work[&key].duration * self.computing(worker).max(1),
            };
            self.after(duration, move |world| world.finish(worker, key));
        }
    }

    /// The functions of exclusive jobs never overlap.
    fn check_exclusive(&self, key: u64) {
        let is_exclusive =
            |key: &&u64| self.work[key].tool == Tool::Exclusive && self.attempts.contains(key);
        let running = self.processes.values().flat_map(|process| &process.running);
        assert!(
            !is_exclusive(&&key) || running.filter(is_exclusive).count() == 1,
            "exclusive jobs overlap"
        );
    }

    fn finish(&mut self, worker: WorkerKey, key: u64) {
        let process = self.processes.get_mut(&worker);
        if !process.is_some_and(|process| process.running.remove(&key)) {
            return;
        }
        if self.work[&key].crashes {
            self.crashes += 1;
            return self.end_process(worker, false);
        }
        self.answer(worker, key, false);
        self.start_calls(worker);
    }
}
