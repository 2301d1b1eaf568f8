//! A local index of jobs by state and by tool, in the order of their ids and of their times. It is not part of the digest.
//!
//! Each apply updates it in the batch of the rows, and moves its mark to the last event. Whatever else writes rows, such as an
//! older release or the import of a base, leaves the mark behind. Then applies ignore the index, and readers must scan
//! until `upkeep` has rebuilt it.
//!
//! One event can delete half a million ended jobs. Its apply only records their range, and `upkeep` removes the entries
//! later. So readers check each entry against its row.

mod read;
mod upkeep;

use std::io;
use std::sync::atomic::Ordering;

use rocksdb::{ReadOptions, WriteBatch};
use snakepit_machine::{Row, RowKey, RowPrefix, Rows};

pub use self::read::JobIndex;
use super::columns;
use super::db::StateDb;
use crate::codec::keys::job_index::{self as keys, Entry};
use crate::error::{rocksdb_error, rows_error};
use crate::fold::Effects;

/// Add an apply's changes of the index to its batch. `rows` are those before the apply.
pub(super) fn update(
    db: &StateDb,
    rows: &impl Rows,
    batch: &mut WriteBatch,
    effects: &Effects,
) -> io::Result<()> {
    let position = effects.chain.position;
    let before = position - effects.events.len() as u64;
    let cached = &db.hints().indexed_position;
    if position == before
        || (cached.load(Ordering::Relaxed) != before
            && !is_at(db, &ReadOptions::default(), before)?)
    {
        return Ok(());
    }
    let column = db.column(columns::JOB_INDEX)?;
    for prefix in &effects.changes.cleared {
        let scope = match prefix {
            RowPrefix::EndedJobs(id) => keys::scope(id, None),
            RowPrefix::EndedJobEpoch(id, epoch) => keys::scope(id, Some(*epoch)),
            _ => continue,
        };
        batch.put_cf(column, keys::cleared(position, &scope), []);
    }
    for (key, new) in &effects.changes.rows {
        let epoch = match key {
            RowKey::Job(..) => 0,
            RowKey::EndedJob(_, epoch, _) => *epoch,
            _ => continue,
        };
        let entries = |row: &Option<Row>| match row {
            Some(Row::Job(job)) => Entry::all_of(epoch, job).collect(),
            _ => Vec::new(),
        };
        let (old, new) = (entries(&rows.get(key).map_err(rows_error)?), entries(new));
        for key in old
            .iter()
            .filter(|it| !new.contains(it))
            .flat_map(Entry::keys)
        {
            batch.delete_cf(column, key);
        }
        for key in new
            .iter()
            .filter(|it| !old.contains(it))
            .flat_map(Entry::keys)
        {
            batch.put_cf(column, key, []);
        }
    }
    batch.put_cf(column, [keys::MARK], keys::mark(position));
    // If this batch isn't written, the next apply starts at another position, and reads the stored mark.
    cached.store(position, Ordering::Relaxed);
    Ok(())
}

/// Whether the index has followed the events up to exactly this position.
fn is_at(db: &StateDb, options: &ReadOptions, position: u64) -> io::Result<bool> {
    Ok(position == 0 || record(db, options, keys::MARK)? == Some(keys::mark(position)))
}

fn record(db: &StateDb, options: &ReadOptions, key: u8) -> io::Result<Option<Vec<u8>>> {
    let value = db
        .raw()
        .get_cf_opt(db.column(columns::JOB_INDEX)?, [key], options);
    value.map_err(rocksdb_error("read the job index"))
}
