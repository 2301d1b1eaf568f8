//! Eager starts: the node that receives a submit claims the job in the same log entry, which saves a commit and a request
//! to the leader.
//!
//! The node needs a free slot, no ready job may be waiting for its pool, and it must be no busier than any other node.
//! In a large pool, a few jobs may also overtake another tool's backlog, which leaves slots free on purpose.
//! The leader is busiest then, so asking it would delay such a job the most.
//! Nothing here waits, so submits are neither delayed nor reordered. A rejected claim leaves an ordinary job.

use std::sync::{Arc, Mutex};

use futures_util::FutureExt as _;
use snakepit_machine::{Body, Command, JobRow, Replace, StartNewJob, SubmitJob};
use snakepit_proto::capacity::{JobCapacity, SLOT_SHARES};

use super::admission::{PoolState, ToolState, admit};
use super::attempt::{Attempts, start_job};
use super::window::Window;
use super::workers::{Attempt, PoolOffer, ReadyJob, Reservation as _, Start, ToolOffer, Workers};
use crate::runtime::lock;
use crate::store::job_index::Hold;
use crate::store::job_usage::Held;

impl<W: Workers> Attempts<W> {
    /// Reserve a slot for the job that a command submits, if it may start eagerly.
    pub(super) fn reserve_for_submit(
        &self,
        command: &Command,
        window_of: impl Fn(&str) -> Arc<Mutex<Window>>,
    ) -> Option<(Attempt, Hold, W::Reservation)> {
        let submit = immediate_job(command)?;
        let (pool, tool) = self.idle_pool(submit, window_of)?;
        let row = JobRow {
            session_id: command.body.session_id().to_owned(),
            name: submit.name.clone(),
            tool: submit.tool.clone(),
            pool: submit.pool.clone(),
            principal: command.origin.principal.clone(),
            user: submit.user.clone(),
            key: submit.key.clone(),
            options: submit.options,
            serial: submit.serial,
            without_session: submit.without_session,
            ..JobRow::default()
        };
        let job = ReadyJob {
            session_id: row.session_id.clone(),
            name: row.name.clone(),
            pool: pool.name,
            version: pool.version,
            row: Arc::new(row),
            rate: tool.rate,
        };
        // If the client disconnects, the job is returned to its queue, and its claim has still counted towards the rate.
        if !job.may_start_late() {
            return None;
        }
        let Start::Claim { rules, .. } = self.workers.rules(&job).now_or_never()? else {
            return None;
        };
        let mut reservation = self.workers.reserve(&job)?;
        reservation.granted().now_or_never()?.then(|| {
            let (attempt, hold) = self.new_attempt(job, rules);
            (attempt, hold, reservation)
        })
    }

    /// The pool that can run a job right now, without taking another job's slot or more than this node's share.
    fn idle_pool(
        &self,
        job: &SubmitJob,
        window_of: impl Fn(&str) -> Arc<Mutex<Window>>,
    ) -> Option<(PoolOffer, ToolOffer)> {
        let (group, index) = (&self.group, &self.group.index);
        let mut others = group.leadership.members();
        others.retain(|node| *node != group.node);
        let is_busier = index.is_busier_than_any(&others);
        if index.has_ready_jobs_of(&job.tool)
            || (is_busier && !index.has_ready_jobs())
            || self.closing.is_cancelled()
            || !self.group.takes_jobs()
        {
            return None;
        }
        let mut pools = self.workers.offers().into_iter().filter_map(|pool| {
            let tool = pool.tools.iter().find(|it| it.name == job.tool)?.clone();
            let is_eligible = job.pool == pool.name || (job.pool.is_empty() && tool.is_default);
            is_eligible.then_some((pool, tool))
        });
        // Several pools or versions take turns, which the leader arranges.
        let (Some((pool, tool)), None) = (pools.next(), pools.next()) else {
            return None;
        };
        let has_ready_jobs = |tool: &ToolOffer| index.has_ready_jobs_of(&tool.name);
        let overtakes = pool.tools.iter().any(has_ready_jobs);
        let JobCapacity { shares, large, .. } = self
            .workers
            .capacity(&pool.name, pool.version)
            .now_or_never()?;
        let is_next = match overtakes {
            true => lock(&window_of(&pool.name)).is_minor(&job.tool, large?),
            false => !is_busier,
        };
        (is_next
            && !tool.is_last_resort
            && large.is_none_or(|it| admits_anybody(it.slots, shares))
            && self.workers.has_free_slot(&pool.name))
        .then_some((pool, tool))
    }
}

/// Only the leader weighs principals against each other. The state machine checks pauses and the tool's own limits.
fn admits_anybody(slots: u32, free: u32) -> bool {
    let pool = PoolState {
        free,
        limits_backlogs: true,
        ..PoolState::default()
    };
    let held = Held::all(slots - free / SLOT_SHARES);
    admit(&ToolState::default(), &pool, held).is_ok()
}

/// The job that a client's command submits, if there is only one, and it is due at once.
fn immediate_job(command: &Command) -> Option<&SubmitJob> {
    let Body::CommitJobs(body) = &command.body else {
        return None;
    };
    let [job] = &body.submit[..] else {
        return None;
    };
    // The claim identifies the job by its key, which tools and retries may reuse.
    let has_new_key =
        command.origin.call_id.is_empty() && !matches!(job.replace, Replace::EndedAt(_));
    let is_due = job.delay_ms == 0 && job.start_ms == 0 && job.when_ended.is_empty();
    (has_new_key && is_due && !command.origin.is_repeat).then_some(job)
}

pub(super) fn claim(attempt: &Attempt) -> Body {
    Body::StartNewJob(StartNewJob {
        start: start_job(attempt, 0),
        key: attempt.job.row.key.clone(),
        rate: attempt.job.rate,
    })
}
