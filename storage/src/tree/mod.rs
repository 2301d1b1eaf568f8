//! The Merkle tree of all events, as defined in RFC 6962, section 2.1. Leaf p - 1 consists of the stored bytes of the
//! event at position p. Anybody can check the tree's proofs without trusting the node that made them.

mod proof;
mod reader;

use serde::{Deserialize, Serialize};

pub use self::proof::{ProofError, verify_consistency, verify_inclusion};
pub use self::reader::{StoredTree, consistency, inclusion, peaks, root};
use crate::sha256::sha256;

/// A hash of the tree.
pub type Hash = [u8; 32];

/// Only every eighth level of the tree is stored, which takes 1/8 byte per event. A node of another level is computed
/// from at most 128 nodes or leaves below it.
pub const STORED_LEVELS: u32 = 8;

/// Hash of a leaf: SHA-256 of 0x00 and its bytes.
pub fn leaf_hash(bytes: &[u8]) -> Hash {
    sha256(&[&[0], bytes])
}

/// Hash of an inner node: SHA-256 of 0x01, its left child and its right child.
pub fn node_hash(left: &Hash, right: &Hash) -> Hash {
    sha256(&[&[1], left, right])
}

/// Root of the empty tree: SHA-256 of an empty text.
pub fn empty_root() -> Hash {
    sha256(&[])
}

/// Identifies a perfect subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subtree {
    /// Its height; a leaf has level 0.
    pub level: u32,
    /// Its index among the subtrees of this level, from 0.
    pub index: u64,
}

impl Subtree {
    /// Whether its hash is stored.
    pub fn is_stored(self) -> bool {
        self.level > 0 && self.level.is_multiple_of(STORED_LEVELS)
    }
}

/// Length of the left part when a range of leaves is split: the largest power of two below `length`, which must be at
/// least 2.
fn split(length: u64) -> u64 {
    1 << (63 - (length - 1).leading_zeros())
}

/// The size of a tree, and the roots of the perfect subtrees that it consists of: the largest first, 64 at most.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frontier {
    size: u64,
    peaks: Vec<Hash>,
}

impl Frontier {
    /// A tree with this size and these subtree roots, the largest first; `None` if their number does not match the
    /// size.
    pub fn of(size: u64, peaks: Vec<Hash>) -> Option<Self> {
        let tree = Self { size, peaks };
        tree.is_consistent().then_some(tree)
    }

    /// Whether the number of subtree roots matches the size. Only decoded data can violate this.
    pub fn is_consistent(&self) -> bool {
        self.peaks.len() == self.size.count_ones() as usize
    }

    /// Number of leaves.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Roots of the perfect subtrees, the largest first.
    pub fn peaks(&self) -> &[Hash] {
        &self.peaks
    }

    /// Add a leaf. `completed` is called for each perfect subtree of two or more leaves that this leaf completes.
    pub fn push(&mut self, leaf: Hash, mut completed: impl FnMut(Subtree, &Hash)) {
        let mut hash = leaf;
        let mut subtree = Subtree {
            level: 0,
            index: self.size,
        };
        while subtree.index & 1 == 1
            && let Some(left) = self.peaks.pop()
        {
            hash = node_hash(&left, &hash);
            subtree = Subtree {
                level: subtree.level + 1,
                index: subtree.index >> 1,
            };
            completed(subtree, &hash);
        }
        self.peaks.push(hash);
        self.size += 1;
    }

    /// Root of the tree.
    pub fn root(&self) -> Hash {
        let mut peaks = self.peaks.iter().rev();
        match peaks.next() {
            Some(last) => peaks.fold(*last, |right, left| node_hash(left, &right)),
            None => empty_root(),
        }
    }
}

#[cfg(test)]
mod tests;
