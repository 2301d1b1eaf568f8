//! The second part of a replay: applies events to rows, in bounded memory.

use std::collections::BTreeMap;
use std::mem::Discriminant;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{io, mem};

use foldhash::HashMap;
use snakepit_machine::{
    Answer, Event, MemoryRows, Row, RowKey, RowPrefix, Rows, RowsError, RowsMut,
};

use super::ReplayError;
use super::key_filter::KeyFilter;
use super::packed::Bytes;
use super::spill::{Entry, SpillMap, overlay};
use crate::codec::keys::{self, RowColumn};
use crate::codec::{self, RowsDigest, RowsDigester, StoredEvent};
use crate::error::CodecError;

/// Changed rows are encoded once this many bytes of events and stored rows have gone into them.
const RECENT_BYTES_MAX: usize = 4 << 20;
/// Recent rows have no order, so a clear scans them all. If there are more than this, it stores them instead.
const SCANNED_ROWS_MAX: usize = 128;
const USUAL_ROW_BYTES: usize = 512;

/// The rows of a replay. After an error, they must not be used any more.
#[derive(Debug, Default)]
pub struct ReplayedRows {
    /// Recently changed rows, which replace the stored ones. The next events are likely to change them again.
    /// A row is `None` while it is taken.
    recent: HashMap<RowKey, Option<Row>>,
    recent_bytes: AtomicUsize,
    /// Encoded rows by column and key, which is the order of the digest.
    stored: SpillMap,
    /// The keys and the [groups](group) of the stored rows, except for answers.
    stored_keys: KeyFilter,
    skips_jobs: bool,
    /// The first error of a write, which [`RowsMut`] cannot return.
    error: Option<io::Error>,
}

impl ReplayedRows {
    /// Rows for the events of only some sessions. They have no jobs, because those depend on other sessions.
    pub fn without_jobs() -> Self {
        Self {
            skips_jobs: true,
            ..Self::default()
        }
    }

    /// Decode an event and apply it. This does not check its hash.
    pub fn feed(&mut self, stored: &StoredEvent) -> Result<Event, ReplayError> {
        let event = super::decode(stored)?;
        snakepit_machine::replay(self, &event).map_err(|source| {
            let position = stored.position;
            ReplayError::NotApplicable { position, source }
        })?;
        *self.recent_bytes.get_mut() += stored.bytes.len();
        if *self.recent_bytes.get_mut() > RECENT_BYTES_MAX {
            self.store_recent()?;
        }
        match self.error.take() {
            None => Ok(event),
            Some(error) => Err(error.into()),
        }
    }

    /// End the replay, to list its sessions.
    pub fn into_sessions(mut self) -> io::Result<ReplayedSessions> {
        self.store_recent()?;
        Ok(ReplayedSessions(self))
    }

    /// A copy of all rows.
    pub fn to_memory(&self) -> io::Result<MemoryRows> {
        let mut rows = MemoryRows::default();
        for entry in self.entries()? {
            let (key, value) = entry?;
            let (column, key) = split_key(&key);
            rows.put(keys::decode_row_key(column, key)?, codec::decode(&value)?);
        }
        Ok(rows)
    }

    /// Digest of the rows.
    pub fn digest(&self) -> io::Result<RowsDigest> {
        let mut digester = RowsDigester::default();
        for entry in self.entries()? {
            let (key, value) = entry?;
            let (column, key) = split_key(&key);
            digester.row(column, key, &value);
        }
        Ok(digester.finish())
    }

