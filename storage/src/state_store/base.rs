//! Writes the state as a base, and loads one. A base has only current rows, unlike the tables of a snapshot, which still
//! contain deleted values.

use std::io::{self, ErrorKind, Write};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rocksdb::{Direction, IteratorMode, WriteBatch};
use snakepit_machine::{Overlay, RowsExt as _};

use super::cache::{ReadThrough, RowCache};
use super::db::{StateDb, decode_or_default};
use super::dropped::{Directory, recorded_url};
use super::pins::is_unavailable;
use super::{StateStore, StateView, columns, commit, events};
use crate::codec::base::{Header, Record, Writer, invalid};
use crate::codec::keys::{self, RowColumn};
use crate::codec::meta::{self, ChainMeta};
use crate::codec::segment_index::DROPPED;
use crate::codec::{RowBytes, RowsDigest, StoredEvent};
use crate::error::{rocksdb_error, rows_error};
use crate::identity::make_dir;
use crate::lineage::History;
use crate::records::AppliedState;
use crate::segment::{Loss, is_missing, is_unreachable};
use crate::sync::write;
use crate::tree::{Frontier, STORED_LEVELS, StoredTree as _, Subtree};
use crate::{codec, replay};

/// The columns of [`Record::Index`], and their first keys. With these, reads of lost events fail instead of finding nothing.
const INDEXES: [(&str, &[u8]); 3] = [
    (columns::EVENT_BY_SESSION, &[]),
    (columns::EVENT_BY_CALL, &[]),
    (columns::TREE, &[DROPPED]),
];
/// Size at which a batch of rows is written.
const BATCH_BYTES: usize = 1 << 20;
/// Scratch rows leave this much room above the reserve, so that they do not make the node refuse writes.
const ROOM_BYTES_MIN: u64 = 64 << 20;

impl StateStore {
    /// Write a base with which a backup can begin after the last lost event. Writes nothing if no event is lost.
    ///
    /// # Errors
    ///
    /// If the state or the archive cannot be read, or `out` fails.
    pub fn write_first_base(&self, out: impl Write) -> io::Result<()> {
        match self.last_lost()? {
            None => Ok(()),
            lost => self.write_base(lost, |_| Ok(out))?.flush(),
        }
    }

    /// Position and chain hash of the last event that is neither on this node nor in its archive. If that hash is lost
    /// too, it is the next event.
    fn last_lost(&self) -> io::Result<Option<(u64, [u8; 32])>> {
        let db = self.db();
        if let Some(row) = events::logged_segment(&db, self.last_missing()?)? {
            return Ok(row.hash.try_into().ok().map(|hash| (row.last, hash)));
        }
        let (dropped, remote) = (db.dropped(), db.segments().remote());
        if dropped == 0 {
            return Ok(None);
        }
        // An archive that does not respond has lost nothing.
        let url = Some(remote.url()).filter(|url| !url.is_empty());
        let files = remote
            .store(&url.map_or_else(|| recorded_url(&db), Ok)?)?
            .list()?;
        let known = remote.lost();
        for span in Directory::of(&db)?.spans(dropped)?.iter().rev() {
            let size = files.get(&span.name()?.segment).map(|file| file.bytes);
            let last = dropped.min(*span.positions.end());
            let is_damaged = |it: &Loss| it.is_damaged && (it.first..=it.last).contains(&last);
            let is_gone = || match events::read(&db, last, 2, 0) {
                // A missing folder is listed as empty, but may only be unmounted.
                Err(error) if is_unreachable(&error) && !is_missing(&error) => {
                    Err(io::Error::new(ErrorKind::NotConnected, error))
                }
                read => Ok(read.is_err()),
            };
            if known.iter().any(is_damaged)
                || (size != Some(span.files.segment_bytes) && is_gone()?)
            {
                let end = |last| Ok(Some((last, events::hash_at(&db, last)?)));
                return end(last).or_else(|_: io::Error| end(last + 1));
            }
        }
        Ok(None)
    }

    /// Write the present state, one row at a time, to the output that `begin` returns.
    pub(crate) fn write_base<W: Write>(
        &self,
        lost: Option<(u64, [u8; 32])>,
        begin: impl FnOnce(&Header) -> io::Result<W>,
    ) -> io::Result<W> {
        let history = self.history()?.cloned().unwrap_or_default();
        let db = self.db();
        let view = StateView::new(&db);
        let header = header(&db, &view, history, lost)?;
        let mut writer = Writer::new(begin(&header)?, &header)?;
        visit_records(&db, &view, &header, |record| writer.push(&record))?;
        writer.finish()
    }

