//! Keeps what live work needs of the events that leave the state, so that it depends on no segment and no bucket: copies
//! of the events in `live`, and the *cut*, the chain hash and the peaks of the tree at the last of these events.
//!
//! Pins are no rows, and can differ between nodes.

mod live;
mod usage;
mod writes;

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

use rocksdb::{IteratorMode, WriteBatch};
use snakepit_machine::Event;

use self::live::Live;
use super::db::StateDb;
use super::past::{decode, narrow_by_pins};
use super::{StateStore, StateView, columns, events};
use crate::codec::meta::{CUT_KEY, ChainMeta};
use crate::codec::{self, StoredEvent, keys, stored_event};
use crate::error::rocksdb_error;
use crate::file_store::is_outage;
use crate::tree::{self, Frontier};

/// Limits on the pinned versions of a variable. The newest one may be larger.
const VERSIONS_MAX: usize = 64;
const VERSION_BYTES_MAX: usize = 1 << 20;

/// Whether a read has failed because its events are elsewhere, and cannot be reached now.
pub fn is_unavailable(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound || is_outage(error)
}

impl StateView<'_> {
    fn pinned_positions(&self) -> io::Result<BTreeSet<u64>> {
        let (db, options) = self.reader();
        // A state of an earlier release lacks the column while it is only read.
        let Ok(family) = db.column(columns::PINNED) else {
            return Ok(BTreeSet::new());
        };
        let items = db
            .raw()
            .iterator_cf_opt(family, options, IteratorMode::Start);
        let position = |item: Result<(Box<[u8]>, _), _>| {
            let (key, _) = item.map_err(rocksdb_error("read pinned events"))?;
            Ok(keys::decode_number("event", &key)?)
        };
        items.map(position).collect()
    }
}

impl StateStore {
    /// Pin what live work needs of a range of events, and release other pins. This must succeed before the last local
    /// copy of the range is deleted.
    ///
    /// # Errors
    ///
    /// `StorageFull` if the pins do not fit.
    pub(super) fn pin_events(&self, db: &StateDb, first: u64, last: u64) -> io::Result<()> {
        let view = StateView::new(db);
        let live = view.live_before_moving(first, last)?;
        let pinned = view.pinned_positions()?;
        drop(view);
        release(db, &pinned, &live)?;
        let mut room = self.room();
        let needed = live.positions.range(first..=last);
        for position in needed.filter(|it| !pinned.contains(it)) {
            let event = match events::read_one(db, *position) {
                // Its segment went missing before anything needed it.
                Err(error) if is_unavailable(&error) => continue,
                event => event?,
            };
            room = room.checked_sub(event.bytes.len() as u64).ok_or_else(|| {
                let message = "the disk has no room for the events of unfinished jobs";
                io::Error::new(ErrorKind::StorageFull, message)
            })?;
            pin(db, &event)?;
        }
        let family = db.column(columns::META)?;
        for (id, list) in &live.changed_writes {
            let written = db
                .raw()
                .put_cf(family, writes::key(id), serde_json::to_vec(list)?);
            written.map_err(rocksdb_error("write the state"))?;
        }
        if events::cut(db)?.is_none_or(|cut| cut.position < last) {
            match chain_at(db, last) {
                // Earlier leaves were lost before there were cuts.
                Err(error) if is_unavailable(&error) => {}
                chain => put_cut(db, &chain?)?,
            }
        }
        db.flush()
    }

    /// Pin events in a state that begins at a base. Its present head becomes the cut.
    pub fn restore_pins(&self, events: &[StoredEvent]) -> io::Result<()> {
        let db = self.db();
        events.iter().try_for_each(|event| pin(&db, event))?;
        put_cut(&db, &self.summary().chain)
    }

    /// Delete the pins that no job needs any more.
    pub(super) fn release_pins(&self) -> io::Result<()> {
        let db = self.db();
        let family = db.column(columns::PINNED)?;
        let first = db.raw().iterator_cf(family, IteratorMode::Start).next();
        if first.is_none() {
            return Ok(());
        }
        let view = StateView::new(&db);
        let live = view.live_before_moving(u64::MAX, 0)?;
        let pinned = view.pinned_positions()?;
        drop(view);
        release(&db, &pinned, &live)?;
        // Compacting writes the remaining pins again, which a full disk may not allow.
        if pinned.is_disjoint(&live.positions) {
            db.raw()
                .compact_range_cf(family, None::<&[u8]>, None::<&[u8]>);
        }
        Ok(())
    }

    /// Position of the last event that has left the state, for a segment or a bucket; 0 if there is none.
    pub fn last_moved(&self) -> io::Result<u64> {
        let (db, position) = (self.db(), self.head().position);
        Ok(events::first_held(&db)?.map_or(position, |first| first - 1))
    }

    /// The pinned events of one millisecond.
    pub fn pinned_at(&self, time_ms: u64) -> io::Result<Vec<Event>> {
        let (db, end) = (self.db(), self.head().position + 1);
        let (mut after, _) = narrow_by_pins(&db, 0, end, |event| event.time_ms < time_ms)?;
        let mut found = Vec::new();
        while let Some(stored) = events::next_pinned(&db, after + 1)? {
            let event = decode(&stored)?;
            if event.time_ms > time_ms {
                break;
            }
            after = event.position;
            found.push(event);
        }
        Ok(found)
    }

    /// Position of the last event that is neither in the state nor in a segment file of this node; 0 if there is none.
    pub fn last_absent(&self) -> io::Result<u64> {
        let (db, mut position) = (self.db(), self.last_moved()?);
        while let Some(row) = events::logged_segment(&db, position)?
            && db.segments().find((&row).into()).is_some()
        {
            position = row.first - 1;
        }
        Ok(position)
    }
}

fn chain_at(db: &StateDb, position: u64) -> io::Result<ChainMeta> {
    Ok(ChainMeta {
        position,
        hash: events::hash_at(db, position)?,
        tree: Frontier::of(position, tree::peaks(db, position)?).unwrap_or_default(),
    })
}

fn put_cut(db: &StateDb, chain: &ChainMeta) -> io::Result<()> {
    let family = db.column(columns::META)?;
    let written = db.raw().put_cf(family, CUT_KEY, codec::encode(chain)?);
    written.map_err(rocksdb_error("write the state"))
}

fn pin(db: &StateDb, event: &StoredEvent) -> io::Result<()> {
    let (family, mut value) = (db.column(columns::PINNED)?, Vec::new());
    stored_event::encode_into(&event.hash, &event.bytes, &mut value);
    let written = db.raw().put_cf(family, keys::number(event.position), value);
    written.map_err(rocksdb_error("pin an event"))
}

/// Both arguments must be from one view, or a later pin would look unneeded.
fn release(db: &StateDb, pinned: &BTreeSet<u64>, live: &Live) -> io::Result<()> {
    let (family, mut batch) = (db.column(columns::PINNED)?, WriteBatch::default());
    for position in pinned.difference(&live.positions) {
        batch.delete_cf(family, keys::number(*position));
    }
    for id in &live.unneeded_writes {
        batch.delete_cf(db.column(columns::META)?, writes::key(id));
    }
    db.write(batch, true).map(drop)
}
