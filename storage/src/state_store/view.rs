//! A consistent view of the rows.

use std::io;
use std::sync::Arc;

use rocksdb::{
    DBIteratorWithThreadMode, Direction, IteratorMode, PrefixRange, ReadOptions, Snapshot,
};
use snakepit_machine::{
    Chunks, PoolRow, ProgramRow, Row, RowKey, RowPrefix, Rows, RowsError, SegmentRow, SessionRow,
    SubjectRow, ToolRow, VariableRow, glob,
};

use super::columns;
use super::db::{StateDb, decode_or_default};
use crate::codec::keys::{self, RowColumn};
use crate::codec::meta::{self, ChainMeta};
use crate::codec::{self, RowBytes, RowsDigest, RowsDigester};
use crate::error::{damaged, rocksdb_error};
use crate::records::AppliedState;

/// The state at one moment, without later changes. A view that exists for long keeps old rows on disk.
pub struct StateView<'a> {
    db: &'a StateDb,
    snapshot: Snapshot<'a>,
}

impl<'a> StateView<'a> {
    pub(super) fn new(db: &'a StateDb) -> Self {
        Self {
            db,
            snapshot: db.raw().snapshot(),
        }
    }

    /// The instance, and options that read it as of this view.
    pub(super) fn reader(&self) -> (&StateDb, ReadOptions) {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        (self.db, options)
    }

    /// The last applied entry and the membership.
    pub fn applied(&self) -> io::Result<AppliedState> {
        decode_or_default(self.mark(meta::APPLIED_KEY)?)
    }

    /// Position and hash of the last event.
    pub fn chain_head(&self) -> io::Result<(u64, [u8; 32])> {
        let chain: ChainMeta = decode_or_default(self.mark(meta::CHAIN_KEY)?)?;
        Ok((chain.position, chain.hash))
    }