    /// Load the state of a stopped node like a base. What it has dropped stays dropped, and the store lacks its other events.
    pub(crate) fn import_node(&self, db: &StateDb, history: History) -> io::Result<Header> {
        let (view, mut import) = (StateView::new(db), self.import_base());
        let lost = (db.dropped(), Default::default());
        let header = header(db, &view, history, Some(lost))?;
        visit_records(db, &view, &header, |record| import.push(record))?;
        import.finish(&header)?;
        Ok(header)
    }

    /// Begin to load a base. The store must have no rows.
    pub(crate) fn import_base(&self) -> BaseImport<'_> {
        BaseImport {
            state: self,
            loader: Loader::new(self.db()),
            nodes: Frontier::default(),
        }
    }

    /// Record the history of a store that began at a base with this position and history.
    pub(crate) fn continue_history(&self, position: u64, earlier: History) -> io::Result<()> {
        let history = earlier.continued(position, self.head().position, |position| {
            self.event(position)
        })?;
        let mut loader = Loader::new(self.db());
        loader.put(
            columns::META,
            meta::HISTORY_KEY,
            &serde_json::to_vec(&history)?,
        )?;
        loader.write()
    }

    /// Empty rows on the disk of the data directory.
    pub(crate) fn scratch_rows(&self) -> io::Result<ScratchRows<'_>> {
        self.check_room(self.disk_usage()?.rows)?;
        let folder = self.shared.data.scratch();
        make_dir(&folder)?;
        let path = folder.join(uuid::Uuid::new_v4().simple().to_string());
        let db = StateDb::open(&path, self.db().segments().clone())?;
        db.mark_replaced();
        Ok(ScratchRows {
            state: self,
            loader: Loader::new(Arc::new(db)),
        })
    }

    fn check_room(&self, bytes: u64) -> io::Result<()> {
        let message = "the disk has no room for a second copy of the rows; hint: free up space, or enlarge the disk";
        // What is kept free is at least half of the reserve, below which the node refuses writes.
        let kept_free = self.shared.kept_free.load(Ordering::Relaxed);
        match self.room().saturating_sub(kept_free) >= bytes + ROOM_BYTES_MIN {
            true => Ok(()),
            false => Err(io::Error::new(ErrorKind::StorageFull, message)),
        }
    }
}

fn header(
    db: &StateDb,
    view: &StateView<'_>,
    history: History,
    lost: Option<(u64, [u8; 32])>,
) -> io::Result<Header> {
    let chain = db
        .raw()
        .get_cf_opt(db.column(columns::META)?, meta::CHAIN_KEY, &view.reader().1);
    Ok(Header {
        chain: decode_or_default(chain.map_err(rocksdb_error("read the state's marks"))?)?,
        time_ms: view.head().map_err(rows_error)?.time_ms,
        entry: view.applied()?.last,
        history,
        lost,
    })
}

/// Visit the records of a base after its header.
fn visit_records(
    db: &StateDb,
    view: &StateView<'_>,
    header: &Header,
    mut visit: impl FnMut(Record) -> io::Result<()>,
) -> io::Result<()> {
    for row in view.row_bytes() {
        visit(Record::Row(row?))?;
    }
    for index in 0..header.chain.position >> STORED_LEVELS {
        let level = STORED_LEVELS;
        visit(Record::Node(db.subtree_hash(Subtree { level, index })?))?;
    }
    for position in view.live_positions()? {
        match events::read_one(db, position) {
            Err(error) if is_unavailable(&error) => {}
            event => visit(Record::Pinned(event?))?,
        }
    }
    if let Some((lost, _)) = header.lost {
        for (number, (name, start)) in (0..).zip(INDEXES) {
            let mode = IteratorMode::From(start, Direction::Forward);
            for item in db
                .raw()
                .iterator_cf_opt(db.column(name)?, view.reader().1, mode)
            {
                let (key, mut value) = item.map_err(rocksdb_error("read an index"))?;
                if name == columns::TREE && *key == [DROPPED] {
                    // The backup has the later ones. The last segment may go on beyond the dropped events.
                    let dropped = keys::decode_number("event", &value)?;
                    let span = Directory::of(db)?.span_at(dropped)?;
                    let end = span.map_or(dropped, |span| *span.positions.end());
                    value = keys::number(lost.min(end)).into();
                } else if name != columns::TREE && keys::decode_indexed_event(&key)? > lost {
                    continue;
                }
                visit(Record::Index(number, key.into(), value.into()))?;
            }
        }
    }
    Ok(())
}

