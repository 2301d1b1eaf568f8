//! How many jobs a pool of this node takes. A claim takes longer than a quick tool, so the pool takes several quick jobs
//! for each slot.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_proto::peer::{FindJobsRequest, OfferedTool};
use tokio::sync::{Notify, Semaphore};

use super::SLOT_SHARES;
use super::workers::PoolOffer;
use crate::runtime::lock;

/// Tools that take longer on average need a whole slot.
const QUICK_MAX: Duration = Duration::from_millis(8);

/// The slots of one pool.
pub(super) struct Slots {
    state: Mutex<State>,
    free: Semaphore,
    has_room: Notify,
    /// Notified when the offer changes.
    pub(super) changed: Notify,
}

#[derive(Default)]
struct State {
    offer: Option<PoolOffer>,
    /// The shares of all jobs from their suggestion to the end of their run.
    taken: u32,
    /// Slots that the pool has lost while they were in use.
    owed: usize,
    /// The average time of a run, for tools whose last job was repeatable.
    times: BTreeMap<String, Duration>,
}

impl State {
    fn slots(&self) -> u32 {
        self.offer.as_ref().map_or(0, |offer| offer.slots)
    }

    fn request(&self, node_id: u64) -> Option<FindJobsRequest> {
        let offer = self.offer.as_ref()?;
        let room = offer.slots.saturating_mul(SLOT_SHARES);
        let room = room.saturating_sub(self.taken);
        if room < SLOT_SHARES / 2 || offer.tools.is_empty() {
            return None;
        }
        let tools = offer.tools.iter().map(|tool| OfferedTool {
            name: tool.name.clone(),
            is_default: tool.is_default,
            running_max: tool.running_max,
            shares: match self.times.get(&tool.name) {
                // A job that is claimed ahead would keep others from running.
                Some(time) if *time <= QUICK_MAX && tool.running_max == 0 => {
                    time.as_millis() as u32 + 1
                }
                _ => SLOT_SHARES,
            },
        });
        Some(FindJobsRequest {
            node_id,
            pool: offer.name.clone(),
            tools: tools.collect(),
            room,
        })
    }
}

impl Slots {
    pub(super) fn new() -> Self {
        Self {
            state: Mutex::default(),
            free: Semaphore::new(0),
            has_room: Notify::new(),
            changed: Notify::new(),
        }
    }

    /// Set what the pool offers; `None` if it takes no jobs.
    pub(super) fn set_offer(&self, offer: Option<PoolOffer>) {
        let mut state = lock(&self.state);
        if state.offer == offer {
            return;
        }
        if let Some(offer) = &offer {
            let is_offered = |name: &String| offer.tools.iter().any(|tool| tool.name == *name);
            state.times.retain(|name, _| is_offered(name));
        }
        let before = state.slots();
        state.offer = offer;
        let lost = before.saturating_sub(state.slots()) as usize;
        state.owed += lost - self.free.forget_permits(lost);
        let gained = state.slots().saturating_sub(before) as usize;
        self.add_free(&mut state, gained);
        self.changed.notify_one();
        self.has_room.notify_one();
    }

    fn add_free(&self, state: &mut State, slots: usize) {
        let repaid = slots.min(state.owed);
        state.owed -= repaid;
        self.free.add_permits(slots - repaid);
    }

    /// Whether the pool neither takes nor has jobs.
    pub(super) fn is_unused(&self) -> bool {
        let state = lock(&self.state);
        state.offer.is_none() && state.taken == 0
    }

    /// Wait until the pool has room, and return the request for jobs that fill it. Only one task may wait.
    pub(super) async fn request(&self, node_id: u64) -> FindJobsRequest {
        loop {
            let request = lock(&self.state).request(node_id);
            match request {
                Some(request) => return request,
                None => self.has_room.notified().await,
            }
        }
    }

