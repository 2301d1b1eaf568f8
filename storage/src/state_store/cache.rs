//! Cache of decoded rows that were recently read or written, so that requests on a busy session do not read them again.
//!
//! Applying locks the cache until it has changed both the stored rows and the cached ones. Readers never wait for the
//! lock: they read the stored row instead. So a reader always gets the row that is stored at that moment.

use std::cell::RefCell;
use std::sync::{Arc, RwLock};

use foldhash::HashMap;
use snakepit_machine::{Changes, Row, RowKey, RowPrefix, Rows, RowsError, SessionRow, VariableRow};

use crate::sync::{try_read, try_write};

/// Maximum size of the cache, in bytes.
const BYTES_MAX: usize = 64 << 20;
/// What a row counts besides its texts and its value, in bytes. This allows about 60,000 small rows.
const ROW_EXTRA_BYTES: usize = 1_024;
/// A full cache drops one in so many rows. If it dropped all, every busy session would wait for the disk at once.
const DROP_ONE_IN: usize = 8;
/// Maximum size of a row in the cache, in bytes.
const ROW_BYTES_MAX: usize = 256 << 10;
/// Maximum size of a variable's value in the cache, in bytes.
const VALUE_BYTES_MAX: u64 = 4 << 10;

/// The cache of one generation of the state.
#[derive(Debug, Default)]
pub(super) struct RowCache {
    head: Option<Option<Row>>,
    outage_end: Option<Option<Row>>,
    /// By session, so that the end of one does not search all rows.
    sessions: HashMap<String, CachedSession>,
    bytes: usize,
    /// Number of writes. A row that was read before the last one may be outdated.
    writes: u64,
}

#[derive(Debug, Default)]
struct CachedSession {
    row: Option<Cached<SessionRow>>,
    variables: HashMap<String, Cached<VariableRow>>,
}

#[derive(Debug)]
struct Cached<T> {
    /// `None` if the row does not exist.
    row: Option<Arc<T>>,
    bytes: usize,
}

impl CachedSession {
    fn is_empty(&self) -> bool {
        self.row.is_none() && self.variables.is_empty()
    }
}

