//! The maximum number of connections of a listener. Known callers divide them as [`Quota`]. A few more connections may
//! wait to say who their caller is, and then the oldest of those closes. So neither a stranger nor a user can lock
//! others out.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio_util::sync::{CancellationToken, DropGuard};

use crate::locks::Locked as _;
use crate::quota::{Quota, QuotaPermit};

/// A listener can exceed its limit by an eighth, but at most by this, for other users, and again for unknown callers.
const RESERVE_MAX: usize = 64;

/// Counts the connections of a listener.
#[derive(Debug)]
pub(super) struct Limit {
    connections_max: usize,
    /// This many connections of unknown callers are always allowed.
    reserve: usize,
    known: Arc<Quota>,
    /// Number of times that a known caller got no place.
    refused: AtomicU64,
    places: Mutex<Places>,
}

#[derive(Debug, Default)]
struct Places {
    /// Number of open connections, without those that are being closed.
    taken: usize,
    /// Number of connections so far.
    total: u64,
    /// Connections whose caller is unknown, the oldest first. Cancelling the token closes the connection.
    unknown: BTreeMap<u64, CancellationToken>,
}

impl Limit {
    pub(super) fn new(connections_max: usize) -> Arc<Self> {
        let reserve = connections_max.div_ceil(8).min(RESERVE_MAX);
        Arc::new(Self {
            connections_max,
            reserve,
            known: Quota::with_reserve(connections_max, reserve),
            refused: AtomicU64::new(0),
            places: Mutex::default(),
        })
    }

    /// Count a new connection until the place is dropped.
    pub(super) fn enter(self: &Arc<Self>) -> Place {
        let mut places = self.places.locked();
        if places.taken < self.connections_max || places.unknown.len() < self.reserve {
            places.taken += 1;
        } else if let Some((_, oldest)) = places.unknown.pop_first() {
            // The new connection takes over its place.
            oldest.cancel();
        }
        places.total += 1;
        let number = places.total;
        let closed = CancellationToken::new();
        places.unknown.insert(number, closed.clone());
        Place {
            limit: self.clone(),
            number,
            closed,
            share: Mutex::default(),
            ended: CancellationToken::new().drop_guard(),
        }
    }

    fn report_refusal(&self, user: &str) {
        let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
        // Clients connect again at once, so a record for each one would fill the log.
        if refused.is_power_of_two() {
            tracing::warn!(user, refused, "too many connections; rejecting new ones");
        }
    }
}

/// The place of one connection.
#[derive(Debug)]
pub(super) struct Place {
    limit: Arc<Limit>,
    number: u64,
    closed: CancellationToken,
    /// `None` while the place can be taken over.
    share: Mutex<Option<QuotaPermit>>,
    /// Is cancelled when the connection has ended.
    ended: DropGuard,
}

impl Place {
    /// Keep the place for a user from now on. The name is empty if the caller needs no token, but a later token still
    /// decides whose the place is. Returns whether anything has changed, or `None` if the user has too many.
    pub(super) fn keep(&self, user: &str) -> Option<bool> {
        let mut share = self.share.locked();
        if (share.as_ref()).is_some_and(|share| user.is_empty() || !share.user.is_empty()) {
            return Some(false);
        }
        // The place must not count twice.
        *share = None;
        *share = self.limit.known.try_acquire(user);
        self.set_replaceable(share.is_none());
        share.is_some().then_some(true)
    }

    fn set_replaceable(&self, is_so: bool) {
        let mut places = self.limit.places.locked();
        match is_so && !self.closed.is_cancelled() {
            true => places.unknown.insert(self.number, self.closed.clone()),
            false => places.unknown.remove(&self.number),
        };
    }

    /// Let others take over the place again, because the caller has lost its access.
    fn release(&self) {
        let mut share = self.share.locked();
        *share = None;
        self.set_replaceable(true);
    }

    /// Keep the place for a user until `access_end`. Returns false if the user has too many.
    pub(super) fn keep_until(
        self: &Arc<Self>,
        user: &str,
        access_end: impl Future + Send + 'static,
    ) -> bool {
        let kept = self.keep(user);
        if kept.is_none() {
            self.limit.report_refusal(user);
        } else if kept == Some(true) {
            let place = Arc::downgrade(self);
            let ended = self.ended.token().clone();
            tokio::spawn(async move {
                if ended.run_until_cancelled(access_end).await.is_some()
                    && let Some(place) = place.upgrade()
                {
                    place.release();
                }
            });
        }
        kept.is_some()
    }

    /// Is cancelled when the connection must close, because another one has taken over its place.
    pub(super) fn closed(&self) -> &CancellationToken {
        &self.closed
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut places = self.limit.places.locked();
        if !self.closed.is_cancelled() {
            places.unknown.remove(&self.number);
            places.taken -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[test]
    fn the_oldest_unknown_caller_makes_room() {
        let limit = Limit::new(3);
        let [known, oldest, newer] = [(); 3].map(|()| limit.enter());
        known.keep("").unwrap();
        let newest = limit.enter();
        assert!(oldest.closed().is_cancelled());
        for place in [&known, &newer, &newest] {
            assert!(place.keep("").is_some() && !place.closed().is_cancelled());
        }
        drop(oldest);
        let refused = limit.enter();
        assert_eq!(refused.keep(""), None);
        drop(newer);
        assert_eq!(refused.keep(""), Some(true));
        drop((known, newest, refused));
        assert_eq!(limit.places.locked().taken, 0);
        assert!(limit.places.locked().unknown.is_empty());
    }

    #[tokio::test]
    async fn a_user_at_the_limit_leaves_room_for_another() {
        let limit = Limit::new(3);
        let connect = |user| {
            let place = Arc::new(limit.enter());
            (place.keep_until(user, pending::<()>()), place)
        };
        let places = ["ann", "ann", "ann", "ann", "ann", "bob"].map(connect);
        let states = places
            .each_ref()
            .map(|(is_kept, place)| (*is_kept, place.closed().is_cancelled()));
        let (kept, replaced) = ((true, false), (false, true));
        assert_eq!(states, [kept, kept, kept, replaced, replaced, kept]);
    }

    #[tokio::test]
    async fn a_caller_without_access_makes_room_again() {
        let limit = Limit::new(2);
        let [removed, known] = [(); 2].map(|()| Arc::new(limit.enter()));
        let (end, access_end) = tokio::sync::oneshot::channel::<()>();
        assert!(removed.keep_until("ann", access_end) && known.keep_until("bob", pending::<()>()));
        drop(end);
        while limit.places.locked().unknown.is_empty() {
            tokio::task::yield_now().await;
        }
        let newest = limit.enter();
        assert!(removed.closed().is_cancelled() && !known.closed().is_cancelled());
        drop((removed, known, newest));
        assert_eq!(limit.places.locked().taken, 0);
    }
}
