//! Reads ranges of the rows of jobs.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use rocksdb::ReadOptions;
use snakepit_machine::{ID_BYTES_MAX, JobRow, JobRows as _, Row, RowKey, SerialGuess, ToolJobsRow};

use super::db::StateDb;
use super::view::StateView;
use crate::codec::{self, keys};
use crate::error::{damaged, rocksdb_error};
use crate::traits::successor;

impl StateView<'_> {
    /// The open jobs of one session or of all, by session and name. They begin after the job with the session and the name
    /// in `after`. RocksDB steps over the keys of jobs that have ended, so continue with `after` instead of beginning again.
    pub fn open_jobs(
        &self,
        session_id: Option<&str>,
        after: Option<(&str, &str)>,
    ) -> io::Result<impl Iterator<Item = io::Result<Arc<JobRow>>> + use<'_>> {
        let first_of = |id: &str| RowKey::Job(id.to_owned(), String::new());
        let mut start = first_of(session_id.unwrap_or_default());
        if let Some((id, name)) = after {
            start = start.max(RowKey::Job(id.to_owned(), successor(name)));
        }
        let end = session_id.map_or_else(
            || RowKey::Ready(Box::default()),
            |id| first_of(&successor(id)),
        );
        let rows = self.job_range(start..end)?;
        Ok(rows.map(|row| match row? {
            (_, Row::Job(job)) => Ok(job),
            (key, _) => Err(wrong_type(&key)),
        }))
    }

    /// The ended jobs of one session or of all, each with its epoch, by session, epoch and name. They begin after the job
    /// with these three in `after`.
    pub fn ended_jobs(
        &self,
        session_id: Option<&str>,
        after: Option<(&str, u64, &str)>,
    ) -> io::Result<impl Iterator<Item = io::Result<(u64, Arc<JobRow>)>> + use<'_>> {
        let first_of = |id: &str| RowKey::EndedJob(id.to_owned(), 0, String::new());
        let mut start = first_of(session_id.unwrap_or_default());
        if let Some((id, epoch, name)) = after {
            start = start.max(RowKey::EndedJob(id.to_owned(), epoch, successor(name)));
        }
        let end = session_id.map_or_else(
            || RowKey::SessionJobs(String::new()),
            |id| first_of(&successor(id)),
        );
        let rows = self.job_range(start..end)?;
        Ok(rows.map(|row| match row? {
            (RowKey::EndedJob(_, epoch, _), Row::Job(job)) => Ok((epoch, job)),
            (key, _) => Err(wrong_type(&key)),
        }))
    }

    /// The tools that have open jobs, by name, with their numbers of jobs.
    pub fn tools_with_jobs(
        &self,
    ) -> io::Result<impl Iterator<Item = io::Result<(String, ToolJobsRow)>> + use<'_>> {
        let rows = self.job_range(RowKey::ToolJobs(String::new())..RowKey::Pauses)?;
        Ok(rows.map(|row| match row? {
            (RowKey::ToolJobs(tool), Row::ToolJobs(jobs)) => Ok((tool, jobs)),
            (key, _) => Err(wrong_type(&key)),
        }))
    }

    /// The most open jobs that one session has. This reads a row of each session that has had jobs.
    pub fn most_open_jobs(&self) -> io::Result<u64> {
        let end = RowKey::SessionJobs(char::MAX.to_string().repeat(ID_BYTES_MAX));
        let mut rows = self.job_range(RowKey::SessionJobs(String::new())..end)?;
        rows.try_fold(0, |most, row| match row? {
            (_, Row::SessionJobs(jobs)) => Ok(jobs.open.max(most)),
            (key, _) => Err(wrong_type(&key)),
        })
    }

    /// The open jobs that are only guessed to be serial, in the order of their keys, from `first` on.
    pub fn serial_guesses(
        &self,
        first: SerialGuess,
    ) -> io::Result<impl Iterator<Item = io::Result<SerialGuess>> + use<'_>> {
        // No tool has so long a name.
        let end = SerialGuess {
            tool: char::MAX.to_string().repeat(ID_BYTES_MAX),
            ..SerialGuess::default()
        };
        let rows =
            self.job_range(RowKey::SerialGuess(first.into())..RowKey::SerialGuess(end.into()))?;
        Ok(rows.map(|row| match row? {
            (RowKey::SerialGuess(guess), _) => Ok(*guess),
            (key, _) => Err(wrong_type(&key)),
        }))
    }

    /// Like [`Self::open_jobs`], but only those in an index: [`RowKey::AskingJob`] or [`RowKey::BlockedJob`].
    pub fn indexed_jobs(
        &self,
        index: fn(String, String) -> RowKey,
        session_id: Option<&str>,
        after: Option<(&str, &str)>,
    ) -> io::Result<impl Iterator<Item = io::Result<Arc<JobRow>>> + use<'_>> {
        let mut start = index(session_id.unwrap_or_default().to_owned(), String::new());
        if let Some((id, name)) = after {
            start = start.max(index(id.to_owned(), successor(name)));
        }
        let end = session_id.map_or_else(|| char::MAX.to_string().repeat(ID_BYTES_MAX), successor);
        let rows = self.job_range(start..index(end, String::new()))?;
        Ok(rows.map(|row| {
            let (key, _) = row?;
            let (RowKey::AskingJob(id, name) | RowKey::BlockedJob(id, name)) = &key else {
                return Err(wrong_type(&key));
            };
            let job = self.open_job(id, name).map_err(io::Error::other)?;
            job.ok_or_else(|| wrong_type(&key))
        }))
    }

    /// The positions of the events that the steps and journals of all jobs refer to.
    pub(super) fn step_positions(
        &self,
    ) -> io::Result<impl Iterator<Item = io::Result<Vec<u64>>> + use<'_>> {
        let key = |id, epoch| RowKey::JobSteps(id, epoch, String::new());
        let end = key(char::MAX.to_string().repeat(ID_BYTES_MAX), u64::MAX);
        let rows = self.job_range(key(String::new(), 0)..end)?;
        Ok(rows.map(|row| match row? {
            (_, Row::JobSteps(steps)) => Ok(steps.values().copied().collect()),
            (_, Row::Workflow(workflow)) => Ok(workflow.positions().collect()),
            (_, Row::JournalPage(positions)) => Ok(positions),
            (key, _) => Err(wrong_type(&key)),
        }))
    }

    fn job_range(
        &self,
        range: Range<RowKey>,
    ) -> io::Result<impl Iterator<Item = io::Result<(RowKey, Row)>> + use<'_>> {
        let (db, options) = self.reader();
        read_range(db, options, range)
    }
}

