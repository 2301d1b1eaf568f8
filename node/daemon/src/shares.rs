//! A limit that one user can reach alone, but not use to lock others out.
//!
//! Above the limit there is a reserve. A user gets a place in it while holding fewer places than the reserve has left.
//! So whoever has filled the limit gets none, the next user up to half of the reserve, the third half of the rest, and
//! nobody loses a place.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::locks::Locked as _;

/// Counts the places that each user holds.
#[derive(Debug)]
pub(crate) struct Shares {
    max: usize,
    reserve: usize,
    held: Mutex<Held>,
}

#[derive(Debug, Default)]
struct Held {
    total: usize,
    by_user: BTreeMap<String, usize>,
}

/// One place, until it is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    shares: Arc<Shares>,
    pub(crate) user: String,
}

impl Shares {
    /// The reserve is an eighth of the limit.
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Self::with_reserve(max, max.div_ceil(8))
    }

    /// The number of places that all users hold.
    pub(crate) fn held(&self) -> usize {
        self.held.locked().total
    }

    pub(crate) fn with_reserve(max: usize, reserve: usize) -> Arc<Self> {
        let held = Mutex::default();
        Arc::new(Self { max, reserve, held })
    }

    /// A place for a user, if there is one. All callers without a user share the empty name.
    pub(crate) fn take(self: &Arc<Self>, user: &str) -> Option<Share> {
        let mut held = self.held.locked();
        let own = held.by_user.get(user).copied().unwrap_or(0);
        if held.total >= self.max && held.total + own >= self.max + self.reserve {
            return None;
        }
        held.total += 1;
        held.by_user.insert(user.to_owned(), own + 1);
        let (shares, user) = (self.clone(), user.to_owned());
        Some(Share { shares, user })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut held = self.shares.held.locked();
        held.total -= 1;
        match held.by_user.get_mut(&self.user) {
            Some(own @ 2..) => *own -= 1,
            _ => _ = held.by_user.remove(&self.user),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sole_user_gets_the_limit_and_others_the_reserve() {
        let shares = Shares::new(64);
        let take_all = |user| Vec::from_iter(std::iter::from_fn(|| shares.take(user)));
        let mut held = ["ann", "bob", "", "dan", "eve"].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [64, 4, 2, 1, 1]);
        held[0].pop();
        assert!(shares.take("ann").is_none() && shares.take("fay").is_some());
        drop(held);
        assert!(shares.held.locked().by_user.is_empty());
        assert_eq!(take_all("bob").len(), 64);
        assert!(Shares::new(0).take("ann").is_none());
    }
}
