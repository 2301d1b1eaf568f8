//! What this node knows about links that drop its large messages. [`crate::link_probe`] finds them.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::runtime::lock;

#[derive(Debug, Default)]
pub(crate) struct Links {
    is_suspected: AtomicBool,
    /// The voters that receive only small messages from this node.
    lossy: Mutex<BTreeSet<u64>>,
    is_giving_way: AtomicBool,
}

impl Links {
    /// Request a round of probes.
    pub(crate) fn suspect(&self) {
        self.is_suspected.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_suspicion(&self) -> bool {
        self.is_suspected.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn lossy(&self) -> BTreeSet<u64> {
        lock(&self.lossy).clone()
    }

    pub(crate) fn set_lossy(&self, nodes: BTreeSet<u64>) {
        *lock(&self.lossy) = nodes;
    }

    /// Whether this node leaves leadership to the others: it sends no heartbeats or entries, and starts no elections.
    pub(crate) fn is_giving_way(&self) -> bool {
        self.is_giving_way.load(Ordering::Relaxed)
    }

    /// Returns whether the value has changed.
    pub(crate) fn set_giving_way(&self, is_giving_way: bool) -> bool {
        self.is_giving_way.swap(is_giving_way, Ordering::Relaxed) != is_giving_way
    }
}