/// The rows between two keys of jobs in the same column. The iterator moves only when the next row is wanted, because each
/// step can pass many deleted keys.
pub(super) fn read_range(
    db: &StateDb,
    mut options: ReadOptions,
    range: Range<RowKey>,
) -> io::Result<impl Iterator<Item = io::Result<(RowKey, Row)>>> {
    let (column, start) = keys::row_key(&range.start)?;
    let (_, end) = keys::row_key(&range.end)?;
    options.set_iterate_upper_bound(end);
    let family = db.column(column.family())?;
    let mut items = db.raw().raw_iterator_cf_opt(family, options);
    let (mut start, mut is_over) = (Some(start), range.is_empty());
    Ok(std::iter::from_fn(move || {
        if is_over {
            return None;
        }
        match start.take() {
            Some(start) => items.seek(start),
            None => items.next(),
        }
        let Some((key, value)) = items.item() else {
            is_over = true;
            let error = items.status().err();
            return error.map(|error| Err(rocksdb_error("read the rows of jobs")(error)));
        };
        let decode = || Ok((keys::decode_row_key(column, key)?, codec::decode(value)?));
        Some(decode())
    }))
}

fn wrong_type(key: &RowKey) -> io::Error {
    damaged(format_args!("the row {key:?} has the wrong type"))
}