    /// All rows, encoded and in order.
    fn entries(&self) -> io::Result<impl Iterator<Item = io::Result<Entry<'_>>>> {
        let mut recent = BTreeMap::new();
        for (key, row) in &self.recent {
            recent.insert(stored_key(key)?, stored_value(row.as_ref())?);
        }
        let stored = self.stored.range([0].into()..[u8::MAX].into());
        Ok(overlay(recent.into_iter(), stored))
    }

    /// Write or delete a row that is not among the recent ones.
    pub(super) fn store(&mut self, key: &RowKey, row: Option<&Row>) -> Result<(), CodecError> {
        match row {
            Some(_) => {
                self.stored_keys.insert(key);
                if let Some(group) = group(key) {
                    self.stored_keys.insert(&group);
                }
            }
            None if self.may_be_stored(key) => {}
            None => return Ok(()),
        }
        let (key, value) = (stored_key(key)?, stored_value(row)?);
        self.stored.set(&key, value.as_deref());
        Ok(())
    }

    fn store_recent(&mut self) -> io::Result<()> {
        *self.recent_bytes.get_mut() = 0;
        for (key, row) in mem::take(&mut self.recent) {
            self.store(&key, row.as_ref())?;
        }
        Ok(())
    }

    fn may_be_stored(&self, key: &RowKey) -> bool {
        matches!(key, RowKey::Request(..)) || self.stored_keys.may_contain(key)
    }

    fn load(&self, key: &RowKey) -> io::Result<Option<Row>> {
        if !self.may_be_stored(key) {
            return Ok(None);
        }
        let Some(value) = self.stored.get(&stored_key(key)?)? else {
            return Ok(None);
        };
        self.recent_bytes.fetch_add(value.len(), Ordering::Relaxed);
        Ok(Some(codec::decode(&value)?))
    }

    fn try_write(&mut self, write: impl FnOnce(&mut Self) -> io::Result<()>) {
        if let Err(error) = write(self) {
            self.error.get_or_insert(error);
        }
    }
}

impl From<&MemoryRows> for ReplayedRows {
    fn from(rows: &MemoryRows) -> Self {
        let mut replayed = Self::default();
        for (key, row) in rows.iter() {
            replayed.put(key.clone(), row.clone());
        }
        replayed
    }
}

impl Rows for ReplayedRows {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        if let Some(row) = self.recent.get(key) {
            return Ok(row.clone());
        }
        self.load(key).map_err(|error| RowsError {
            key: format!("{key:?}"),
            reason: error.to_string(),
        })
    }
}

impl RowsMut for ReplayedRows {
    fn put(&mut self, key: RowKey, row: Row) {
        self.recent.insert(key, Some(row));
    }

    fn delete(&mut self, key: RowKey) {
        self.recent.remove(&key);
        self.try_write(|rows| Ok(rows.store(&key, None)?));
    }

    fn clear(&mut self, prefix: RowPrefix) {
        self.try_write(|rows| {
            if rows.recent.len() > SCANNED_ROWS_MAX {
                rows.store_recent()?;
            }
            rows.recent.retain(|key, _| !prefix.covers(key));
            // The end of a session clears every kind of row, and each range on the disk costs a search.
            if group(&prefix.first_key()).is_some_and(|it| !rows.stored_keys.may_contain(&it)) {
                return Ok(());
            }
            rows.stored.clear(stored_range(&prefix)?)
        });
    }

    fn keeps_jobs(&self) -> bool {
        !self.skips_jobs
    }

    /// Answers bypass the recent rows, because nearly every event adds one, and none changes one.
    fn keep(&mut self, session_id: &str, epoch: u64, request_id: &str, answer: &Answer) {
        self.try_write(|rows| {
            let key = keys::request(session_id, epoch, request_id)?;
            let mut value = Vec::with_capacity(USUAL_ROW_BYTES);
            codec::encode_answer_into(answer, &mut value)?;
            let key = join_key(RowColumn::Requests, &key);
            rows.stored.set(&key, Some(&value));
            Ok(())
        });
    }

    fn take(&mut self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        match self.recent.get_mut(key) {
            Some(row) => Ok(row.take()),
            None => self.get(key),
        }
    }
}

/// The sessions at the end of a replay.
#[derive(Debug)]
pub struct ReplayedSessions(ReplayedRows);

impl ReplayedSessions {
    /// All rows, for lookups.
    pub fn rows(&self) -> &ReplayedRows {
        &self.0
    }

    /// The ids of the sessions, in order.
    pub fn ids(&self) -> impl Iterator<Item = io::Result<String>> {
        let column = RowColumn::Sessions as u8;
        let entries = self.0.stored.range([column].into()..[column + 1].into());
        entries.map(|entry| Ok(String::from_utf8_lossy(split_key(&entry?.0).1).into_owned()))
    }

    /// The rows of a session's variables, ordered by name.
    pub fn variables(&self, id: String) -> io::Result<impl Iterator<Item = io::Result<Row>>> {
        let range = stored_range(&RowPrefix::Variables(id))?;
        let entries = self.0.stored.range(range);
        Ok(entries.map(|entry| Ok(codec::decode(&entry?.1)?)))
    }
}

