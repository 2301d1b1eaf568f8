//! Fake worker processes, and their supervisor.

use std::collections::{BTreeSet, VecDeque};

use super::*;

/// How long a message from or to a worker takes.
const LATENCY: Duration = Duration::from_micros(100);
/// How long work may wait inside a worker. By then, the pool must have recalled it.
const PREFETCH_MAX: Duration = ms(100);
/// How long a computing thread keeps the GIL from the others.
const SWITCH_INTERVAL: Duration = ms(5);

#[derive(Default)]
pub(super) struct Process {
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
    pub(super) fn start_process(&mut self, is_quarantine: bool, replaces: Option<WorkerKey>) {
        let key = self.new_key();
        let process = Process {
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
        let spec = |name: &String| ToolSpec {
            name: name.clone(),
            ..Default::default()
        };
        let sync_tools = names
            .iter()
            .filter(|name| self.is_asyncio && *name != "Wait");
        let hello = worker_proto::Hello {
            slots: settings.slots,
            credits: settings.credits(),
            revision: 3,
            tools: names.iter().map(spec).collect(),
            single_thread_tools: sync_tools.cloned().collect(),
            ..Default::default()
        };
        let connection = Arc::new(Connection::new(key, settings));
        let mut worker = Worker::new(connection.clone(), key.to_string(), hello, self.now);
        let process = self.processes.get_mut(&key).unwrap();
        (worker.is_quarantine, process.connection) = (process.is_quarantine, Some(connection));
        self.state.add_worker(worker, self.now);
        if let Some(old) = replaces {
            self.state.drain(old, 0, self.now);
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
            let is_quarantine = process.is_quarantine;
            if connection.kill_reason.initialized() {
                self.end_process(key, false);
            } else if process.has_successor {
                continue;
            } else if is_quarantine && !needs_quarantine {
                process.has_successor = true;
                self.state.drain(key, 0, self.now);
            } else if connection.retire_reason.initialized() {
                process.has_successor = true;
                self.start_process(is_quarantine, Some(key));
            }
        }
        let is_extra = |process: &Process| process.is_quarantine && !process.has_successor;
        if needs_quarantine && !self.processes.values().any(is_extra) {
            self.start_process(true, None);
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
                world.start_process(false, None);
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
                        assert!(self.now - since < PREFETCH_MAX, "a call was recalled late");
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
        let result = worker_proto::Result {
            sequence: key,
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
        self.sick.contains(&worker) || self.bad_inputs.contains(&key)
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
                    && !(is_sync(key) && process.running.iter().any(is_sync))
            };
            let Some(index) = process.waiting.iter().position(can_start) else {
                if process.is_draining && process.running.is_empty() {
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
