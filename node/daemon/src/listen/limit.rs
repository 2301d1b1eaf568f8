//! Limits a listener's connections. Identified callers share the limit through a [`Quota`]. A few extra connections may
//! wait to authenticate, and beyond that the oldest of them is evicted. Neither anonymous callers nor a single user can
//! therefore lock others out.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio_util::sync::{CancellationToken, DropGuard};

use crate::locks::Locked as _;
use crate::quota::{Quota, QuotaPermit};
use crate::tasks;

/// A listener allows a reserve of extra connections: an eighth of its limit, but at most this many. There are two
/// reserves of this size: one so that no user can take every slot, and one for callers that aren't identified yet.
const RESERVE_MAX: usize = 64;

/// Counts a listener's connections.
#[derive(Debug)]
pub(super) struct ConnectionLimit {
    connections_max: usize,
    /// How many unidentified connections are always allowed.
    reserve: usize,
    user_quota: Arc<Quota>,
    /// How often an identified caller was refused a slot.
    refused: AtomicU64,
    slots: Mutex<Slots>,
}

#[derive(Debug, Default)]
struct Slots {
    /// Open connections, not counting those being evicted.
    open_count: usize,
    /// Connections accepted so far.
    accepted_count: u64,
    /// Unidentified connections, oldest first. Cancelling a token evicts its connection.
    evictable: BTreeMap<u64, CancellationToken>,
}

impl ConnectionLimit {
    pub(super) fn new(connections_max: usize) -> Arc<Self> {
        let reserve = connections_max.div_ceil(8).min(RESERVE_MAX);
        Arc::new(Self {
            connections_max,
            reserve,
            user_quota: Quota::with_reserve(connections_max, reserve),
            refused: AtomicU64::new(0),
            slots: Mutex::default(),
        })
    }

    /// Takes a slot for a new connection, evicting the oldest unidentified one if necessary.
    pub(super) fn acquire(self: &Arc<Self>) -> Slot {
        let mut slots = self.slots.locked();
        if slots.open_count < self.connections_max || slots.evictable.len() < self.reserve {
            slots.open_count += 1;
        } else if let Some((_, oldest)) = slots.evictable.pop_first() {
            // The new connection takes over its slot.
            oldest.cancel();
        }
        slots.accepted_count += 1;
        let number = slots.accepted_count;
        let evicted = CancellationToken::new();
        slots.evictable.insert(number, evicted.clone());
        Slot {
            limit: self.clone(),
            number,
            evicted,
            permit: Mutex::default(),
            ended: CancellationToken::new().drop_guard(),
        }
    }

    fn report_refusal(&self, user: &str) {
        let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
        // Clients reconnect immediately, so logging every refusal would flood the log.
        if refused.is_power_of_two() {
            tracing::warn!(user, refused, "too many connections; rejecting new ones");
        }
    }
}

/// One connection's slot, which is released when dropped.
#[derive(Debug)]
pub(super) struct Slot {
    limit: Arc<ConnectionLimit>,
    number: u64,
    evicted: CancellationToken,
    /// `None` while the connection can be evicted.
    permit: Mutex<Option<QuotaPermit>>,
    /// Cancelled when the connection ends.
    ended: DropGuard,
}

impl Slot {
    /// Claims the slot for a user, which protects it from eviction. `user` is empty if the caller needs no token; a
    /// later request with a token can then still claim the slot for its user.
    ///
    /// Returns `Some(true)` for a new claim, `Some(false)` if an earlier claim stands, and `None` if the user is over
    /// quota.
    pub(super) fn claim(&self, user: &str) -> Option<bool> {
        let mut permit = self.permit.locked();
        if (permit.as_ref()).is_some_and(|permit| user.is_empty() || !permit.user.is_empty()) {
            return Some(false);
        }
        // Release the old permit first, so that the slot isn't counted twice.
        *permit = None;
        *permit = self.limit.user_quota.try_acquire(user);
        self.set_evictable(permit.is_none());
        permit.is_some().then_some(true)
    }

