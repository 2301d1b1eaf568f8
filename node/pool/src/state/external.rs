//! What the state knows only about external workers. The node can't replace them, so it works around those that are silent or
//! share their slots with other nodes, and keeps retired ones busy.

use std::time::Instant;

use snakepit_proto::bridge::ToolSpec;

use crate::connection::WorkerKey;
use crate::kind::PoolKind;
use crate::state::{State, Worker};

/// An external worker is silent after this many heartbeat intervals without a message.
const SILENT_INTERVALS: u32 = 2;

impl Worker {
    /// Whether it is connected to other nodes too. Such a worker is secondary everywhere until its first heartbeat.
    pub(super) fn has_several_streams(&self) -> bool {
        self.kind.is_external() && self.hello.is_secondary
    }

    /// Whether it takes its jobs from another stream.
    pub(crate) fn is_secondary(&self) -> bool {
        let at_first = self.has_several_streams();
        self.pulse.map_or(at_first, |pulse| pulse.is_secondary)
    }

    /// Whether it is external, and has missed heartbeats.
    pub(crate) fn is_silent(&self) -> bool {
        self.pulse.is_some_and(|pulse| pulse.is_overdue)
    }

    /// Whether its slots were full at its last heartbeat, which this node's own count may not show.
    pub(super) fn is_busy_elsewhere(&self) -> bool {
        self.pulse.is_some_and(|pulse| pulse.is_full)
    }

    /// Whether it is a fleet's, and must exit so that its platform replaces it.
    pub(crate) fn is_retiring(&self) -> bool {
        self.kind == PoolKind::Fleet && self.connection.retire_reason.initialized()
    }

    /// Drain a fleet's retired worker once its earlier work has ended. Its platform replaces it only after it has exited, so
    /// until then, draining would just idle its free slots.
    pub(super) fn drain_if_retired(&mut self) {
        if self.is_retiring() {
            let last = *self.retired_after.get_or_insert(self.calls_assigned);
            if self
                .running
                .values()
                .all(|it| it.overdue || it.order > last)
            {
                let _ = self.connection.drain_request.set(());
            }
        }
    }
}

impl State {
    /// Find the workers that have missed heartbeats. Their next heartbeat clears this.
    pub(crate) fn mark_silent(&mut self, now: Instant) {
        self.excuse_own_pause(now);
        for worker in &mut self.workers {
            let limit = worker.connection.settings.heartbeat_interval() * SILENT_INTERVALS;
            if let Some(pulse) = &mut worker.pulse {
                pulse.is_overdue |= now > worker.last_message + limit;
            }
        }
    }

    /// Whether all workers take their jobs from other nodes.
    pub(crate) fn takes_only_calls(&self) -> bool {
        !self.workers.is_empty() && self.workers.iter().all(Worker::is_secondary)
    }

    /// A worker wants to stop. It returns the work that has not begun, except streams, which can't leave this node any more.
    pub(crate) fn drain_and_recall(&mut self, key: WorkerKey, now: Instant) {
        self.drain(key, 0, now);
        if let Some(worker) = self.worker_mut(key) {
            let calls = worker.running.iter();
            let movable = calls.filter(|(_, held)| !held.ticket.is_stream());
            worker.recall(movable.map(|(key, _)| *key).collect());
        }
    }

    /// Set the tools of a fleet, unless it has workers here, which know better.
    pub(crate) fn remember_tools(&mut self, specs: &[ToolSpec]) {
        if self.workers.is_empty() {
            self.set_tools(specs.iter());
            self.started = true;
        }
    }
}
