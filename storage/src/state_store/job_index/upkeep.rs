//! Rebuilds the job index, and removes the entries of deleted jobs. Both work in small steps, and continue after a restart.

use std::io;

use rocksdb::WriteBatch;

use super::read::{current_key, job_of, range_of, seek};
use super::{is_at, record};
use crate::codec::keys::job_index::{self as keys, Entry, JobGroup};
use crate::state_store::db::StateDb;
use crate::state_store::view::StateView;
use crate::state_store::{StateStore, columns};
use crate::sync::lock;

impl StateStore {
    /// Do pending work on the job index for up to `jobs_max` jobs, which must be at least 1. Returns false if there was none.
    /// During a rebuild, applies wait for each call.
    pub fn maintain_job_index(&self, jobs_max: usize) -> io::Result<bool> {
        let db = self.db();
        if StateView::new(&db).job_index()?.is_some() {
            return remove_cleared(&db, jobs_max);
        }
        let _apply_lock = lock(&self.shared.apply);
        build(&db, jobs_max)?;
        Ok(true)
    }
}

/// Start a rebuild, or add its next jobs. Applies keep the index current from the start, so one pass is enough.
fn build(db: &StateDb, jobs_max: usize) -> io::Result<()> {
    let (view, column) = (StateView::new(db), db.column(columns::JOB_INDEX)?);
    let (position, options) = (view.chain_head()?.0, view.reader().1);
    let mut batch = WriteBatch::default();
    if !is_at(db, &options, position)? {
        batch.delete_range_cf(column, [u8::MIN], [u8::MAX]);
        batch.put_cf(column, [keys::MARK], keys::mark(position));
        batch.put_cf(column, [keys::BUILD], []);
    } else if let Some(last) = record(db, &options, keys::BUILD)? {
        let last = (!last.is_empty())
            .then(|| Entry::decode(&last))
            .transpose()?;
        let entries = entries_after(&view, last.as_ref(), jobs_max)?;
        for key in entries.iter().flat_map(Entry::keys) {
            batch.put_cf(column, key, []);
        }
        match entries.last().map(Entry::keys) {
            Some([by_id, ..]) => batch.put_cf(column, [keys::BUILD], by_id),
            None => batch.delete_cf(column, [keys::BUILD]),
        }
    }
    db.write(batch, true).map(drop)
}

/// The entries of the next jobs in the rows: first the open ones, then the ended ones.
fn entries_after(
    view: &StateView<'_>,
    last: Option<&Entry>,
    jobs_max: usize,
) -> io::Result<Vec<Entry>> {
    let last_ended = last.filter(|entry| entry.has_ended());
    let open = match last_ended {
        Some(_) => None,
        None => Some(view.open_jobs(None, last.map(|it| (&*it.session_id, &*it.name)))?),
    };
    let open = open
        .into_iter()
        .flatten()
        .map(|job| job.map(|job| (0, job)));
    let ended = view.ended_jobs(
        None,
        last_ended.map(|it| (&*it.session_id, it.epoch, &*it.name)),
    )?;
    let mut entries = Vec::new();
    for job in open.chain(ended).take(jobs_max) {
        let (epoch, job) = job?;
        entries.extend(Entry::all_of(epoch, &job));
    }
    Ok(entries)
}

/// Work through the ranges of deleted jobs. Applies can go on, because an ended job's stale entry never becomes valid again.
fn remove_cleared(db: &StateDb, jobs_max: usize) -> io::Result<bool> {
    let mut last_cleared = lock(&db.hints().last_cleared);
    let (view, column) = (StateView::new(db), db.column(columns::JOB_INDEX)?);
    let mut last = last_cleared.clone().max(vec![keys::CLEARED]);
    let mut pending = seek(&view, last.clone()..vec![keys::CLEARED + 1])?;
    let (mut batch, mut budget) = (WriteBatch::default(), jobs_max);
    'ranges: while budget > 0
        && let Some(cleared) = current_key(&pending)?
    {
        last = cleared.to_vec();
        let resume = pending.value().unwrap_or_default();
        for group in JobGroup::ENDED {
            let list = keys::list(keys::BY_ID, *group, None);
            let all = range_of(&list, keys::cleared_scope(cleared)?);
            let mut entries = seek(&view, all.start.max(resume.to_vec())..all.end)?;
            while let Some(key) = current_key(&entries)? {
                if budget == 0 {
                    batch.put_cf(column, cleared, key);
                    break 'ranges;
                }
                budget -= 1;
                let entry = Entry::decode(key)?;
                // A new session with the same id may have jobs by now.
                if job_of(&view, &entry)?.is_none() {
                    for key in entry.keys() {
                        batch.delete_cf(column, key);
                    }
                }
                entries.next();
            }
        }
        batch.delete_cf(column, cleared);
        budget = budget.saturating_sub(1);
        pending.next();
    }
    if batch.is_empty() {
        return Ok(false);
    }
    db.write(batch, true)?;
    *last_cleared = last;
    Ok(true)
}