    fn set_evictable(&self, is_evictable: bool) {
        let mut slots = self.limit.slots.locked();
        match is_evictable && !self.evicted.is_cancelled() {
            true => slots.evictable.insert(self.number, self.evicted.clone()),
            false => slots.evictable.remove(&self.number),
        };
    }

    /// Makes the slot evictable again, because its caller has lost access.
    fn release(&self) {
        let mut permit = self.permit.locked();
        *permit = None;
        self.set_evictable(true);
    }

    /// Claims the slot for a user until `access_lost`. Returns false if the user is over quota.
    pub(super) fn claim_until(
        self: &Arc<Self>,
        user: &str,
        access_lost: impl Future + Send + 'static,
    ) -> bool {
        let claim_result = self.claim(user);
        if claim_result.is_none() {
            self.limit.report_refusal(user);
        } else if claim_result == Some(true) {
            let slot = Arc::downgrade(self);
            let ended = self.ended.token().clone();
            tasks::spawn(async move {
                if ended.run_until_cancelled(access_lost).await.is_some()
                    && let Some(slot) = slot.upgrade()
                {
                    slot.release();
                }
            });
        }
        claim_result.is_some()
    }

    /// Cancelled when another connection takes over the slot, so this one must close.
    pub(super) fn evicted(&self) -> &CancellationToken {
        &self.evicted
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut slots = self.limit.slots.locked();
        if !self.evicted.is_cancelled() {
            slots.evictable.remove(&self.number);
            slots.open_count -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[test]
    fn the_oldest_unidentified_connection_is_evicted() {
        let limit = ConnectionLimit::new(3);
        let [identified, oldest, newer] = [(); 3].map(|()| limit.acquire());
        identified.claim("").unwrap();
        let newest = limit.acquire();
        assert!(oldest.evicted().is_cancelled());
        for slot in [&identified, &newer, &newest] {
            assert!(slot.claim("").is_some() && !slot.evicted().is_cancelled());
        }
        drop(oldest);
        let refused = limit.acquire();
        assert_eq!(refused.claim(""), None);
        drop(newer);
        assert_eq!(refused.claim(""), Some(true));
        drop((identified, newest, refused));
        assert_eq!(limit.slots.locked().open_count, 0);
        assert!(limit.slots.locked().evictable.is_empty());
    }

    #[tokio::test]
    async fn a_user_at_the_limit_cannot_lock_out_another() {
        let limit = ConnectionLimit::new(3);
        let connect = |user| {
            let slot = Arc::new(limit.acquire());
            (slot.claim_until(user, pending::<()>()), slot)
        };
        let slots = ["ann", "ann", "ann", "ann", "ann", "bob"].map(connect);
        let states = slots
            .each_ref()
            .map(|(is_claimed, slot)| (*is_claimed, slot.evicted().is_cancelled()));
        let (claimed, replaced) = ((true, false), (false, true));
        assert_eq!(
            states,
            [claimed, claimed, claimed, replaced, replaced, claimed]
        );
    }

    #[tokio::test]
    async fn a_revoked_caller_becomes_evictable() {
        let limit = ConnectionLimit::new(2);
        let [removed, identified] = [(); 2].map(|()| Arc::new(limit.acquire()));
        let (end, access_lost) = tokio::sync::oneshot::channel::<()>();
        assert!(
            removed.claim_until("ann", access_lost)
                && identified.claim_until("bob", pending::<()>())
        );
        drop(end);
        while limit.slots.locked().evictable.is_empty() {
            tokio::task::yield_now().await;
        }
        let newest = limit.acquire();
        assert!(removed.evicted().is_cancelled() && !identified.evicted().is_cancelled());
        drop((removed, identified, newest));
        assert_eq!(limit.slots.locked().open_count, 0);
    }
}
