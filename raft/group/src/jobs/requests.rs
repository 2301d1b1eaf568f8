//! Decides which requests for jobs a pool sends to the leader.
//!
//! A request has one limit for all its tools, and waits at the leader until there are jobs. So the tools share a request,
//! except that one with a limit of its own, from the pool's reserve or from the `pacer`, asks separately.

use std::collections::BTreeSet;

use snakepit_proto::peer::{FindJobsRequest, OfferedTool};

use super::workers::{Capacity, PoolOffer, ToolOffer};
use crate::job_leader::SLOT_SHARES;

/// The tool of a separate request, or `None` for the shared one.
pub(super) type RequestKey = Option<String>;

/// The tools in the pending requests of a pool.
#[derive(Default)]
pub(super) struct Requests {
    shared: BTreeSet<String>,
    separate: BTreeSet<String>,
}

impl Requests {
    /// Whether no further request could be sent, whatever the capacity is.
    pub(super) fn cover(&self, offer: &PoolOffer) -> bool {
        let is_pending =
            |it: &ToolOffer| self.shared.contains(&it.name) || self.separate.contains(&it.name);
        offer.tools.iter().all(is_pending)
    }

    /// The requests to send now. `paced_room` returns the limit of a tool that has a backlog.
    pub(super) fn open(
        &mut self,
        node_id: u64,
        offer: &PoolOffer,
        capacity: &Capacity,
        mut paced_room: impl FnMut(&ToolOffer) -> Option<u32>,
    ) -> Vec<(RequestKey, FindJobsRequest)> {
        let request = |tools, room| FindJobsRequest {
            node_id,
            pool: offer.name.clone(),
            tools,
            room,
        };
        // A backlog may appear while the request waits, and must not fill the pool at once.
        let shared_room = capacity
            .shares
            .min(capacity.pacing.map_or(u32::MAX, |it| it.floor));
        let (mut requests, mut shared) = (Vec::new(), Vec::new());
        for tool in offer
            .tools
            .iter()
            .filter(|it| !self.shared.contains(&it.name))
        {
            let name = &tool.name;
            let paced = paced_room(tool);
            let free = *capacity.large_tools.get(name).unwrap_or(&capacity.shares);
            let room = free.min(paced.unwrap_or(shared_room));
            // After its backlog, a tool rejoins the others without waiting for its last request.
            let may_share = paced.is_none() || !self.separate.contains(name);
            if room == shared_room && self.shared.is_empty() && may_share {
                shared.push(offered(tool, capacity));
            } else if room > 0 && self.separate.insert(name.clone()) {
                requests.push((
                    Some(name.clone()),
                    request(vec![offered(tool, capacity)], room),
                ));
            }
        }
        if !shared.is_empty() {
            self.shared = shared.iter().map(|tool| tool.name.clone()).collect();
            requests.push((None, request(shared, shared_room)));
        }
        requests
    }

    /// A request has ended, and its jobs have their reservations.
    pub(super) fn close(&mut self, key: RequestKey) {
        match key {
            Some(tool) => _ = self.separate.remove(&tool),
            None => self.shared.clear(),
        }
    }
}

fn offered(tool: &ToolOffer, capacity: &Capacity) -> OfferedTool {
    OfferedTool {
        name: tool.name.clone(),
        is_default: tool.is_default,
        running_max: tool.running_max,
        rate_runs: tool.rate.map_or(0, |rate| rate.runs),
        rate_window_ms: tool.rate.map_or(0, |rate| rate.window_ms),
        shares: *capacity.quick_tools.get(&tool.name).unwrap_or(&SLOT_SHARES),
    }
}
