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

/// Places of one user, until this is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    shares: Arc<Shares>,
    pub(crate) user: String,
    places: usize,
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
        let mut share = self.empty_share(user);
        share.grow(1).then_some(share)
    }

    pub(crate) fn empty_share(self: &Arc<Self>, user: &str) -> Share {
        Share {
            shares: self.clone(),
            user: user.to_owned(),
            places: 0,
        }
    }
}

impl Share {
    /// Take more places. Returns false if the user cannot have them all.
    pub(crate) fn grow(&mut self, places: usize) -> bool {
        let Shares { max, reserve, held } = &*self.shares;
        let mut held = held.locked();
        let own = held.by_user.get(&self.user).copied().unwrap_or(0);
        let total = held.total + places;
        if total > *max && total + own > max + reserve {
            return false;
        }
        held.total = total;
        held.by_user.insert(self.user.clone(), own + places);
        self.places += places;
        true
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut held = self.shares.held.locked();
        held.total -= self.places;
        match held.by_user.get_mut(&self.user) {
            Some(own) if *own > self.places => *own -= self.places,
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
        let [mut ann, mut bob] = ["ann", "bob"].map(|user| shares.empty_share(user));
        assert!(!ann.grow(73) && ann.grow(60) && !ann.grow(5) && bob.grow(5));
    }
}
