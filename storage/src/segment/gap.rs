//! Ranges of events that a backup lacks, and the marker files with which an operator accepts their loss.

use std::io::{self, ErrorKind};

use snakepit_proto::hex;

use crate::file_store::{Listing, Store};
use crate::tree::Hash;

/// A range of lost events. Its hashes tie it to one history, because others reuse its positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// Position of the first event.
    pub first: u64,
    /// Position of the last event.
    pub last: u64,
    /// Chain hash before the first event.
    pub(crate) previous: Hash,
    /// Chain hash of the last event.
    pub(crate) hash: Hash,
}

impl Gap {
    /// The accepted gaps of a log with `size` events. A marker counts unless `hash_at` shows that it is another log's.
    pub(crate) fn accepted(
        files: &Listing,
        size: u64,
        hash_at: impl Fn(u64) -> io::Result<Vec<u8>>,
    ) -> io::Result<Vec<Self>> {
        let mut own = Vec::new();
        let all = files.keys().filter_map(|name| Self::parse(name));
        for gap in all.filter(|gap| gap.last < size) {
            match hash_at(gap.last) {
                Ok(hash) if hash != gap.hash => {}
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => own.push(gap),
            }
        }
        Ok(own)
    }

    /// Write its marker, an empty file.
    pub(crate) fn accept(&self, store: &Store) -> io::Result<()> {
        store.create(&self.marker())?.finish()
    }

    pub(crate) fn marker(&self) -> String {
        let (previous, hash) = (hex(&self.previous), hex(&self.hash));
        format!("lost-{}-{}-{previous}-{hash}", self.first, self.last)
    }

    fn parse(marker: &str) -> Option<Self> {
        let parts = Vec::from_iter(marker.strip_prefix("lost-")?.split('-'));
        let [first, last, previous, hash] = parts[..] else {
            return None;
        };
        Some(Self {
            first: first.parse().ok()?,
            last: last.parse().ok()?,
            previous: blake3::Hash::from_hex(previous).ok()?.into(),
            hash: blake3::Hash::from_hex(hash).ok()?.into(),
        })
    }

    pub(crate) fn contains(&self, position: u64) -> bool {
        (self.first..=self.last).contains(&position)
    }

    /// Whether each of its events is in one of `others`. Losses that were accepted separately can merge into one gap.
    pub(crate) fn is_covered_by(&self, others: &[Self]) -> bool {
        let mut next = self.first;
        while let Some(other) = others.iter().find(|other| other.contains(next)) {
            if other.last >= self.last {
                return true;
            }
            next = other.last + 1;
        }
        false
    }
}

/// Dropped events that a node cannot read from its archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// Position of the first event.
    pub first: u64,
    /// Position of the last event.
    pub last: u64,
    /// Whether their file exists, but is damaged.
    pub is_damaged: bool,
    /// Whether an operator has accepted the loss.
    pub is_accepted: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_markers_cover_a_gap_unless_they_miss_an_event() {
        let gap = |(first, last)| Gap {
            first,
            last,
            previous: Hash::default(),
            hash: Hash::default(),
        };
        for (markers, expected) in [
            ([(101, 288), (1, 100)], true),
            ([(1, 100), (19, 300)], true),
            ([(1, 100), (102, 288)], false),
            ([(2, 100), (101, 288)], false),
            ([(1, 100), (101, 287)], false),
        ] {
            let is_covered = gap((1, 288)).is_covered_by(&markers.map(gap));
            assert_eq!(is_covered, expected, "{markers:?}");
        }
    }
}
