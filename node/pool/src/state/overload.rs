//! Adaptive LIFO: the order of calls while their callers give up in the queue.
//!
//! In a queue that is longer than its callers' patience, the oldest call starts with almost no time left, so workers only
//! produce results that nobody receives. Once a caller has given up after mostly queueing, the newest call starts first,
//! until the queue is empty. A call that has clearly outwaited those callers is patient, and keeps its turn.
//!
//! The patience is measured rather than taken from deadlines, because callers who just disconnect have none.

use std::time::{Duration, Instant};

use crate::state::{CallKey, State, Ticket};

/// A shorter wait lowers the estimate of the patience by this fraction of the difference. A longer one replaces it, because
/// an estimate that is too low gives slots to calls that are about to be abandoned.
const DECAY_DIVISOR: u32 = 16;

impl Ticket {
    /// Whether it may start out of order.
    fn is_reorderable(&self) -> bool {
        !self.is_job() && self.call.link.is_none() && self.bound_to().is_empty()
    }
}

impl State {
    /// The caller of a call has timed out or disconnected. The call was queued for `queued`.
    pub(super) fn record_give_up(&mut self, ticket: &Ticket, queued: Duration, now: Instant) {
        let waited = now.saturating_duration_since(ticket.admitted);
        if ticket.is_reorderable() && queued > waited / 2 {
            let longest = self.patience.unwrap_or_default().max(waited);
            self.patience = Some(longest - (longest - waited) / DECAY_DIVISOR);
        }
    }

    /// The call that takes the turn of the `oldest` one, and the index of its worker. None if the turn stays.
    pub(super) fn overtaker(
        &self,
        oldest: CallKey,
        may_prefetch: bool,
        now: Instant,
    ) -> Option<(CallKey, usize)> {
        let (patience, ticket) = (self.patience?, &self.waiting[&oldest]);
        // Callers give up at slightly different times, but a patient call must get its turn before the queue's timeout.
        let spare = (ticket.queue_deadline - ticket.admitted).saturating_sub(patience);
        let margin = (spare / 2).clamp(patience / 32, patience / 4);
        if !ticket.is_reorderable() || now > ticket.admitted + patience + margin {
            return None;
        }
        let newest_first = self.waiting.range(oldest..).rev();
        newest_first
            .filter(|(_, ticket)| ticket.is_reorderable())
            .find_map(|(key, ticket)| Some((*key, self.choose_worker(ticket, may_prefetch, now)?)))
    }
}
