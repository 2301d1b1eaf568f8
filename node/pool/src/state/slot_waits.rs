//! A workflow may keep its slot through short waits, which saves a replay, but only while nothing else needs that slot.

use std::collections::HashMap;
use std::time::Instant;

use snakepit_proto::worker::Cancel;
use snakepit_proto::worker::to_worker::Message;

use crate::job::Demand;
use crate::state::State;

impl State {
    /// Whether other work waits for anything that an attempt of this tool holds.
    pub(crate) fn needs_slots_of(&self, tool: &str, demand: &Demand<'_>, now: Instant) -> bool {
        let is_full = self.usable_slots(tool, now).unwrap_or(0) == 0;
        // Without a queue, a call would be rejected before it could ask for the slot.
        let calls_wait =
            self.settings.queue_max == 0 || demand.pools_with_queues.contains(&self.settings.name);
        let jobs_wait = self.tools.keys().any(|it| (demand.has_ready_jobs)(it));
        let durable = self.spec(tool).and_then(|spec| spec.durable);
        let is_limited = durable.is_some_and(|it| it.running_max > 0);
        self.draining
            || demand.is_paused
            || !self.waiting.is_empty()
            || self.has_prefetched()
            || (is_full && calls_wait)
            || (jobs_wait && (is_full || self.is_short_of_job_slots(now)))
            || (is_limited && (demand.has_ready_jobs)(tool))
    }

    /// Ask the workflows whose slots are needed to suspend at their current or next wait. Each is asked once.
    pub(crate) fn reclaim_slots(&mut self, demand: &Demand<'_>, now: Instant) {
        for index in 0..self.workers.len() {
            let worker = &self.workers[index];
            let is_leaving = worker.draining
                || worker.is_emptying(now)
                || worker.connection.retire_reason.initialized();
            let mut needed_by_tool = HashMap::new();
            let mut keys = Vec::new();
            // A control message would overtake a call that wasn't sent yet.
            for (key, held) in worker
                .running
                .iter()
                .filter(|it| it.1.may_wait && it.1.sent)
            {
                let tool = held.ticket.call.tool();
                let is_needed = needed_by_tool
                    .entry(tool)
                    .or_insert_with(|| self.needs_slots_of(tool, demand, now));
                // A suspect keeps other suspects out of its worker.
                if *is_needed || is_leaving || held.ticket.group_max.is_some() {
                    keys.push(*key);
                }
            }
            if keys.is_empty() {
                continue;
            }
            let worker = &mut self.workers[index];
            for key in &keys {
                worker
                    .running
                    .entry(*key)
                    .and_modify(|it| it.may_wait = false);
            }
            worker.control.push_back(Message::Cancel(Cancel {
                suspend_at_wait: keys,
                ..Cancel::default()
            }));
            self.effects.wake.push(worker.connection.clone());
        }
    }
}
