//! What the state knows only about external workers. The node can't replace them, so it works around those that are silent,
//! share their slots with other nodes, or run other code.

use std::collections::BTreeMap;
use std::time::Instant;

use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::peer::CodeVersion;

use crate::connection::WorkerKey;
use crate::state::{State, Worker};

/// An external worker is silent after this many heartbeat intervals without a message.
const SILENT_INTERVALS: u32 = 2;

impl Worker {
    /// Whether the node did not start the process.
    pub(super) fn is_external(&self) -> bool {
        !self.hello.offer.is_empty()
    }

    /// Whether it is external, and nobody would restart it.
    pub(super) fn is_of_offer(&self) -> bool {
        self.is_external() && !self.connection.settings.is_fleet()
    }

    /// Whether it takes its jobs from another stream.
    pub(crate) fn is_secondary(&self) -> bool {
        let at_first = self.is_external() && self.hello.is_secondary;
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

    /// Whether all workers are external, and draining or silent, so that any other node is the better choice for a call.
    pub(crate) fn has_lost_external_workers(&self) -> bool {
        let is_lost = |it: &Worker| it.is_external() && (it.draining || it.is_silent());
        !self.workers.is_empty() && self.workers.iter().all(is_lost)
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

    /// The external workers that take jobs here, and whose code is known.
    fn identified_workers(&self) -> impl Iterator<Item = &Worker> {
        self.job_workers()
            .filter(|worker| worker.is_external() && !worker.hello.code.is_empty())
    }

    /// The code identities of the external workers that take jobs here: those that have a tool, or with `None` all.
    pub(crate) fn codes<'a>(&'a self, tool: Option<&'a str>) -> impl Iterator<Item = &'a String> {
        self.identified_workers()
            .filter(move |worker| tool.is_none_or(|tool| worker.offers(tool)))
            .map(|worker| &worker.hello.code)
    }

    /// The same for other nodes. `tools` is the list in the report.
    pub(crate) fn code_versions(&self, tools: &[ToolSpec]) -> Vec<CodeVersion> {
        let by_code = self.identified_workers().map(|it| (&it.hello.code, it));
        let version = |(code, worker): (&String, &Worker)| {
            let missing = (0..).zip(tools).filter(|(_, it)| !worker.offers(&it.name));
            CodeVersion {
                code: code.clone(),
                missing_tools: missing.map(|(index, _)| index).collect(),
            }
        };
        BTreeMap::from_iter(by_code)
            .into_iter()
            .map(version)
            .collect()
    }

    /// Set the tools of a fleet, unless it has workers here, which know better.
    pub(crate) fn remember_tools(&mut self, specs: &[ToolSpec]) {
        if self.workers.is_empty() {
            self.set_tools(specs.iter());
            self.started = true;
        }
    }
}
