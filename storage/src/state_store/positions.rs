//! Finds the events of a session in the index, without reading them.

use std::io;
use std::ops::RangeInclusive;

use rocksdb::{Direction, IteratorMode, PrefixRange, ReadOptions};

use super::{StateStore, columns, dropped};
use crate::codec::{keys, segment_index};
use crate::error::rocksdb_error;

impl StateStore {
    /// The first or the last `limit` positions of a session's events in a range, in the order of the search. This needs
    /// the archive only for that range.
    pub fn session_positions(
        &self,
        session_id: &str,
        range: RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
    ) -> io::Result<Vec<u64>> {
        let (db, mut positions) = (self.db(), Vec::new());
        let mut options = ReadOptions::default();
        options.set_iterate_range(PrefixRange(keys::id_prefix(session_id)?));
        let (start, direction) = match newest_first {
            true => (*range.end(), Direction::Reverse),
            false => (*range.start(), Direction::Forward),
        };
        let start = keys::indexed_event(session_id, start)?;
        let family = db.column(columns::EVENT_BY_SESSION)?;
        let items =
            db.raw()
                .iterator_cf_opt(family, options, IteratorMode::From(&start, direction));
        // The iterator has all events after this position, even if they are dropped meanwhile.
        let dropped = db.dropped();
        let add_dropped = |positions: &mut Vec<u64>| {
            let key = segment_index::key(segment_index::SESSION, session_id);
            let range = *range.start().max(&1)..=dropped.min(*range.end());
            if positions.len() < limit {
                dropped::visit_positions(&db, &key, range, direction, |position| {
                    positions.push(position);
                    Ok(positions.len() < limit)
                })?;
            }
            io::Result::Ok(())
        };
        if !newest_first {
            add_dropped(&mut positions)?;
        }
        for item in items {
            let (key, _) = item.map_err(rocksdb_error("read an index of events"))?;
            let position = keys::decode_indexed_event(&key)?;
            if positions.len() == limit || !range.contains(&position) {
                break;
            }
            positions.extend((position > dropped).then_some(position));
        }
        if newest_first {
            add_dropped(&mut positions)?;
        }
        Ok(positions)
    }
}
