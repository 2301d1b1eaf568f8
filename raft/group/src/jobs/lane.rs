//! The ready jobs of one tool and pool, and who has them.
//!
//! The leader doesn't know which code can run a job, so it lets the nodes decide. Each *view*, which is a version of the code
//! together with the other versions that its node knows, has its own cursor in the same stored queues. If a version declines a
//! job as unsuited, the job just stays behind that cursor. So one version's backlog costs no memory, and doesn't hide later jobs
//! from the others. When versions come or go, the views change, and new cursors start from the beginning.
//!
//! A job that a pool declines for any other reason goes to other pools at once, and to that one after its reservation.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;

use snakepit_storage::StateStorage;

use super::cursor::{Cursor, LaneId, QueuedJob};
use super::tuning::CURSOR_LIFETIME;
use crate::runtime::Instant;
use crate::store::job_usage::{Held, PoolId, Usage};

#[derive(Default)]
pub(super) struct Lane {
    /// By view, each with the time of its last request.
    cursors: BTreeMap<u64, (Cursor, Instant)>,
    /// The jobs that a pool is about to claim.
    reserved: BTreeMap<QueuedJob, (Reservation, Circulation)>,
    /// The jobs that some pools have declined, and that no other has taken yet.
    declined: BTreeMap<QueuedJob, Circulation>,
    /// The number of its last turn.
    pub(super) last_turn: u64,
}

/// Who gets a suggested job, and until when.
#[derive(Clone)]
pub(super) struct Reservation {
    pub(super) pool: PoolId,
    pub(super) version: u64,
    pub(super) view: u64,
    pub(super) end: Instant,
}

/// Where a job has been since it was first suggested.
struct Circulation {
    /// The views whose cursors have passed it, and get it back if nobody claims it.
    views: Vec<u64>,
    /// Each pool with its version.
    declined_by: Vec<(PoolId, u64)>,
    /// The end of its first reservation. From then on, those pools may get it again.
    end: Instant,
}

impl Circulation {
    fn is_declined_by(&self, asker: &Reservation) -> bool {
        let mut pools = self.declined_by.iter();
        pools.any(|(pool, version)| *pool == asker.pool && *version == asker.version)
    }

    fn add_view(&mut self, view: u64) {
        if !self.views.contains(&view) {
            self.views.push(view);
        }
    }
}

impl Lane {
    /// Whether a view may find a job here. Call this before [`Self::reserve`].
    pub(super) fn open(
        &mut self,
        store: &impl StateStorage,
        id: &LaneId,
        view: u64,
        now: Instant,
    ) -> io::Result<bool> {
        let (cursor, asked_at) = match self.cursors.entry(view) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert((Cursor::read(store, id)?, now)),
        };
        *asked_at = now;
        Ok(cursor.may_have_jobs() || !self.declined.is_empty())
    }

    /// Note that a job is ready. A cursor may have found it already.
    pub(super) fn add(&mut self, job: QueuedJob) {
        let reserved = self.reserved.get(&job).map(|it| &it.1);
        let circulation = reserved.or_else(|| self.declined.get(&job));
        for (view, (cursor, _)) in &mut self.cursors {
            if circulation.is_none_or(|it| !it.views.contains(view)) {
                cursor.add(job.clone());
            }
        }
    }

    /// Note that a job is no longer ready.
    pub(super) fn remove(&mut self, job: &QueuedJob) {
        self.reserved.remove(job);
        self.declined.remove(job);
        self.cursors.values_mut().for_each(|it| it.0.remove(job));
    }

    /// Reserve the next job that the pool admits.
    pub(super) fn reserve(
        &mut self,
        store: &impl StateStorage,
        id: &LaneId,
        usage: &Usage,
        admits: impl Fn(Held) -> bool,
        reservation: &Reservation,
    ) -> io::Result<Option<QueuedJob>> {
        let view = &reservation.view;
        let is_wanted = |(job, it): &(&QueuedJob, &Circulation)| {
            it.views.contains(view)
                && !it.is_declined_by(reservation)
                && admits(usage.held(&id.0, &job.0))
        };
        let mut job = self.declined.iter().find(is_wanted).map(|it| it.0.clone());
        if let (None, Some((cursor, _))) = (&job, self.cursors.get_mut(view)) {
            let mut is_reserved = |job: &QueuedJob| {
                let reserved = self.reserved.get_mut(job).map(|it| &mut it.1);
                let declined = self.declined.get_mut(job);
                let declined = declined.filter(|it| it.is_declined_by(reservation));
                reserved.or(declined).map(|it| it.add_view(*view)).is_some()
            };
            job = cursor.next_job(store, id, usage, admits, &mut is_reserved)?;
        }
        if let Some(job) = &job {
            let mut circulation = self.declined.remove(job).unwrap_or(Circulation {
                views: Vec::new(),
                declined_by: Vec::new(),
                end: reservation.end,
            });
            circulation.add_view(*view);
            self.reserved
                .insert(job.clone(), (reservation.clone(), circulation));
        }
        Ok(job)
    }

    /// A pool won't claim a job. `unsuited_view` is its view, if it leaves the job to other versions.
    pub(super) fn decline(&mut self, job: QueuedJob, pool: &PoolId, unsuited_view: Option<u64>) {
        let Entry::Occupied(entry) = self.reserved.entry(job) else {
            return;
        };
        // The report is late, and another pool has the job by now.
        if entry.get().0.pool != *pool {
            return;
        }
        let (job, (reservation, mut circulation)) = entry.remove_entry();
        // If the versions have changed since the request, the decision isn't that view's.
        let view = unsuited_view.filter(|it| *it == reservation.view);
        let cursor = view.and_then(|view| self.cursors.get(&view));
        if cursor.is_some_and(|it| it.0.keeps_its_place()) {
            circulation.views.retain(|it| *it != reservation.view);
        } else {
            circulation
                .declined_by
                .push((reservation.pool, reservation.version));
        }
        match circulation.declined_by.is_empty() {
            true => self.give_back(job, &circulation),
            false => drop(self.declined.insert(job, circulation)),
        }
    }

    fn give_back(&mut self, job: QueuedJob, circulation: &Circulation) {
        for view in &circulation.views {
            if let Some((cursor, _)) = self.cursors.get_mut(view) {
                cursor.add(job.clone());
            }
        }
    }

    /// Give back the jobs whose time is up, and forget unused views.
    pub(super) fn expire(&mut self, now: Instant) {
        let mut expired = Vec::from_iter(self.declined.extract_if(.., |_, it| it.end <= now));
        let unclaimed = self.reserved.extract_if(.., |_, it| it.0.end <= now);
        expired.extend(unclaimed.map(|(job, (_, circulation))| (job, circulation)));
        for (job, circulation) in expired {
            self.give_back(job, &circulation);
        }
        self.cursors
            .retain(|view, (_, asked_at)| *view == 0 || now < *asked_at + CURSOR_LIFETIME);
    }

    /// When [`Self::expire`] next gives back a job.
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        let reserved = self.reserved.values().map(|it| it.0.end);
        reserved
            .chain(self.declined.values().map(|it| it.end))
            .min()
    }

    /// The principal of each reserved job, and the pool that has it.
    pub(super) fn reserved(&self) -> impl ExactSizeIterator<Item = (&str, &PoolId)> {
        self.reserved
            .iter()
            .map(|(job, it)| (job.0.as_str(), &it.0.pool))
    }
}
