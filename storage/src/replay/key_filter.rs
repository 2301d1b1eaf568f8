//! A Bloom filter of row keys. Most rows that an event looks up don't exist, and most that it deletes were never stored.

use std::hash::{BuildHasher as _, Hash};

use foldhash::quality::RandomState;

/// The first keys go into 1 MiB, which fits into the processor's cache.
const FIRST_WORDS: usize = 1 << 17;
/// With this many, about 0.5% of the lookups there are false positives.
const FIRST_KEYS: usize = 3 * FIRST_WORDS;
/// 16 MiB, which suits about 20 million keys. More keys only make false positives more frequent.
const LATER_WORDS: usize = 1 << 21;

#[derive(Debug, Default)]
pub(super) struct KeyFilter {
    /// Each part is empty until its first key, because small replays store none.
    first: Vec<u64>,
    later: Vec<u64>,
    keys: usize,
    hasher: RandomState,
}

impl KeyFilter {
    pub(super) fn insert(&mut self, key: &impl Hash) {
        let (index, bits) = self.locate(key);
        if has_bits(&self.first, index, bits) {
            return;
        }
        let (words, count) = match self.keys < FIRST_KEYS {
            true => (&mut self.first, FIRST_WORDS),
            false => (&mut self.later, LATER_WORDS),
        };
        if words.is_empty() {
            *words = vec![0; count];
        }
        words[index % count] |= bits;
        self.keys += 1;
    }

    pub(super) fn may_contain(&self, key: &impl Hash) -> bool {
        let (index, bits) = self.locate(key);
        has_bits(&self.first, index, bits) || has_bits(&self.later, index, bits)
    }

    /// All bits of a key are in one word, so a lookup misses the processor's cache only once.
    fn locate(&self, key: &impl Hash) -> (usize, u64) {
        let hash = self.hasher.hash_one(key);
        let bit = |shift: u32| 1 << ((hash >> shift) % 64);
        (hash as usize, bit(40) | bit(46) | bit(52))
    }
}

/// The number of `words` is 0 or a power of two.
fn has_bits(words: &[u64], index: usize, bits: u64) -> bool {
    !words.is_empty() && words[index & (words.len() - 1)] & bits == bits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_parts_find_their_keys_and_few_others() {
        let (mut filter, count) = (KeyFilter::default(), FIRST_KEYS + 10_000);
        for key in 0..count {
            filter.insert(&key);
            assert!(key >= FIRST_KEYS || filter.later.is_empty());
        }
        assert!(!filter.later.is_empty());
        assert!((0..count).all(|key| filter.may_contain(&key)));
        let others = (count..count + 10_000).filter(|key| filter.may_contain(key));
        assert!(others.count() < 200);
    }
}
