//! A Bloom filter of row keys. Most rows that an event looks up don't exist, and most that it deletes were never stored.

use std::hash::BuildHasher as _;

use foldhash::quality::RandomState;
use snakepit_machine::RowKey;

/// 16 MiB, which suits about 20 million keys. More keys only make false positives more frequent.
const WORDS: usize = 1 << 21;

#[derive(Debug, Default)]
pub(super) struct KeyFilter {
    /// Empty until the first key, because small replays store none.
    words: Vec<u64>,
    hasher: RandomState,
}

impl KeyFilter {
    pub(super) fn insert(&mut self, key: &RowKey) {
        if self.words.is_empty() {
            self.words = vec![0; WORDS];
        }
        let (index, bits) = self.locate(key);
        self.words[index] |= bits;
    }

    pub(super) fn may_contain(&self, key: &RowKey) -> bool {
        let (index, bits) = self.locate(key);
        self.words
            .get(index)
            .is_some_and(|word| word & bits == bits)
    }

    /// All bits of a key are in one word, so a lookup misses the processor's cache only once.
    fn locate(&self, key: &RowKey) -> (usize, u64) {
        let hash = self.hasher.hash_one(key);
        let bit = |shift: u32| 1 << ((hash >> shift) % 64);
        (hash as usize % WORDS, bit(40) | bit(46) | bit(52))
    }
}
