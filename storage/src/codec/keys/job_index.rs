//! Keys of the local job index.
//!
//! | Key | Value |
//! |---|---|
//! | [`MARK`] | [`mark`] of the last event that the index has followed |
//! | [`BUILD`] | Only during a rebuild: the id key of the last job that it has added, or nothing |
//! | [`CLEARED`], position, [`scope`] | The key at which the removal of these jobs' entries continues, or nothing |
//! | [`BY_ID`], group, session, epoch, name, age, tool | |
//! | [`BY_TIME`], group, age, session, epoch, name, tool | |
//! | [`BY_ID`] or [`BY_TIME`] plus [`OF_TOOL`], group, tool, and the rest of that order's key | |
//!
//! An age is a [`JobTime`] with all bits inverted, so that the newest job comes first. A tool is a [`ToolHash`].

use snakepit_machine::{JobRow, JobState, RowKey};

use super::jobs::{inner_text, push_text};
use super::{KeyReader, number};
use crate::error::CodecError;

/// A node rebuilds an index that has another format.
const FORMAT: u8 = 2;

pub(crate) const MARK: u8 = 0;
pub(crate) const BUILD: u8 = 1;
pub(crate) const CLEARED: u8 = 2;
pub(crate) const BY_ID: u8 = 3;
pub(crate) const BY_TIME: u8 = 4;
const OF_TOOL: u8 = 2;

/// Stands for the name of a tool, which can be long. Tools with the same hash share their lists.
pub(crate) type ToolHash = [u8; 4];

pub(crate) fn tool_hash(tool: &str) -> ToolHash {
    crc32c::crc32c(tool.as_bytes()).to_be_bytes()
}

/// The jobs that the index lists together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobGroup {
    /// Waiting jobs.
    Waiting = 0,
    /// Ready and running jobs. They share a group, so that starting a job doesn't change the index.
    Active = 1,
    /// Open cron jobs. Each is also in the group of its state.
    Cron = 2,
    /// Jobs that have succeeded.
    Succeeded = 3,
    /// Jobs that have failed.
    Failed = 4,
    /// Jobs that were cancelled.
    Cancelled = 5,
}

impl JobGroup {
    /// Each open job is in one of these.
    pub const OPEN: &[Self] = &[Self::Waiting, Self::Active];
    /// Each ended job is in one of these. They are in key order.
    pub const ENDED: &[Self] = &[Self::Succeeded, Self::Failed, Self::Cancelled];

    /// The group of the jobs in a state.
    pub fn of(state: JobState) -> Self {
        match state {
            JobState::Waiting => Self::Waiting,
            JobState::Ready | JobState::Running => Self::Active,
            JobState::Succeeded => Self::Succeeded,
            JobState::Failed => Self::Failed,
            JobState::Cancelled => Self::Cancelled,
        }
    }
}

/// A job's place in chronological order. No two jobs have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobTime {
    /// When an open job was submitted, or an ended one has ended; milliseconds since 1970.
    pub time_ms: u64,
    /// [`JobRow::submitted`].
    pub position: u64,
}

impl JobTime {
    /// Later than all jobs.
    pub const MAX: Self = Self {
        time_ms: u64::MAX,
        position: u64::MAX,
    };

    /// The time of a job.
    pub fn of(job: &JobRow) -> Self {
        let time_ms = match job.state().is_open() {
            true => job.submitted_ms,
            false => job.changed_ms,
        };
        Self {
            time_ms,
            position: job.submitted,
        }
    }

    /// Earlier than all jobs of a millisecond, because positions start at 1.
    pub fn start_of(time_ms: u64) -> Self {
        Self {
            time_ms,
            position: 0,
        }
    }

    pub(crate) fn age(self) -> [u8; 16] {
        (!(u128::from(self.time_ms) << 64 | u128::from(self.position))).to_be_bytes()
    }
}

/// A job in one group. Each of its keys contains all fields, so one leads to the others after the row is gone.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    group: JobGroup,
    pub session_id: String,
    /// 0 for an open job.
    pub epoch: u64,
    pub name: String,
    time: JobTime,
    tool: ToolHash,
}

impl Entry {
    /// The entries that a job must have.
    pub(crate) fn all_of(epoch: u64, job: &JobRow) -> impl Iterator<Item = Self> {
        let cron = (job.state().is_open() && !job.cron.is_empty()).then_some(JobGroup::Cron);
        let groups = [JobGroup::of(job.state())].into_iter().chain(cron);
        groups.map(move |group| Self {
            group,
            session_id: job.session_id.clone(),
            epoch,
            name: job.name.clone(),
            time: JobTime::of(job),
            tool: tool_hash(&job.tool),
        })
    }

    pub(crate) fn has_ended(&self) -> bool {
        JobGroup::ENDED.contains(&self.group)
    }

