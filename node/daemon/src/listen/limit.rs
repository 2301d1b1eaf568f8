//! The maximum number of connections of a listener. If there are too many, the oldest connection whose caller is
//! unknown closes. So strangers cannot lock others out.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio_util::sync::{CancellationToken, DropGuard};

use crate::locks::Locked as _;

/// Counts the connections of a listener.
#[derive(Debug)]
pub(super) struct Limit {
    connections_max: usize,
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
        Arc::new(Self {
            connections_max,
            places: Mutex::default(),
        })
    }

    /// Count a new connection until the place is dropped. Returns `None` if there are too many, and all their callers are
    /// known.
    pub(super) fn enter(self: &Arc<Self>) -> Option<Place> {
        let mut places = self.places.locked();
        if places.taken < self.connections_max {
            places.taken += 1;
        } else {
            let (_, oldest) = places.unknown.pop_first()?;
            // The new connection takes over its place.
            oldest.cancel();
        }
        places.total += 1;
        let number = places.total;
        let closed = CancellationToken::new();
        places.unknown.insert(number, closed.clone());
        Some(Place {
            limit: self.clone(),
            number,
            closed,
            is_kept: AtomicBool::new(false),
            ended: CancellationToken::new().drop_guard(),
        })
    }
}

/// The place of one connection.
#[derive(Debug)]
pub(super) struct Place {
    limit: Arc<Limit>,
    number: u64,
    closed: CancellationToken,
    is_kept: AtomicBool,
    /// Is cancelled when the connection has ended.
    ended: DropGuard,
}

impl Place {
    /// Keep the place from now on, because the caller is known. Returns false if it was kept already.
    pub(super) fn keep(&self) -> bool {
        let is_new = !self.is_kept.swap(true, Ordering::Relaxed);
        if is_new {
            self.limit.places.locked().unknown.remove(&self.number);
        }
        is_new
    }

    /// Let others take over the place again, because the caller has lost its access.
    fn release(&self) {
        let mut places = self.limit.places.locked();
        if self.is_kept.swap(false, Ordering::Relaxed) && !self.closed.is_cancelled() {
            places.unknown.insert(self.number, self.closed.clone());
        }
    }

    /// Keep the place until `access_end`.
    pub(super) fn keep_until(self: &Arc<Self>, access_end: impl Future + Send + 'static) {
        if !self.keep() {
            return;
        }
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
    use super::*;

    #[test]
    fn the_oldest_unknown_caller_makes_room() {
        let limit = Limit::new(3);
        let [known, oldest, newer] = [(); 3].map(|()| limit.enter().unwrap());
        known.keep();
        let newest = limit.enter().unwrap();
        assert!(oldest.closed().is_cancelled());
        for place in [&known, &newer, &newest] {
            assert!(!place.closed().is_cancelled());
            place.keep();
        }
        assert!(limit.enter().is_none(), "all callers are known");
        drop(oldest);
        assert!(limit.enter().is_none(), "its place is taken");
        drop(newer);
        let last = limit.enter().unwrap();
        assert!(!newest.closed().is_cancelled());
        drop((known, newest, last));
        assert_eq!(limit.places.locked().taken, 0);
        assert!(limit.places.locked().unknown.is_empty());
    }

    #[tokio::test]
    async fn a_caller_without_access_makes_room_again() {
        let limit = Limit::new(2);
        let [removed, known] = [(); 2].map(|()| Arc::new(limit.enter().unwrap()));
        let (end, access_end) = tokio::sync::oneshot::channel::<()>();
        removed.keep_until(access_end);
        known.keep_until(std::future::pending::<()>());
        assert!(limit.enter().is_none(), "both callers are known");
        drop(end);
        let newest = loop {
            match limit.enter() {
                Some(place) => break place,
                None => tokio::task::yield_now().await,
            }
        };
        assert!(removed.closed().is_cancelled() && !known.closed().is_cancelled());
        drop((removed, known, newest));
        assert_eq!(limit.places.locked().taken, 0);
    }
}
