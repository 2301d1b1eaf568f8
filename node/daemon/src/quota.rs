//! A shared limit that one user can fill, but can't use to lock other users out.
//!
//! Above the limit, there is a reserve. A user may draw on it while holding fewer units than the reserve has left. So a
//! user who has filled the limit gets none of it, the next user gets up to half, the third gets half of the rest, and
//! so on. Permits are never revoked.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::locks::Locked as _;

/// Tracks how many units (requests, connections or bytes) each user holds.
#[derive(Debug)]
pub(crate) struct Quota {
    max: usize,
    reserve: usize,
    held: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    by_user: BTreeMap<String, usize>,
}

/// Units that one user holds. Dropping the permit releases them.
#[derive(Debug)]
pub(crate) struct QuotaPermit {
    quota: Arc<Quota>,
    pub(crate) user: String,
    units: usize,
}

impl Quota {
    /// Creates a quota whose reserve is an eighth of `max`.
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Self::with_reserve(max, max.div_ceil(8))
    }

    /// The total number of units in use.
    pub(crate) fn held(&self) -> usize {
        self.held.locked().total
    }

    pub(crate) fn with_reserve(max: usize, reserve: usize) -> Arc<Self> {
        let held = Mutex::default();
        Arc::new(Self { max, reserve, held })
    }

    /// Acquires one unit for a user. Anonymous callers all share the empty name.
    pub(crate) fn try_acquire(self: &Arc<Self>, user: &str) -> Option<QuotaPermit> {
        let mut permit = self.empty_permit(user);
        permit.try_grow(1).then_some(permit)
    }

    pub(crate) fn empty_permit(self: &Arc<Self>, user: &str) -> QuotaPermit {
        QuotaPermit {
            quota: self.clone(),
            user: user.to_owned(),
            units: 0,
        }
    }
}

impl QuotaPermit {
    /// Returns the quota's limit, excluding its reserve.
    pub(crate) fn limit(&self) -> usize {
        self.quota.max
    }

    /// Acquires more units, all or none. Returns whether it succeeded.
    pub(crate) fn try_grow(&mut self, units: usize) -> bool {
        let Quota { max, reserve, held } = &*self.quota;
        let mut held = held.locked();
        let held_by_user = held.by_user.get(&self.user).copied().unwrap_or(0);
        let new_total = held.total + units;
        if new_total > *max && new_total + held_by_user > max + reserve {
            return false;
        }
        held.total = new_total;
        held.by_user.insert(self.user.clone(), held_by_user + units);
        self.units += units;
        true
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        let mut held = self.quota.held.locked();
        held.total -= self.units;
        match held.by_user.get_mut(&self.user) {
            Some(held_by_user) if *held_by_user > self.units => *held_by_user -= self.units,
            _ => _ = held.by_user.remove(&self.user),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_can_fill_the_limit_while_others_get_the_reserve() {
        let quota = Quota::new(64);
        let acquire_all = |user| Vec::from_iter(std::iter::from_fn(|| quota.try_acquire(user)));
        let mut held = ["ann", "bob", "", "dan", "eve"].map(acquire_all);
        assert_eq!(held.each_ref().map(Vec::len), [64, 4, 2, 1, 1]);
        held[0].pop();
        assert!(quota.try_acquire("ann").is_none() && quota.try_acquire("fay").is_some());
        drop(held);
        assert!(quota.held.locked().by_user.is_empty());
        assert_eq!(acquire_all("bob").len(), 64);
        assert!(Quota::new(0).try_acquire("ann").is_none());
        let [mut ann, mut bob] = ["ann", "bob"].map(|user| quota.empty_permit(user));
        assert!(!ann.try_grow(73) && ann.try_grow(60) && !ann.try_grow(5) && bob.try_grow(5));
    }
}
