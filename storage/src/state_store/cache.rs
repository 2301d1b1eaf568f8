//! Cache of decoded rows that were recently read or written. It also remembers which rows don't exist.
//!
//! Applying locks the cache until it has changed both the stored rows and the cached ones. Readers never wait for the
//! lock: they read the stored row instead. So a reader always gets the row that is stored at that moment.

use std::cell::RefCell;
use std::sync::RwLock;

use foldhash::HashMap;
use snakepit_machine::{Changes, OPEN_EPOCH, Row, RowKey, RowPrefix, Rows, RowsError};

use crate::codec;
use crate::sync::{try_read, try_write};

/// Maximum size of each partition, in bytes: of sessions and variables, and of all other rows. The first holds about 55,000
/// small rows, and the second those of 2,000 running workflows.
const BYTES_MAX: [usize; 2] = [64 << 20, 8 << 20];
/// What a row counts besides its encoding, in bytes.
const ROW_EXTRA_BYTES: usize = 1_024;
/// A row is too large for a partition that could hold fewer such rows than this.
const ROWS_MIN: usize = 256;
/// Maximum size of a variable's value in the cache, in bytes.
const VALUE_BYTES_MAX: u64 = 4 << 10;
/// A full partition frees one part in so many. If it dropped all rows, every busy session would wait for the disk at once.
const DROP_ONE_IN: usize = 8;

/// The cache of one generation of the state.
#[derive(Debug)]
pub(super) struct RowCache {
    /// See [`partition_of`].
    partitions: [Partition; 2],
    /// Number of writes. A row that was read before the last one may be outdated.
    writes: u64,
}

impl Default for RowCache {
    fn default() -> Self {
        Self {
            partitions: BYTES_MAX.map(Partition::new),
            writes: 0,
        }
    }
}

/// The partition for a key; `None` if such rows aren't cached. Jobs are apart from sessions and variables, so that a backlog
/// neither displaces these nor takes much memory.
fn partition_of(key: &RowKey) -> Option<usize> {
    match key {
        RowKey::Head | RowKey::OutageEnd | RowKey::Session(_) | RowKey::Variable(..) => Some(0),
        // Every write of a variable reads this row, which is nearly always missing.
        RowKey::JobWaiters(..) => Some(0),
        // These are rarely read twice, or only by scans.
        RowKey::Request(..)
        | RowKey::Chunk(..)
        | RowKey::ReleasePart(_)
        | RowKey::Deadline(..)
        | RowKey::ProgramDeadline(..)
        | RowKey::Ready(_)
        | RowKey::JobTimer(..)
        | RowKey::AskingJob(..)
        | RowKey::BlockedJob(..) => None,
        _ => Some(1),
    }
}

/// What a row counts in the cache, in bytes; `None` if it isn't cached.
fn cached_bytes(key: &RowKey, row: Option<&Row>) -> Option<usize> {
    let bytes_max = BYTES_MAX[partition_of(key)?] / ROWS_MIN;
    if matches!(row, Some(Row::Variable(row)) if row.value.size_bytes() > VALUE_BYTES_MAX) {
        return None;
    }
    let bytes = codec::encoded_bytes(&(key, row))? + ROW_EXTRA_BYTES;
    (bytes <= bytes_max).then_some(bytes)
}

impl RowCache {
    /// Forget all rows, including those that readers are about to insert.
    pub(super) fn clear(&mut self) {
        self.partitions = BYTES_MAX.map(Partition::new);
        self.writes += 1;
    }

    /// Follow changes that were just stored.
    pub(super) fn write(&mut self, changes: Changes) {
        self.writes += 1;
        for prefix in &changes.cleared {
            if let Some(index) = partition_of(&prefix.first_key()) {
                self.partitions[index].clear(prefix);
            }
        }
        for (key, row) in changes.rows {
            match cached_bytes(&key, row.as_ref()) {
                Some(bytes) => self.insert(key, row, bytes),
                None => self.remove(&key),
            }
        }
    }

    /// `None` if the cache does not know whether the row exists.
    fn get(&self, key: &RowKey) -> Option<Option<Row>> {
        let groups = &self.partitions[partition_of(key)?].groups;
        let cached = groups.get(key.prefix_session())?.get(key)?;
        Some(cached.row.as_deref().cloned())
    }

    /// `bytes` is the result of [`cached_bytes`].
    fn insert(&mut self, key: RowKey, row: Option<Row>, bytes: usize) {
        if let Some(index) = partition_of(&key) {
            let row = row.map(Box::new);
            self.partitions[index].insert(key, Cached { row, bytes });
        }
    }

    fn remove(&mut self, key: &RowKey) {
        if let Some(index) = partition_of(key) {
            self.partitions[index].remove(key);
        }
    }
}

/// Rows that share a size limit.
#[derive(Debug)]
struct Partition {
    /// By [`RowKey::prefix_session`], so that clearing a prefix searches only the rows of its session.
    groups: HashMap<String, Group>,
    bytes: usize,
    bytes_max: usize,
}

type Group = HashMap<RowKey, Cached>;

#[derive(Debug)]
struct Cached {
    /// `None` if the row does not exist. The box keeps the empty places of a map small.
    row: Option<Box<Row>>,
    bytes: usize,
}

