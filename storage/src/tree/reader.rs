//! Computes earlier roots and proofs from stored nodes, as defined in RFC 6962, sections 2.1.1 and 2.1.2.

use std::io;

use super::{Frontier, Hash, STORED_LEVELS, Subtree, empty_root, node_hash, split};
use crate::error::invalid_input;

/// The stored hashes of a tree.
pub trait StoredTree {
    /// Hashes of `count` leaves, beginning with leaf `first`.
    ///
    /// # Errors
    ///
    /// If a leaf is missing or cannot be read.
    fn leaf_hashes(&self, first: u64, count: usize) -> io::Result<Vec<Hash>>;

    /// Hash of a complete subtree whose level is stored, see [`Subtree::is_stored`].
    ///
    /// # Errors
    ///
    /// If the hash is missing or cannot be read.
    fn subtree_hash(&self, subtree: Subtree) -> io::Result<Hash>;

    /// An earlier tree whose leaves may be out of reach. Its peaks stand in for them in later trees.
    ///
    /// # Errors
    ///
    /// If it cannot be read.
    fn cut(&self) -> io::Result<Option<Frontier>> {
        Ok(None)
    }
}

/// Root of the tree of the first `size` leaves, which must exist.
pub fn root(tree: &impl StoredTree, size: u64) -> io::Result<Hash> {
    match size {
        0 => Ok(empty_root()),
        _ => range_hash(tree, 0, size),
    }
}

/// Roots of the perfect subtrees that form the tree of the first `size` leaves, the largest first.
pub fn peaks(tree: &impl StoredTree, size: u64) -> io::Result<Vec<Hash>> {
    let mut peaks = Vec::new();
    let mut start = 0;
    for level in (0..64).rev().filter(|level| size >> level & 1 == 1) {
        let index = start >> level;
        peaks.push(subtree_hash(tree, Subtree { level, index })?);
        start += 1 << level;
    }
    Ok(peaks)
}

/// Proof that a leaf is in the tree of the first `size` leaves: the sibling hashes on the path from the leaf to the
/// root.
///
/// # Errors
///
/// `InvalidInput` if the leaf is not below `size`.
pub fn inclusion(tree: &impl StoredTree, leaf: u64, size: u64) -> io::Result<Vec<Hash>> {
    if leaf >= size {
        return Err(invalid_input(format_args!(
            "leaf {leaf} is not in a tree of {size} leaves"
        )));
    }
    let (mut start, mut end) = (0, size);
    let mut path = Vec::new();
    while end - start > 1 {
        let middle = start + split(end - start);
        if leaf < middle {
            path.push(range_hash(tree, middle, end)?);
            end = middle;
        } else {
            path.push(range_hash(tree, start, middle)?);
            start = middle;
        }
    }
    path.reverse();
    Ok(path)
}

/// Proof that the tree of the first `old` leaves is the beginning of the tree of the first `new` leaves.
///
/// # Errors
///
/// `InvalidInput` if `old` is 0 or greater than `new`.
pub fn consistency(tree: &impl StoredTree, old: u64, new: u64) -> io::Result<Vec<Hash>> {
    if old == 0 || old > new {
        return Err(invalid_input(format_args!(
            "there is no proof from a tree of {old} leaves to a tree of {new} leaves"
        )));
    }
    let (mut start, mut end) = (0, new);
    let mut proof = Vec::new();
    // Descend to the subtree that ends where the old tree ends.
    while end > old {
        let middle = start + split(end - start);
        if old <= middle {
            proof.push(range_hash(tree, middle, end)?);
            end = middle;
        } else {
            proof.push(range_hash(tree, start, middle)?);
            start = middle;
        }
    }
    // If this subtree is the whole old tree, the verifier already has its root.
    if start > 0 {
        proof.push(range_hash(tree, start, end)?);
    }
    proof.reverse();
    Ok(proof)
}

/// Hash of a range of leaves that results from the splits above.
fn range_hash(tree: &impl StoredTree, start: u64, end: u64) -> io::Result<Hash> {
    let length = end - start;
    if length.is_power_of_two() {
        let level = length.trailing_zeros();
        return subtree_hash(
            tree,
            Subtree {
                level,
                index: start >> level,
            },
        );
    }
    let middle = start + split(length);
    Ok(node_hash(
        &range_hash(tree, start, middle)?,
        &range_hash(tree, middle, end)?,
    ))
}

/// Hash of a perfect subtree: stored, or computed from the next stored level below it.
fn subtree_hash(tree: &impl StoredTree, subtree: Subtree) -> io::Result<Hash> {
    if subtree.is_stored() {
        return tree.subtree_hash(subtree);
    }
    if subtree.level < STORED_LEVELS
        && let Some(cut) = tree.cut()?
    {
        let Subtree { level, index } = subtree;
        // The number of subtrees of this level that are complete at the cut. If it is odd, the last one is a peak.
        let complete = cut.size() >> level;
        if index + 1 == complete && complete & 1 == 1 {
            return Ok(cut.peaks()[complete.count_ones() as usize - 1]);
        }
        if index == complete && index << level < cut.size() {
            let level = level - 1;
            let half = |index| subtree_hash(tree, Subtree { level, index });
            return Ok(node_hash(&half(2 * index)?, &half(2 * index + 1)?));
        }
    }
    let height = subtree.level % STORED_LEVELS;
    let (level, first, count) = (
        subtree.level - height,
        subtree.index << height,
        1_usize << height,
    );
    let mut hashes = if level == 0 {
        tree.leaf_hashes(first, count)?
    } else {
        (first..first + count as u64)
            .map(|index| tree.subtree_hash(Subtree { level, index }))
            .collect::<io::Result<Vec<_>>>()?
    };
    while let [_, _, ..] = hashes[..] {
        let (pairs, _) = hashes.as_chunks();
        hashes = pairs
            .iter()
            .map(|[left, right]| node_hash(left, right))
            .collect();
    }
    hashes
        .pop()
        .ok_or_else(|| invalid_input(format_args!("no leaves for {subtree:?}")))
}