impl RowCache {
    /// Follow changes that were just stored.
    pub(super) fn write(&mut self, changes: Changes) {
        self.writes += 1;
        for prefix in &changes.cleared {
            // No other prefix covers cached rows.
            if let RowPrefix::Variables(id) = prefix
                && let Some(session) = self.sessions.remove(id)
            {
                let variables = session.variables.values().map(|cached| cached.bytes);
                self.bytes -= variables.sum::<usize>();
                self.bytes -= session.row.map_or(0, |cached| cached.bytes);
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
        match key {
            RowKey::Head => self.head.clone(),
            RowKey::OutageEnd => self.outage_end.clone(),
            RowKey::Session(id) => {
                let cached = self.sessions.get(id)?.row.as_ref()?;
                Some(cached.row.clone().map(Row::Session))
            }
            RowKey::Variable(id, name) => {
                let cached = self.sessions.get(id)?.variables.get(name)?;
                Some(cached.row.clone().map(Row::Variable))
            }
            _ => None,
        }
    }

    /// `bytes` is the result of [`cached_bytes`].
    fn insert(&mut self, key: RowKey, row: Option<Row>, bytes: usize) {
        let replaced = match key {
            RowKey::Head => {
                self.head = Some(row);
                return;
            }
            RowKey::OutageEnd => {
                self.outage_end = Some(row);
                return;
            }
            RowKey::Session(id) => {
                let row = match row {
                    Some(Row::Session(row)) => Some(row),
                    _ => None,
                };
                let session = self.sessions.entry(id).or_default();
                let replaced = session.row.replace(Cached { row, bytes });
                replaced.map(|cached| cached.bytes)
            }
            RowKey::Variable(id, name) => {
                let row = match row {
                    Some(Row::Variable(row)) => Some(row),
                    _ => None,
                };
                let session = self.sessions.entry(id).or_default();
                let replaced = session.variables.insert(name, Cached { row, bytes });
                replaced.map(|cached| cached.bytes)
            }
            _ => return,
        };
        self.bytes = self.bytes + bytes - replaced.unwrap_or(0);
        while self.bytes > BYTES_MAX {
            self.drop_some();
        }
    }

    fn remove(&mut self, key: &RowKey) {
        let (id, name) = match key {
            RowKey::Session(id) => (id, None),
            RowKey::Variable(id, name) => (id, Some(name)),
            RowKey::Head => {
                self.head = None;
                return;
            }
            RowKey::OutageEnd => {
                self.outage_end = None;
                return;
            }
            _ => return,
        };
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };
        let bytes = match name {
            Some(name) => session.variables.remove(name).map(|cached| cached.bytes),
            None => session.row.take().map(|cached| cached.bytes),
        };
        self.bytes -= bytes.unwrap_or(0);
        if session.is_empty() {
            self.sessions.remove(id);
        }
    }

    /// Drop some rows, and at least one. The order of the maps is random, so the choice is too.
    fn drop_some(&mut self) {
        let mut number = 0_usize;
        let mut keeps = |bytes: usize| {
            let is_dropped = number.is_multiple_of(DROP_ONE_IN);
            number += 1;
            self.bytes -= if is_dropped { bytes } else { 0 };
            !is_dropped
        };
        self.sessions.retain(|_, session| {
            session.variables.retain(|_, cached| keeps(cached.bytes));
            // Empty places of a map are not counted.
            session.variables.shrink_to(2 * session.variables.len());
            session.row.take_if(|cached| !keeps(cached.bytes));
            !session.is_empty()
        });
    }
}

/// What a row counts in the cache, in bytes. `None` unless it is small and is usually read again.
fn cached_bytes(key: &RowKey, row: Option<&Row>) -> Option<usize> {
    let bytes = match (key, row) {
        (RowKey::Head | RowKey::OutageEnd, _) => 0,
        (RowKey::Session(id), None) => id.len(),
        (RowKey::Session(id), Some(Row::Session(row))) => {
            let bindings = row.bindings.iter();
            let bindings = bindings.flat_map(|(pool, binding)| [pool, &binding.worker]);
            id.len() + row.texts().chain(bindings).map(String::len).sum::<usize>()
        }
        (RowKey::Variable(id, name), None) => id.len() + name.len(),
        (RowKey::Variable(id, name), Some(Row::Variable(row)))
            if row.value.size_bytes() <= VALUE_BYTES_MAX =>
        {
            let content = usize::try_from(row.value.size_bytes() + row.documents_bytes()).ok()?;
            id.len() + name.len() + content
        }
        _ => return None,
    };
    (bytes <= ROW_BYTES_MAX).then_some(bytes + ROW_EXTRA_BYTES)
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

/// Reads rows through the cache, for applying.
pub(super) struct ReadThrough<'a, R> {
    cache: RefCell<&'a mut RowCache>,
    source: R,
}

impl<'a, R: Rows> ReadThrough<'a, R> {
    pub(super) fn new(cache: &'a mut RowCache, source: R) -> Self {
        Self {
            cache: RefCell::new(cache),
            source,
        }
    }
}

impl<R: Rows> Rows for ReadThrough<'_, R> {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        if let Some(row) = self.cache.borrow().get(key) {
            return Ok(row);
        }
        let row = self.source.get(key)?;
        if let Some(bytes) = cached_bytes(key, row.as_ref()) {
            self.cache
                .borrow_mut()
                .insert(key.clone(), row.clone(), bytes);
        }
        Ok(row)
    }

    fn forget(&self, key: &RowKey) {
        self.cache.borrow_mut().remove(key);
    }

    fn keeps(&self, key: &RowKey, row: &Row) -> bool {
        cached_bytes(key, Some(row)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{Body, Command, CreateSession, Limits, Origin, Proposal};
    use snakepit_machine::{RegisterVariable, Value};

    use super::*;
    use crate::records::{ApplyEntry, EntryId, EntryPayload};
    use crate::state_store::StateStore;
    use crate::traits::StateStorage as _;

    fn count(cache: &RowCache) -> usize {
        let rows = |session: &CachedSession| session.row.iter().len() + session.variables.len();
        cache.sessions.values().map(rows).sum()
    }

    fn limits() -> Limits {
        Limits {
            metadata_bytes_max: 1 << 20,
            ..Limits::default()
        }
    }

    /// Create a session and a variable, both with metadata of this size.
    fn create(id: &str, metadata_bytes: usize) -> [Command; 2] {
        let metadata = || [("key".to_owned(), "x".repeat(metadata_bytes))].into();
        let session = Body::CreateSession(CreateSession {
            session_id: id.into(),
            metadata: metadata(),
            ttl_ms: 60_000,
            config: Default::default(),
            subject: String::new(),
        });
        let variable = Body::RegisterVariable(RegisterVariable {
            session_id: id.into(),
            name: "v".into(),
            type_name: "integer".into(),
            value: Value::Integer(1.into()),
            constraints_json: String::new(),
            metadata: metadata(),
            access_json: String::new(),
        });
        [session, variable].map(|body| Command {
            origin: Origin::default(),
            body,
        })
    }

    #[test]
    fn large_rows_are_not_cached() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(dir.path()).unwrap();
        let payload = EntryPayload::Proposal(Proposal {
            time_ms: 1,
            version: 1,
            limits: limits(),
            commands: [create("small", 10), create("large", 300_000)].concat(),
        });
        let id = EntryId { term: 1, index: 1 };
        state.apply(vec![ApplyEntry { id, payload }]).unwrap();

        let mut cache = RowCache::default();
        let rows = ReadThrough::new(&mut cache, state.rows());
        for id in ["small", "large"] {
            let variable = RowKey::Variable(id.into(), "v".into());
            for key in [RowKey::Session(id.into()), variable] {
                let row = rows.get(&key).unwrap().unwrap();
                assert_eq!(rows.keeps(&key, &row), id == "small", "{key:?}");
            }
        }
        assert_eq!(count(&cache), 2);
    }

    #[test]
    fn the_total_size_is_limited() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(dir.path()).unwrap();
        let payload = EntryPayload::Proposal(Proposal {
            time_ms: 1,
            version: 1,
            limits: limits(),
            commands: create("s", 200_000).into(),
        });
        let id = EntryId { term: 1, index: 1 };
        state.apply(vec![ApplyEntry { id, payload }]).unwrap();
        let row = state.rows().get(&RowKey::Session("s".into())).unwrap();
        let mut cache = RowCache::default();
        for number in 0..1_000 {
            let key = RowKey::Session(format!("s{number:03}"));
            let bytes = cached_bytes(&key, row.as_ref()).unwrap();
            assert!(bytes > 200_000);
            cache.insert(key, row.clone(), bytes);
            assert!(cache.bytes <= BYTES_MAX);
            assert_eq!(cache.bytes, count(&cache) * bytes);
            assert!(number < 400 || cache.bytes > BYTES_MAX / 4 * 3, "most stay");
        }
    }

    fn missing_variable(session: usize, name: &str) -> RowKey {
        RowKey::Variable(format!("s{session}"), name.into())
    }

    #[test]
    fn ten_thousand_busy_sessions_fit() {
        let cache = RwLock::default();
        for session in 0..10_000 {
            for name in ["a", "b", "c", "d"] {
                read_shared(&cache, &missing_variable(session, name), || Ok(None)).unwrap();
            }
        }
        assert_eq!(count(&cache.read().unwrap()), 40_000);
    }

    #[test]
    fn names_of_missing_rows_count() {
        let cache = RwLock::<RowCache>::default();
        let name = "x".repeat(200_000);
        for session in 0..400 {
            read_shared(&cache, &missing_variable(session, &name), || Ok(None)).unwrap();
        }
        assert!(count(&cache.read().unwrap()) <= BYTES_MAX / name.len());
    }

    #[test]
    fn an_ended_session_frees_its_rows() {
        let cache = RwLock::<RowCache>::default();
        let keys = [RowKey::Session("s1".into()), missing_variable(1, "v")];
        for key in &keys {
            read_shared(&cache, key, || Ok(None)).unwrap();
        }
        let mut cache = cache.into_inner().unwrap();
        assert_eq!(count(&cache), 2);
        cache.write(Changes {
            cleared: [RowPrefix::Variables("s1".into())].into(),
            ..Changes::default()
        });
        assert_eq!((cache.sessions.len(), cache.bytes), (0, 0));
    }

    #[test]
    fn a_row_that_was_read_before_a_write_is_not_cached() {
        let cache = RwLock::<RowCache>::default();
        let key = RowKey::OutageEnd;
        let [old, new] = [1, 2].map(|time_ms| Some(Row::OutageEnd(time_ms)));
        let overtaken = || {
            cache.write().unwrap().write(Changes {
                rows: [(key.clone(), new.clone())].into(),
                ..Changes::default()
            });
            Ok(old.clone())
        };
        assert_eq!(read_shared(&cache, &key, overtaken).unwrap(), old);
        let cached = read_shared(&cache, &key, || unreachable!());
        assert_eq!(cached.unwrap(), new);
    }

    #[test]
    fn readers_get_stored_rows_while_entries_are_applied() {
        let cache = RwLock::default();
        let key = RowKey::OutageEnd;
        let [old, new] = [1, 2].map(|time_ms| Some(Row::OutageEnd(time_ms)));
        read_shared(&cache, &key, || Ok(old)).unwrap();
        let _applying = cache.write().unwrap();
        assert_eq!(read_shared(&cache, &key, || Ok(new.clone())).unwrap(), new);
    }
}