impl Partition {
    fn new(bytes_max: usize) -> Self {
        Self {
            groups: HashMap::default(),
            bytes: 0,
            bytes_max,
        }
    }

    fn insert(&mut self, key: RowKey, cached: Cached) {
        self.bytes += cached.bytes;
        let group = match self.groups.get_mut(key.prefix_session()) {
            Some(group) => group,
            None => self.groups.entry(key.prefix_session().into()).or_default(),
        };
        self.bytes -= group.insert(key, cached).map_or(0, |old| old.bytes);
        while self.bytes > self.bytes_max {
            self.make_room();
        }
    }

    fn remove(&mut self, key: &RowKey) {
        self.shrink_group(key.prefix_session(), |group| {
            group.remove(key).map_or(0, |cached| cached.bytes)
        });
    }

    fn clear(&mut self, prefix: &RowPrefix) {
        self.shrink_group(prefix.first_key().prefix_session(), |group| {
            drop_rows(group, |key, _| prefix.covers(key))
        });
    }

    /// `shrink` returns the bytes that it has freed.
    fn shrink_group(&mut self, session_id: &str, shrink: impl FnOnce(&mut Group) -> usize) {
        if let Some(group) = self.groups.get_mut(session_id) {
            self.bytes -= shrink(group);
            if group.is_empty() {
                self.groups.remove(session_id);
            }
        }
    }

    /// Drop missing rows and those of ended jobs, which every job leaves behind. Live rows are dropped only if they nearly
    /// fill the partition by themselves. The order of the maps is random, so that choice is too.
    fn make_room(&mut self) {
        self.drop_everywhere(|key, cached| cached.row.is_none() || has_ended(key));
        if self.bytes > self.bytes_max - self.bytes_max / DROP_ONE_IN {
            let mut numbers = (0..DROP_ONE_IN).cycle();
            self.drop_everywhere(|_, _| numbers.next() == Some(0));
        }
    }

    fn drop_everywhere(&mut self, mut is_dropped: impl FnMut(&RowKey, &Cached) -> bool) {
        self.groups.retain(|_, group| {
            self.bytes -= drop_rows(group, &mut is_dropped);
            !group.is_empty()
        });
    }
}

/// Returns the freed bytes.
fn drop_rows(group: &mut Group, mut is_dropped: impl FnMut(&RowKey, &Cached) -> bool) -> usize {
    let dropped = group.extract_if(|key, cached| is_dropped(key, cached));
    let bytes = dropped.map(|(_, cached)| cached.bytes).sum();
    // Empty places of a map are not counted.
    group.shrink_to(2 * group.len());
    bytes
}

/// Whether a row belongs to an ended job.
fn has_ended(key: &RowKey) -> bool {
    match key {
        RowKey::JobSteps(_, epoch, _) => *epoch != OPEN_EPOCH,
        _ => matches!(key, RowKey::EndedJob(..)),
    }
}

/// Read a row for a request, without waiting for the cache. `stored` reads the stored row.
pub(super) fn read_shared(
    cache: &RwLock<RowCache>,
    key: &RowKey,
    stored: impl FnOnce() -> Result<Option<Row>, RowsError>,
) -> Result<Option<Row>, RowsError> {
    let writes = match try_read(cache) {
        Some(cache) => match cache.get(key) {
            Some(row) => return Ok(row),
            None => Some(cache.writes),
        },
        None => None,
    };
    let row = stored()?;
    if let Some(bytes) = cached_bytes(key, row.as_ref())
        && let Some(mut cache) = try_write(cache)
        && writes == Some(cache.writes)
    {
        cache.insert(key.clone(), row.clone(), bytes);
    }
    Ok(row)
}

/// Reads rows through the cache, for one apply. Even a row that is too large for the cache is read only once.
pub(super) struct ReadThrough<'a, R> {
    cache: RefCell<&'a mut RowCache>,
    uncached: RefCell<HashMap<RowKey, Row>>,
    source: R,
}

impl<'a, R: Rows> ReadThrough<'a, R> {
    pub(super) fn new(cache: &'a mut RowCache, source: R) -> Self {
        Self {
            cache: RefCell::new(cache),
            uncached: RefCell::default(),
            source,
        }
    }
}

impl<R: Rows> Rows for ReadThrough<'_, R> {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        let (mut cache, mut uncached) = (self.cache.borrow_mut(), self.uncached.borrow_mut());
        if let Some(row) = cache.get(key) {
            return Ok(row);
        }
        if let Some(row) = uncached.get(key) {
            return Ok(Some(row.clone()));
        }
        let row = self.source.get(key)?;
        match (cached_bytes(key, row.as_ref()), &row) {
            (Some(bytes), _) => cache.insert(key.clone(), row.clone(), bytes),
            (None, Some(row)) => _ = uncached.insert(key.clone(), row.clone()),
            (None, None) => {}
        }
        Ok(row)
    }

    fn forget(&self, key: &RowKey) {
        // The job index compares a job with its old row, and a copy costs less than a read.
        if !matches!(key, RowKey::Job(..)) {
            self.cache.borrow_mut().remove(key);
            self.uncached.borrow_mut().remove(key);
        }
    }
}

#[cfg(test)]
mod tests;
