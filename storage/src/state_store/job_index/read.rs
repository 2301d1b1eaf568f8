//! Lists jobs through the index.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use rocksdb::DBRawIterator;
use snakepit_machine::{JobRow, Row, Rows as _};

use super::{is_at, record};
use crate::codec::keys::job_index::{self as keys, Entry, JobGroup, JobTime, ToolHash};
use crate::codec::keys::prefix_end;
use crate::error::{rocksdb_error, rows_error};
use crate::state_store::columns;
use crate::state_store::view::StateView;

/// A job with its epoch, which is 0 if it is open.
type IndexedJob = io::Result<(u64, Arc<JobRow>)>;

/// The job index of a view. It contains all of the view's jobs.
#[derive(Clone, Copy)]
pub struct JobIndex<'a> {
    view: &'a StateView<'a>,
    tool: Option<ToolHash>,
}

impl StateView<'_> {
    /// The job index, or `None` until [`StateStore::maintain_job_index`](crate::StateStore::maintain_job_index) has built it.
    pub fn job_index(&self) -> io::Result<Option<JobIndex<'_>>> {
        let (db, options) = self.reader();
        let is_complete = is_at(db, &options, self.chain_head()?.0)?
            && record(db, &options, keys::BUILD)?.is_none();
        Ok(is_complete.then_some(JobIndex {
            view: self,
            tool: None,
        }))
    }
}

impl<'a> JobIndex<'a> {
    /// The part with the jobs of one tool. In rare cases, it also has those of another.
    pub fn of_tool(self, tool: &str) -> Self {
        let tool = Some(keys::tool_hash(tool));
        Self { tool, ..self }
    }

    /// The jobs of some groups, in one session or in all, by session, epoch and name. They begin after the job with these
    /// three in `after`.
    pub fn by_id(
        self,
        groups: &[JobGroup],
        session_id: Option<&str>,
        (after_id, epoch, name): (&str, u64, &str),
    ) -> io::Result<impl Iterator<Item = IndexedJob> + use<'a>> {
        let scope = session_id.map_or_else(Vec::new, |id| keys::scope(id, None));
        let after = keys::job_id(after_id, epoch, name);
        let ranges = groups.iter().map(|group| {
            let list = keys::list(keys::BY_ID, *group, self.tool);
            let all = range_of(&list, &scope);
            all.start.max(range_of(&list, &after).end)..all.end
        });
        self.merge(ranges.collect())
    }

    /// The jobs of some groups in a range of times, the newest one first.
    pub fn newest(
        self,
        groups: &[JobGroup],
        times: Range<JobTime>,
    ) -> io::Result<impl Iterator<Item = IndexedJob> + use<'a>> {
        let ranges = groups.iter().map(|group| {
            let list = keys::list(keys::BY_TIME, *group, self.tool);
            let after = |time: JobTime| range_of(&list, &time.age()).end;
            after(times.end)..after(times.start)
        });
        self.merge(ranges.collect())
    }

    fn merge(
        self,
        ranges: Vec<Range<Vec<u8>>>,
    ) -> io::Result<impl Iterator<Item = IndexedJob> + use<'a>> {
        let view = self.view;
        let lists = ranges.into_iter().filter(|range| !range.is_empty());
        let mut lists = lists
            .map(|range| seek(view, range))
            .collect::<io::Result<Vec<_>>>()?;
        Ok(std::iter::from_fn(move || {
            next_job(view, &mut lists).transpose()
        }))
    }
}

/// Take the job with the lowest key from sorted lists.
fn next_job(
    view: &StateView<'_>,
    lists: &mut [DBRawIterator<'_>],
) -> io::Result<Option<(u64, Arc<JobRow>)>> {
    loop {
        let mut lowest: Option<(usize, &[u8])> = None;
        for (number, list) in lists.iter().enumerate() {
            if let Some(key) = current_key(list)?
                && lowest
                    .is_none_or(|(_, other)| key[keys::LIST_BYTES..] < other[keys::LIST_BYTES..])
            {
                lowest = Some((number, key));
            }
        }
        let Some((number, key)) = lowest else {
            return Ok(None);
        };
        let entry = Entry::decode(key)?;
        lists[number].next();
        if let Some(job) = job_of(view, &entry)? {
            return Ok(Some((entry.epoch, job)));
        }
    }
}

/// The job of an entry, unless the entry is stale.
pub(super) fn job_of(view: &StateView<'_>, entry: &Entry) -> io::Result<Option<Arc<JobRow>>> {
    Ok(match view.get(&entry.row_key()).map_err(rows_error)? {
        Some(Row::Job(job)) if Entry::all_of(entry.epoch, &job).any(|it| it == *entry) => Some(job),
        _ => None,
    })
}

/// The keys of a list that continue with `prefix`.
pub(super) fn range_of(list: &[u8], prefix: &[u8]) -> Range<Vec<u8>> {
    let start = [list, prefix].concat();
    // No order is the highest byte, so there is an end.
    let end = prefix_end(&start).unwrap_or_default();
    start..end
}

pub(super) fn seek<'a>(
    view: &'a StateView<'_>,
    range: Range<Vec<u8>>,
) -> io::Result<DBRawIterator<'a>> {
    let (db, mut options) = view.reader();
    options.set_iterate_upper_bound(range.end);
    let mut items = db
        .raw()
        .raw_iterator_cf_opt(db.column(columns::JOB_INDEX)?, options);
    items.seek(range.start);
    Ok(items)
}

pub(super) fn current_key<'a>(items: &'a DBRawIterator<'_>) -> io::Result<Option<&'a [u8]>> {
    items
        .status()
        .map_err(rocksdb_error("read the job index"))?;
    Ok(items.key())
}