/// The kind and the session of a row that a prefix can cover. All rows of a prefix have the same group.
fn group(key: &RowKey) -> Option<(Discriminant<RowKey>, &str)> {
    match key {
        RowKey::Variable(id, _)
        | RowKey::Program(id, _)
        | RowKey::Tool(id, _)
        | RowKey::Chunk(id, ..)
        | RowKey::EndedJob(id, ..)
        | RowKey::JobSteps(id, ..)
        | RowKey::ConsumedSignal(id, ..) => Some((mem::discriminant(key), id)),
        _ => None,
    }
}

fn join_key(column: RowColumn, key: &[u8]) -> Vec<u8> {
    [&[column as u8], key].concat()
}

fn split_key(key: &[u8]) -> (RowColumn, &[u8]) {
    (RowColumn::ALL[usize::from(key[0])], &key[1..])
}

fn stored_key(key: &RowKey) -> Result<Vec<u8>, CodecError> {
    let (column, key) = keys::row_key(key)?;
    Ok(join_key(column, &key))
}

fn stored_value(row: Option<&Row>) -> Result<Option<Vec<u8>>, CodecError> {
    let Some(row) = row else { return Ok(None) };
    let mut value = Vec::with_capacity(USUAL_ROW_BYTES);
    codec::encode_into(row, &mut value)?;
    Ok(Some(value))
}

fn stored_range(prefix: &RowPrefix) -> Result<Range<Bytes>, CodecError> {
    let (column, start, end) = keys::row_range(prefix)?;
    Ok(join_key(column, &start).into()..join_key(column, &end).into())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn rows_are_the_same_wherever_they_spill(
            steps in vec((0..12, "[ab]{1,2}", "[xy]{1,2}", 0..3_u64), 1..300),
            memory_bytes_max in 0..3_000_usize,
            is_writable in prop::bool::weighted(0.8),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let parent = dir.path().join(if is_writable { "" } else { "missing" });
            let mut rows = ReplayedRows {
                stored: SpillMap::new(memory_bytes_max, vec![parent]),
                ..ReplayedRows::default()
            };
            let mut model = MemoryRows::default();
            for (version, (action, id, name, number)) in (0..).zip(steps) {
                let chunk = RowKey::Chunk(id.clone(), name.clone(), number);
                let request = RowKey::Request(id.clone(), number, name.clone());
                for target in [&mut rows as &mut dyn RowsMut, &mut model] {
                    let answer = Answer::ProgramPut { version };
                    match action {
                        0..=2 => target.put(chunk.clone(), Row::Request(answer)),
                        3 | 4 => target.keep(&id, number, &name, &answer),
                        5 => target.delete(chunk.clone()),
                        6 => target.delete(request.clone()),
                        7 => target.clear(RowPrefix::ListBefore(id.clone(), name.clone(), number)),
                        8 => target.clear(RowPrefix::RequestEpoch(id.clone(), number)),
                        9 => target.clear(RowPrefix::Lists(id.clone())),
                        _ => {}
                    }
                }
                if action >= 10 {
                    rows.store_recent().unwrap();
                }
                for key in [chunk, request] {
                    prop_assert_eq!(rows.get(&key).unwrap(), model.get(&key).unwrap());
                }
            }
            prop_assert_eq!(rows.digest().unwrap(), ReplayedRows::from(&model).digest().unwrap());
            prop_assert_eq!(rows.to_memory().unwrap(), model);
        }
    }

    #[test]
    fn a_clear_stores_the_recent_rows_only_if_they_are_many() {
        for (count, expected) in [(SCANNED_ROWS_MAX, SCANNED_ROWS_MAX - 1), (1_000, 0)] {
            let mut rows = ReplayedRows::default();
            let key = |number: usize| RowKey::Tool(number.to_string(), "tool".into());
            (0..count).for_each(|number| rows.put(key(number), Row::Deadline));
            rows.clear(RowPrefix::Tools("7".into()));
            assert_eq!(rows.recent.len(), expected);
            assert_eq!(rows.get(&key(7)).unwrap(), None);
            assert_eq!(rows.digest().unwrap().rows, count as u64 - 1);
        }
    }
}
