//! Stores what a plan has learned about each session, call or job, in bounded memory.

use std::io;

use crate::replay::SpillMap;

/// Beyond this size, a table moves to temporary files.
const MEMORY_BYTES_MAX: usize = 16 << 20;

/// A value of a table, which stores it as `N` numbers. A missing one has only zeros.
pub(super) trait Entry<const N: usize> {
    fn from_numbers(numbers: [u64; N]) -> Self;
    fn numbers(self) -> [u64; N];
}

impl<const N: usize> Entry<N> for [u64; N] {
    fn from_numbers(numbers: Self) -> Self {
        numbers
    }

    fn numbers(self) -> Self {
        self
    }
}

/// Entries of several types. The keys of each type must differ from those of the others.
#[derive(Debug)]
pub(super) struct Table(SpillMap);

impl Default for Table {
    fn default() -> Self {
        Self(SpillMap::with_memory(MEMORY_BYTES_MAX))
    }
}

impl Table {
    pub(super) fn get<const N: usize, T: Entry<N>>(&self, key: &[u8]) -> io::Result<T> {
        let bytes = self.0.get(key)?.unwrap_or_default();
        let mut numbers = [0; N];
        for (number, bytes) in numbers.iter_mut().zip(bytes.as_chunks().0) {
            *number = u64::from_le_bytes(*bytes);
        }
        Ok(T::from_numbers(numbers))
    }

    pub(super) fn set<const N: usize>(&mut self, key: &[u8], entry: impl Entry<N>) {
        let value = entry.numbers().map(u64::to_le_bytes);
        self.0.set(key, Some(value.as_flattened()));
    }

    pub(super) fn change<const N: usize, T: Entry<N>>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut T),
    ) -> io::Result<()> {
        let mut entry: T = self.get(key)?;
        change(&mut entry);
        self.set(key, entry);
        Ok(())
    }
}

/// The key for some ids. It is a hash, so temporary files don't reveal them.
pub(super) fn hashed_key(kind: u8, ids: &[&str]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[kind]);
    for id in ids {
        // No text contains this byte.
        hasher.update(id.as_bytes()).update(&[0xff]);
    }
    hasher.finalize().into()
}