    pub(crate) fn row_key(&self) -> RowKey {
        let (id, name) = (self.session_id.clone(), self.name.clone());
        match self.has_ended() {
            true => RowKey::EndedJob(id, self.epoch, name),
            false => RowKey::Job(id, name),
        }
    }

    /// Its keys by id and by time, among all jobs and among those of its tool.
    pub(crate) fn keys(&self) -> [Vec<u8>; 4] {
        let (id, age) = (
            job_id(&self.session_id, self.epoch, &self.name),
            self.time.age(),
        );
        let by_id = |tool| [&list(BY_ID, self.group, tool)[..], &id, &age, &self.tool].concat();
        let by_time = |tool| [&list(BY_TIME, self.group, tool)[..], &age, &id, &self.tool].concat();
        let tool = Some(self.tool);
        [by_id(None), by_time(None), by_id(tool), by_time(tool)]
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let mut key = KeyReader::new("a key of the job index", bytes);
        let [mut order, group] = key.array()?;
        if order > BY_TIME {
            order -= OF_TOOL;
            let _: ToolHash = key.array()?;
        }
        let mut groups = JobGroup::OPEN
            .iter()
            .chain(JobGroup::ENDED)
            .chain(&[JobGroup::Cron]);
        let group = groups.find(|known| **known as u8 == group);
        let group = *group.ok_or_else(|| key.damaged("its group is unknown"))?;
        let time = (order == BY_TIME).then(|| read_age(&mut key)).transpose()?;
        let entry = Self {
            group,
            session_id: inner_text(&mut key)?,
            epoch: key.number()?,
            name: inner_text(&mut key)?,
            time: time.map_or_else(|| read_age(&mut key), Ok)?,
            tool: key.array()?,
        };
        key.end()?;
        Ok(entry)
    }
}

fn read_age(key: &mut KeyReader<'_>) -> Result<JobTime, CodecError> {
    Ok(JobTime {
        time_ms: !key.number()?,
        position: !key.number()?,
    })
}

pub(crate) fn mark(position: u64) -> Vec<u8> {
    [&[FORMAT][..], &number(position)].concat()
}

/// Length of the order and the group in a [`list`].
pub(crate) const LIST_BYTES: usize = 2;

/// The prefix of a group's keys in one order, for all tools or for one.
pub(crate) fn list(order: u8, group: JobGroup, tool: Option<ToolHash>) -> Vec<u8> {
    match tool {
        None => vec![order, group as u8],
        Some(tool) => [&[order + OF_TOOL, group as u8][..], &tool].concat(),
    }
}

/// The prefix of the [`job_id`]s of a session, or of one of its epochs.
pub(crate) fn scope(session_id: &str, epoch: Option<u64>) -> Vec<u8> {
    let mut bytes = Vec::new();
    push_text(&mut bytes, session_id);
    bytes.extend(epoch.into_iter().flat_map(number));
    bytes
}

pub(crate) fn job_id(session_id: &str, epoch: u64, name: &str) -> Vec<u8> {
    let mut bytes = scope(session_id, Some(epoch));
    push_text(&mut bytes, name);
    bytes
}

pub(crate) fn cleared(position: u64, scope: &[u8]) -> Vec<u8> {
    [&[CLEARED][..], &number(position), scope].concat()
}

/// The scope in a key of [`cleared`].
pub(crate) fn cleared_scope(bytes: &[u8]) -> Result<&[u8], CodecError> {
    let mut key = KeyReader::new("a key of the job index", bytes);
    let [_] = key.array()?;
    key.number()?;
    Ok(key.rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other bytes need another `FORMAT`.
    #[test]
    fn keys_keep_their_bytes() {
        let entry = Entry {
            group: JobGroup::Failed,
            session_id: "s\0".into(),
            epoch: 7,
            name: "a".into(),
            time: JobTime {
                time_ms: 1,
                position: 2,
            },
            tool: tool_hash("123456789"),
        };
        let id = &b"s\0\x01\0\0\0\0\0\0\0\0\0\x07a\0\0"[..];
        let age = &b"\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff\xff\xff\xff\xff\xfd"[..];
        let tool = &b"\xe3\x06\x92\x83"[..];
        assert_eq!(
            entry.keys(),
            [
                [&[3, 4][..], id, age, tool].concat(),
                [&[4, 4][..], age, id, tool].concat(),
                [&[5, 4][..], tool, id, age, tool].concat(),
                [&[6, 4][..], tool, age, id, tool].concat()
            ]
        );
        assert_eq!(mark(9), [2, 0, 0, 0, 0, 0, 0, 0, 9]);
        for key in entry.keys() {
            assert_eq!(Entry::decode(&key).unwrap(), entry);
        }
    }
}