/// Writes many keys in batches. They are durable only after a flush.
struct Loader {
    db: Arc<StateDb>,
    batch: WriteBatch,
}

impl Loader {
    fn new(db: Arc<StateDb>) -> Self {
        let batch = WriteBatch::default();
        Self { db, batch }
    }

    fn put(&mut self, column: &str, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.batch.put_cf(self.db.column(column)?, key, value);
        match self.batch.size_in_bytes() < BATCH_BYTES {
            true => Ok(()),
            false => self.write(),
        }
    }

    fn put_row(&mut self, row: &RowBytes) -> io::Result<()> {
        match row.column {
            RowColumn::Head => self.put(
                columns::META,
                &[meta::HEAD_KEY, &row.key].concat(),
                &row.value,
            ),
            column => self.put(column.family(), &row.key, &row.value),
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let written = self.db.raw().write_without_wal(mem::take(&mut self.batch));
        written.map_err(rocksdb_error("write rows"))
    }
}

/// A base that is being loaded.
pub(crate) struct BaseImport<'a> {
    state: &'a StateStore,
    loader: Loader,
    /// The tree above the lowest stored level.
    nodes: Frontier,
}

impl BaseImport<'_> {
    pub(crate) fn push(&mut self, record: Record) -> io::Result<()> {
        match record {
            Record::Row(row) => self.loader.put_row(&row),
            Record::Pinned(event) => self.state.restore_pins(&[event]),
            Record::Index(number, key, value) => {
                let index = INDEXES.get(usize::from(number));
                let (name, _) = index.ok_or_else(|| invalid("the base has an unknown index"))?;
                self.loader.put(name, &key, &value)
            }
            Record::Node(hash) => {
                let (level, index) = (0, self.nodes.size());
                let mut new = vec![(Subtree { level, index }, hash)];
                self.nodes.push(hash, |subtree, hash| {
                    new.extend(subtree.is_stored().then_some((subtree, *hash)));
                });
                new.into_iter().try_for_each(|(mut subtree, hash)| {
                    subtree.level += STORED_LEVELS;
                    self.loader
                        .put(columns::TREE, &keys::subtree(subtree), &hash)
                })
            }
        }
    }

    pub(crate) fn finish(mut self, header: &Header) -> io::Result<()> {
        let applied = AppliedState {
            last: header.entry,
            ..AppliedState::default()
        };
        self.loader
            .put(columns::META, meta::APPLIED_KEY, &codec::encode(&applied)?)?;
        self.loader.put(
            columns::META,
            meta::CHAIN_KEY,
            &codec::encode(&header.chain)?,
        )?;
        self.loader.write()?;
        let db = &self.loader.db;
        db.load_dropped()?;
        write(db.cache()).clear();
        *write(&self.state.shared.summary) = Arc::new(db.summary()?);
        self.state.restore_pins(&[])
    }
}

/// The rows of a replay that may not fit into memory. They are deleted when this is dropped.
pub(crate) struct ScratchRows<'a> {
    state: &'a StateStore,
    loader: Loader,
}

impl ScratchRows<'_> {
    /// Add a row of a base.
    pub(crate) fn push(&mut self, row: &RowBytes) -> io::Result<()> {
        if self.loader.batch.is_empty() {
            self.state.check_room(0)?;
        }
        self.loader.put_row(row)
    }

    /// Apply the events that continue a chain.
    pub(crate) fn replay(
        &mut self,
        chain: &mut ChainMeta,
        events: &[StoredEvent],
    ) -> io::Result<()> {
        self.state.check_room(0)?;
        self.loader.write()?;
        let Loader { db, batch } = &mut self.loader;
        let mut cache = RowCache::default();
        let mut rows = Overlay::new(ReadThrough::new(&mut cache, &**db));
        for stored in events {
            replay::check_next(chain, stored)?;
            snakepit_machine::replay(&mut rows, &replay::decode(stored)?).map_err(rows_error)?;
            chain.push(stored, |_, _| {});
        }
        commit::put_rows(db, batch, &rows.into_changes(), &mut Vec::new())
    }

    pub(crate) fn digest(mut self) -> io::Result<RowsDigest> {
        self.loader.write()?;
        StateView::new(&self.loader.db).rows_digest()
    }
}
