//! The stored Merkle tree. Leaves are the events themselves; only some levels of nodes are stored.

use std::io;

use super::db::StateDb;
use super::{StateStore, columns, events};
use crate::codec::keys;
use crate::error::{damaged, invalid_input, rocksdb_error};
use crate::tree::{self, Frontier, Hash, StoredTree, Subtree, leaf_hash};

/// The tree and the hash chain of the first events of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogHead {
    /// Number of events.
    pub size: u64,
    /// Root of their tree.
    pub root: Hash,
    /// Roots of the perfect subtrees that form their tree, the largest first.
    pub peaks: Vec<Hash>,
    /// Chain hash of the last one; 32 zero bytes if there is none.
    pub chain_hash: Hash,
}

impl StateStore {
    /// The tree and the hash chain of the first `size` events, or of all events if `size` is 0.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if there are fewer events.
    pub fn log_head(&self, size: u64) -> io::Result<LogHead> {
        let size = match size {
            0 => self.head().position,
            size => size,
        };
        Ok(LogHead {
            size,
            // This also checks the size.
            root: self.tree_root(size)?,
            peaks: tree::peaks(&*self.db(), size)?,
            chain_hash: events::hash_at(&self.db(), size)?,
        })
    }

    /// Size and root of the tree of all events.
    pub fn tree_head(&self) -> (u64, Hash) {
        let summary = self.summary();
        (summary.chain.position, summary.chain.tree.root())
    }

    /// Root of the tree of the first `size` events.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if there are fewer events.
    pub fn tree_root(&self, size: u64) -> io::Result<Hash> {
        // Nodes compare the newest tree every few seconds. It is in memory.
        let (newest, root) = self.tree_head();
        if size == newest {
            return Ok(root);
        }
        self.check_size(size)?;
        tree::root(&*self.db(), size)
    }

    /// Proof that the event at a position is in the tree of the first `size` events.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if there are fewer events, or `position` is not among them.
    pub fn inclusion_proof(&self, position: u64, size: u64) -> io::Result<Vec<Hash>> {
        self.check_size(size)?;
        let leaf = position
            .checked_sub(1)
            .ok_or_else(|| invalid_input("positions begin at 1"))?;
        tree::inclusion(&*self.db(), leaf, size)
    }

    /// Proof that the tree of the first `old` events is the beginning of the tree of the first `new` events.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if there are fewer events, or `old` is 0 or greater than `new`.
    pub fn consistency_proof(&self, old: u64, new: u64) -> io::Result<Vec<Hash>> {
        self.check_size(new)?;
        tree::consistency(&*self.db(), old, new)
    }

    fn check_size(&self, size: u64) -> io::Result<()> {
        let position = self.head().position;
        if size > position {
            return Err(invalid_input(format_args!(
                "the log has {position} events, but a tree of {size} events was requested"
            )));
        }
        Ok(())
    }
}

impl StoredTree for StateDb {
    fn leaf_hashes(&self, first: u64, count: usize) -> io::Result<Vec<Hash>> {
        let mut hashes = Vec::with_capacity(count);
        events::for_each(self, first + 1, first + count as u64, |event| {
            hashes.push(leaf_hash(&event.bytes));
            Ok(())
        })?;
        Ok(hashes)
    }

    fn subtree_hash(&self, subtree: Subtree) -> io::Result<Hash> {
        let key = keys::subtree(subtree);
        let value = self.raw().get_pinned_cf(self.column(columns::TREE)?, key);
        let value = value.map_err(rocksdb_error("read the tree"))?;
        let hash = value.and_then(|value| Hash::try_from(value.as_ref()).ok());
        hash.ok_or_else(|| damaged(format_args!("{subtree:?} of the tree is missing")))
    }

    fn cut(&self) -> io::Result<Option<Frontier>> {
        Ok(events::cut(self)?.map(|cut| cut.tree))
    }
}
