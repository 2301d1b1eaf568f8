//! Finds the atomic tools that gain nothing from a session's preferred worker.
//!
//! A tool may be quick only because its worker has cached something for the session. So the pool also measures the
//! first call of each session in each worker, which can't have found such a cache, not even that of another tool.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use super::{NEWEST_WEIGHT, Tool};

/// 8 KiB for each worker.
const SEEN_WORDS: usize = 1024;

/// The sessions whose calls a worker has run, as one bit for each hash. A collision only loses a measurement:
/// a later call never counts as a first one.
#[derive(Default)]
pub(super) struct SeenSessions(Vec<u64>);

impl SeenSessions {
    /// Adds a call, and returns whether it is certainly the first of this session.
    pub(super) fn insert(&mut self, session_id: &str) -> bool {
        self.0.resize(SEEN_WORDS, 0);
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(session_id);
        let (word, bit) = (
            &mut self.0[(hash / 64) as usize % SEEN_WORDS],
            1 << (hash % 64),
        );
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}

impl Tool {
    pub(super) fn record_first_call(&mut self, duration_us: f32) {
        let average_us = self.first_call_us.get_or_insert(duration_us);
        *average_us += (duration_us - *average_us) * NEWEST_WEIGHT;
    }
}