    /// Take room for a job.
    pub(super) fn take(self: &Arc<Self>, shares: u32) -> Room {
        lock(&self.state).taken += shares;
        Room {
            slots: self.clone(),
            shares,
            has_slot: false,
        }
    }

    /// Record how long a tool has run; `None` if its jobs must not be claimed ahead.
    fn record_time(&self, tool: &str, time: Option<Duration>) {
        let times = &mut lock(&self.state).times;
        match (time, times.get_mut(tool)) {
            (Some(time), Some(average)) => *average = (*average * 3 + time) / 4,
            (Some(time), None) => drop(times.insert(tool.to_owned(), time)),
            (None, _) => drop(times.remove(tool)),
        }
    }
}

/// The room that one job takes in its pool.
pub(super) struct Room {
    slots: Arc<Slots>,
    shares: u32,
    has_slot: bool,
}

impl Room {
    /// Whether the job is expected to be quick.
    pub(super) fn is_quick(&self) -> bool {
        self.shares < SLOT_SHARES
    }

    /// Take the room of a whole slot.
    pub(super) fn widen(&mut self) {
        lock(&self.slots.state).taken += SLOT_SHARES - self.shares;
        self.shares = SLOT_SHARES;
    }

    /// See [`Slots::record_time`].
    pub(super) fn record_time(&self, tool: &str, time: Option<Duration>) {
        self.slots.record_time(tool, time);
    }

    /// Wait until the job has a slot to run in. Jobs get them in the order in which they wait.
    pub(super) async fn slot(&mut self) {
        if !self.has_slot
            && let Ok(permit) = self.slots.free.acquire().await
        {
            permit.forget();
            self.has_slot = true;
        }
    }

    /// Leave the room and the slot to other jobs.
    pub(super) fn leave(&mut self) {
        let mut state = lock(&self.slots.state);
        state.taken -= std::mem::take(&mut self.shares);
        let slots = usize::from(std::mem::take(&mut self.has_slot));
        self.slots.add_free(&mut state, slots);
        self.slots.has_room.notify_one();
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.leave();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::ToolOffer;

    fn offer(slots: u32) -> Option<PoolOffer> {
        let tool = |(name, running_max): (&str, u32)| ToolOffer {
            name: name.into(),
            is_default: true,
            running_max,
        };
        Some(PoolOffer {
            name: "default".into(),
            slots,
            tools: [("free", 0), ("limited", 3)].map(tool).into(),
        })
    }

    #[test]
    fn only_quick_repeatable_tools_without_a_limit_are_claimed_ahead() {
        let slots = Slots::new();
        slots.set_offer(offer(1));
        let shares = || {
            let tools = slots.request(1).now_or_never().unwrap().tools;
            (tools[0].shares, tools[1].shares)
        };
        assert_eq!(shares(), (32, 32));
        for tool in ["free", "limited"] {
            slots.record_time(tool, Some(Duration::from_micros(300)));
        }
        assert_eq!(shares(), (1, 32));
        slots.record_time("free", Some(Duration::from_millis(50)));
        assert_eq!(shares(), (32, 32));
        slots.record_time("free", None);
        slots.record_time("free", Some(Duration::from_micros(2_500)));
        assert_eq!(shares(), (3, 32));
    }

    #[test]
    fn slots_that_are_lost_in_use_do_not_return() {
        let slots = Arc::new(Slots::new());
        slots.set_offer(offer(2));
        let [mut first, mut second, mut third] = [32, 32, 1].map(|shares| slots.take(shares));
        assert!(first.slot().now_or_never().is_some() && second.slot().now_or_never().is_some());
        assert!(slots.request(1).now_or_never().is_none());

        slots.set_offer(offer(1));
        drop(first);
        assert!(third.slot().now_or_never().is_none());
        drop(second);
        assert!(third.slot().now_or_never().is_some());
        assert_eq!(slots.request(1).now_or_never().unwrap().room, 31);
        third.widen();
        assert!(slots.request(1).now_or_never().is_none());
    }
}
