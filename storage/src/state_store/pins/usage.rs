//! Measures the pinned events, and attributes each to what holds it. This decides nothing about pins.

use std::collections::BTreeMap;
use std::io;

use rocksdb::IteratorMode;
use snakepit_machine::{Event, JobRows as _, JobState, Payload};

use crate::codec::keys;
use crate::error::{rocksdb_error, rows_error};
use crate::state_store::past::decode;
use crate::state_store::{StateView, columns, events};

/// What holds a pinned event. Of several jobs in its session, the first variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    OpenJobs,
    FailedJobs,
    CancelledJobs,
    Subjects,
    /// Mostly pins that the next release deletes.
    Other,
}

impl Holder {
    fn of_job(state: JobState) -> Self {
        match state {
            JobState::Waiting | JobState::Ready | JobState::Running => Self::OpenJobs,
            JobState::Failed => Self::FailedJobs,
            JobState::Cancelled => Self::CancelledJobs,
            JobState::Succeeded => Self::Other,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::OpenJobs => "open_jobs",
            Self::FailedJobs => "failed_jobs",
            Self::CancelledJobs => "cancelled_jobs",
            Self::Subjects => "subjects",
            Self::Other => "other",
        }
    }
}

impl StateView<'_> {
    /// The size of the pinned events before compression, by what holds them. This reads them all.
    pub fn pinned_bytes(&self) -> io::Result<BTreeMap<String, u64>> {
        let (db, mut options) = self.reader();
        options.fill_cache(false);
        let (mut usage, mut sessions) = (BTreeMap::new(), BTreeMap::new());
        let family = db.column(columns::PINNED)?;
        for item in db
            .raw()
            .iterator_cf_opt(family, options, IteratorMode::Start)
        {
            let (key, value) = item.map_err(rocksdb_error("read pinned events"))?;
            let stored = events::decode(keys::decode_number("event", &key)?, &value)?;
            let holder = self.holder_of(&decode(&stored)?, &mut sessions)?;
            *usage.entry(holder.name().to_owned()).or_default() += stored.bytes.len() as u64;
        }
        Ok(usage)
    }

    /// Signals and the results of finished jobs are pinned for the other jobs of their session.
    fn holder_of(
        &self,
        event: &Event,
        sessions: &mut BTreeMap<String, Holder>,
    ) -> io::Result<Holder> {
        if let Payload::SubjectPut(_) = event.payload {
            return Ok(Holder::Subjects);
        }
        let id = &event.session_id;
        if let Some(name) = event.payload.job()
            && let Some(job) = self.job(id, name).map_err(rows_error)?
            && job.state() != JobState::Succeeded
        {
            return Ok(Holder::of_job(job.state()));
        }
        if !sessions.contains_key(id) {
            sessions.insert(id.clone(), self.holder_in(id)?);
        }
        Ok(sessions[id])
    }

    fn holder_in(&self, session_id: &str) -> io::Result<Holder> {
        if self.session_jobs(session_id).map_err(rows_error)?.open > 0 {
            return Ok(Holder::OpenJobs);
        }
        let mut holder = Holder::Other;
        for job in self.ended_jobs(Some(session_id), None)? {
            holder = holder.min(Holder::of_job(job?.1.state()));
        }
        Ok(holder)
    }
}