    /// Sessions whose ids match a glob pattern, in the order of their ids, including those whose deadline has passed.
    /// They begin after `after_id`, or with the first one if it is empty.
    pub fn find_sessions<'b>(
        &'b self,
        pattern: &str,
        after_id: &str,
    ) -> io::Result<impl Iterator<Item = io::Result<SessionRow>> + use<'a, 'b>> {
        let all = (RowColumn::Sessions, Vec::new());
        self.find(all, pattern, after_id, |row| match row {
            Row::Session(session) => Some(Arc::unwrap_or_clone(session)),
            _ => None,
        })
    }

    /// Like [`Self::find_sessions`], for the variables of a session and their names.
    pub fn find_variables<'b>(
        &'b self,
        session_id: &str,
        pattern: &str,
        after_name: &str,
    ) -> io::Result<impl Iterator<Item = io::Result<VariableRow>> + use<'a, 'b>> {
        let prefix = keys::row_prefix(&RowPrefix::Variables(session_id.into()))?;
        self.find(prefix, pattern, after_name, |row| match row {
            Row::Variable(variable) => Some(Arc::unwrap_or_clone(variable)),
            _ => None,
        })
    }

    /// Like [`Self::find_sessions`], for the programs of a session. An empty session id selects global programs.
    pub fn find_programs<'b>(
        &'b self,
        session_id: &str,
        pattern: &str,
        after_id: &str,
    ) -> io::Result<impl Iterator<Item = io::Result<ProgramRow>> + use<'a, 'b>> {
        let prefix = keys::row_prefix(&RowPrefix::Programs(session_id.into()))?;
        self.find(prefix, pattern, after_id, |row| match row {
            Row::Program(program) => Some(Arc::unwrap_or_clone(program)),
            _ => None,
        })
    }

    /// The rows whose keys consist of `prefix` and a name that matches, one at a time. `content` returns `None` if a row
    /// has the wrong type.
    fn find<'b, T>(
        &'b self,
        (column, prefix): (RowColumn, Vec<u8>),
        pattern: &str,
        after: &str,
        content: fn(Row) -> Option<T>,
    ) -> io::Result<impl Iterator<Item = io::Result<T>> + use<'a, 'b, T>> {
        let pattern = glob::shortened(pattern);
        let fixed = pattern.split(['*', '?']).next().unwrap_or_default();
        let key_of = |name: &str| [&prefix[..], name.as_bytes()].concat();
        let mut options = ReadOptions::default();
        options.set_iterate_range(PrefixRange(key_of(fixed)));
        let family = self.db.column(column.family())?;
        let mut items = self.snapshot.raw_iterator_cf_opt(family, options);
        // The first possible key after this name.
        items.seek(key_of(fixed.max(format!("{after}\0").as_str())));
        Ok(std::iter::from_fn(move || {
            // The key has the name, so other rows are skipped without decoding them.
            let is_other = |key: &[u8]| {
                str::from_utf8(&key[prefix.len()..])
                    .is_ok_and(|name| !glob::matches(&pattern, name))
            };
            while items.key().is_some_and(is_other) {
                items.next();
            }
            let Some(value) = items.value() else {
                let error = items.status().err();
                return error.map(|error| Err(rocksdb_error("read rows")(error)));
            };
            let row = match codec::decode(value).map(content) {
                Ok(Some(row)) => Ok(row),
                Ok(None) => Err(damaged(format_args!(
                    "a row in {column:?} has the wrong type"
                ))),
                Err(error) => Err(error.into()),
            };
            items.next();
            Some(row)
        }))
    }

    /// The ids that begin with `prefix`, of the requests on a session whose answers are stored.
    pub fn answered_ids(&self, session: &SessionRow, prefix: &str) -> io::Result<Vec<String>> {
        let (mut ids, current) = (Vec::new(), session.answers.epoch);
        for epoch in current.saturating_sub(1)..=current {
            let first = RowKey::Request(session.id.clone(), epoch, prefix.to_owned());
            let (column, first) = keys::row_key(&first)?;
            for item in self.iterate(column, first.clone(), &first)? {
                let (key, _) = item.map_err(rocksdb_error("read answers"))?;
                if let RowKey::Request(_, _, id) = keys::decode_row_key(column, &key)? {
                    ids.push(id);
                }
            }
        }
        Ok(ids)
    }

    /// Tools of a session in the order of their names.
    pub fn list_tools(&self, session_id: &str) -> io::Result<Vec<ToolRow>> {
        let prefix = keys::row_prefix(&RowPrefix::Tools(session_id.into()))?;
        self.list(prefix, "", usize::MAX, |row| match row {
            Row::Tool(tool) => Some(tool),
            _ => None,
        })
    }

    /// Pools of the cluster in the order of their names.
    pub fn list_pools(&self) -> io::Result<Vec<PoolRow>> {
        let all = (RowColumn::Pools, Vec::new());
        // This skips the parts of releases.
        self.list(all, "\x01", usize::MAX, |row| match row {
            Row::Pool(pool) => Some(pool),
            _ => None,
        })
    }

    /// Archived segments in the order of their events.
    pub(super) fn list_segments(&self) -> io::Result<Vec<SegmentRow>> {
        let all = (RowColumn::Segments, Vec::new());
        self.list(all, "", usize::MAX, |row| match row {
            Row::Segment(segment) => Some(segment),
            _ => None,
        })
    }

    /// Subjects in the order of their names, beginning after `after_name`, including erased ones.
    pub fn list_subjects(
        &self,
        after_name: Option<&str>,
        limit: usize,
    ) -> io::Result<Vec<SubjectRow>> {
        let all = (RowColumn::Subjects, Vec::new());
        self.list(
            all,
            after_name.unwrap_or_default(),
            limit,
            |row| match row {
                Row::Subject(subject) => Some(subject),
                _ => None,
            },
        )
    }

    fn list<T>(
        &self,
        prefix: (RowColumn, Vec<u8>),
        after: &str,
        limit: usize,
        content: fn(Row) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let rows = self.find(prefix, "*", after, content)?;
        rows.take(limit).collect()
    }

    /// All rows in canonical order, one at a time.
    pub fn row_bytes(&self) -> impl Iterator<Item = io::Result<RowBytes>> + '_ {
        RowColumn::ALL.iter().flat_map(|column| {
            // The rows of the cluster are records in `meta`, and the key of the first one is empty.
            let prefix = match column {
                RowColumn::Head => meta::HEAD_KEY,
                _ => &[],
            };
            let (items, error) = match self.iterate(*column, prefix.to_vec(), prefix) {
                Ok(items) => (Some(items), None),
                Err(error) => (None, Some(Err(error))),
            };
            let rows = items.into_iter().flatten().map(|item| {
                let (key, value) = item.map_err(rocksdb_error("read rows"))?;
                Ok(RowBytes {
                    column: *column,
                    key: key[prefix.len()..].to_vec(),
                    value: value.into_vec(),
                })
            });
            error.into_iter().chain(rows)
        })
    }

    /// Digest of all rows; reads all of them.
    pub fn rows_digest(&self) -> io::Result<RowsDigest> {
        let mut digester = RowsDigester::default();
        for row in self.row_bytes() {
            let row = row?;
            digester.row(row.column, &row.key, &row.value);
        }
        Ok(digester.finish())
    }

    /// Iterate over the keys with `prefix`, from `start` on.
    fn iterate(
        &self,
        column: RowColumn,
        prefix: Vec<u8>,
        start: &[u8],
    ) -> io::Result<DBIteratorWithThreadMode<'_, rocksdb::DB>> {
        let mut options = ReadOptions::default();
        options.set_iterate_range(PrefixRange(prefix));
        let mode = IteratorMode::From(start, Direction::Forward);
        let family = self.db.column(column.family())?;
        Ok(self.snapshot.iterator_cf_opt(family, options, mode))
    }

    fn mark(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.snapshot
            .get_cf(self.db.column(columns::META)?, key)
            .map_err(rocksdb_error("read the state's marks"))
    }
}

impl Rows for StateView<'_> {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        super::rows::read(self.db, key, |family, bytes| {
            self.snapshot.get_pinned_cf(family, bytes)
        })
    }

    fn list_chunks(&self, key: &RowKey, backwards: bool) -> Option<Chunks<'_>> {
        super::rows::read_chunks(self.reader(), key, backwards, None)
    }
}
