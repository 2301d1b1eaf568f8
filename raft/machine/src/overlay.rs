//! Collects changes to rows, so that they can be written in one batch.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Row, RowKey, RowPrefix, Rows, RowsError, RowsMut};

/// Changes to rows. Clear the prefixes first, then write and delete rows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Changes {
    /// Prefixes whose rows are all deleted.
    pub cleared: BTreeSet<RowPrefix>,
    /// New content of each changed row; `None` to delete it.
    pub rows: BTreeMap<RowKey, Option<Row>>,
}

/// Rows with uncommitted changes on top.
pub struct Overlay<R> {
    base: R,
    cleared: BTreeSet<RowPrefix>,
    /// The only unordered map of the state machine, because every event searches it many times. Its order must never show:
    /// the rows leave it sorted.
    rows: foldhash::HashMap<RowKey, Option<Row>>,
}

impl<R: Rows> Overlay<R> {
    /// An overlay without changes.
    pub fn new(base: R) -> Self {
        Self {
            base,
            cleared: BTreeSet::new(),
            rows: Default::default(),
        }
    }

    /// The collected changes.
    pub fn into_changes(self) -> Changes {
        Changes {
            cleared: self.cleared,
            rows: self.rows.into_iter().collect(),
        }
    }

    fn get_unchanged(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        match self.cleared.iter().any(|prefix| prefix.covers(key)) {
            true => Ok(None),
            false => self.base.get(key),
        }
    }
}

impl<R: Rows> Rows for Overlay<R> {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        match self.rows.get(key) {
            Some(changed) => Ok(changed.clone()),
            None => self.get_unchanged(key),
        }
    }
}

impl<R: Rows> RowsMut for Overlay<R> {
    fn put(&mut self, key: RowKey, row: Row) {
        self.rows.insert(key, Some(row));
    }

    /// The row is missing until it is put back.
    fn take(&mut self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        if let Some(changed) = self.rows.get_mut(key) {
            return Ok(changed.take());
        }
        let row = self.get_unchanged(key)?;
        self.base.forget(key);
        Ok(row)
    }

    fn delete(&mut self, key: RowKey) {
        self.rows.insert(key, None);
    }

    fn clear(&mut self, prefix: RowPrefix) {
        self.rows.retain(|key, _| !prefix.covers(key));
        self.cleared.insert(prefix);
    }
}
