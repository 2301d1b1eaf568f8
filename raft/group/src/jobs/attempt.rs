//! Claims one job, runs it, and ends it. The tool begins only after this node has applied its claim, and the node gives
//! a job back only if it knows that the tool has not begun.

use std::sync::Arc;

use snakepit_machine::{
    Body, JobRules, RejectionKind, StartJob, StartPacedJob, StartSafeRun, StopOutcome, attempt_id,
};
use snakepit_proto::peer::{DeclinedJob, FindJobsRequest};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::commands::{loss_reason, stop_job};
use super::consensus::Consensus;
use super::liveness::{Liveness, NOT_BEGUN};
use super::tuning::{CLAIM_PATIENCE, FIND_TIMEOUT, OFFERS_INTERVAL, RETRY_PAUSE};
use super::window::JobLoad;
use super::workers::{Attempt, Ending, ReadyJob, Reservation as _, Start, Stop, Workers};
use crate::ProposeError;
use crate::runtime::{self, Instant, planted};
use crate::store::job_index::{Hold, open_job};

/// The pause of a job that its pool refuses for now, in milliseconds.
const POSTPONED_MS: u64 = 1_000;
/// The pause of a job that no node can begin for now, in milliseconds.
const BLOCKED_MS: u64 = 60_000;

/// What the attempts of a node share.
pub(super) struct Attempts<W> {
    pub(super) group: Consensus,
    pub(super) workers: Arc<W>,
    pub(super) liveness: Liveness,
    /// Cancelled when no more tools may begin.
    pub(super) closing: CancellationToken,
    /// Cancelled when the tools must stop.
    pub(super) interrupt: CancellationToken,
}

/// Why a claimed job does not begin.
enum NotBegun {
    /// No attempt exists, or it has ended.
    NoAttempt,
    /// The same, and other claims would be refused too.
    Refused,
    /// The attempt may exist, so the node must give the job back.
    Claimed,
}

/// How an attempt's claim reaches the log.
pub(super) enum Claim {
    /// The node proposes it by itself, with the next time of a cron job.
    Separate { next_ms: u64 },
    /// It accompanies the job's submit, which was proposed at this time; see `ClaimReply`.
    Eager(oneshot::Receiver<Option<u64>>, Instant),
}

/// How the node ends an attempt that has no result.
type Stopping = (StopOutcome, String);

impl<W: Workers> Attempts<W> {
    /// Do everything for a job that the leader has suggested.
    pub(super) async fn take(&self, job: ReadyJob, mut reservation: W::Reservation, load: JobLoad) {
        let prepared = self.prepare(&job, &mut reservation);
        let Some(Some((rules, next_ms))) = self.closing.run_until_cancelled(prepared).await else {
            return;
        };
        let (attempt, hold) = self.new_attempt(job, rules);
        self.drive(
            attempt,
            hold,
            reservation,
            Claim::Separate { next_ms },
            load,
        )
        .await;
    }

    /// An attempt that is about to be claimed. Its lease starts now.
    pub(super) fn new_attempt(&self, job: ReadyJob, mut rules: JobRules) -> (Attempt, Hold) {
        let timeout_ms = self.liveness.node_timeout.as_millis();
        rules.node_timeout_ms = u64::try_from(timeout_ms).unwrap_or(u64::MAX);
        let uuid = runtime::new_uuid(self.group.now_ms());
        let unique = format!("{}{uuid}", self.workers.attempt_tag(&job));
        let call_id = attempt_id(self.group.node, &unique);
        let lease_end = Instant::now() + self.liveness.lease();
        let hold = self.group.index.hold(call_id.clone(), lease_end);
        let attempt = Attempt {
            job,
            call_id,
            rules,
            index: 0,
            runs: 0,
            stopped: hold.stopped.clone(),
        };
        (attempt, hold)
    }

    /// Take an attempt from its claim to its end.
    pub(super) async fn drive(
        &self,
        mut attempt: Attempt,
        hold: Hold,
        mut reservation: W::Reservation,
        claim: Claim,
        load: JobLoad,
    ) {
        // An eager claim is under way before this task starts, so it would seem too fast.
        let proposed = match claim {
            Claim::Separate { .. } => Instant::now(),
            Claim::Eager(_, proposed) => proposed,
        };
        let begun = {
            let mut begin = std::pin::pin!(self.begin(&mut attempt, claim, &hold));
            match runtime::timeout(CLAIM_PATIENCE, &mut begin).await {
                Ok(begun) => begun,
                Err(_) => {
                    reservation.free_slot();
                    begin.await
                }
            }
        };
        let stopping = match begun {
            Ok(()) => {
                load.record_claim(proposed.elapsed());
                self.run_and_end(&mut attempt, &hold, &mut reservation)
                    .await
            }
            Err(NotBegun::NoAttempt) => None,
            Err(NotBegun::Refused) => return self.skip(&attempt.job, &mut reservation).await,
            Err(NotBegun::Claimed) => {
                Some((StopOutcome::Returned { pause_ms: 0 }, NOT_BEGUN.to_owned()))
            }
        };
        let Some((outcome, reason)) = stopping else {
            return;
        };
        reservation.free_slot();
        let body = stop_job(&attempt.job.row, &attempt.call_id, outcome, reason);
        while !hold.ended.is_cancelled() {
            match self.group.propose(body.clone()).await {
                Ok(_) | Err(ProposeError::Stopping) => break,
                Err(_) => runtime::sleep(RETRY_PAUSE).await,
            }
        }
        // The pool would refuse the next job too.
        if let StopOutcome::Returned {
            pause_ms: POSTPONED_MS,
        } = outcome
        {
            self.pause(&mut reservation).await;
        }
    }

    async fn pause(&self, reservation: &mut W::Reservation) {
        reservation.free_slot();
        runtime::next_interval(OFFERS_INTERVAL, &self.closing).await;
    }

    /// Let other pools have a job, and take no other in its place for a moment.
    async fn skip(&self, job: &ReadyJob, reservation: &mut W::Reservation) {
        reservation.free_slot();
        self.decline(job, None).await;
        self.pause(reservation).await;
    }

    /// Tell the leader that this pool won't claim a job. Returns false if the job may stay reserved.
    pub(super) async fn decline(&self, job: &ReadyJob, unsuited_view: Option<u64>) -> bool {
        let key = job.row.ready_key();
        let declined = DeclinedJob {
            tool: key.queue.tool,
            pool: key.queue.pool,
            principal: key.queue.principal,
            order: key.order,
            session_id: key.session_id,
            name: key.name,
            unsuited_view,
        };
        self.tell_leader(&job.pool, job.version, Some(declined))
            .await
    }

    /// Decline a job, or with `None` withdraw the waiting request of this version of a pool. Returns whether the leader has responded.
    pub(super) async fn tell_leader(
        &self,
        pool: &str,
        version: u64,
        declined: Option<DeclinedJob>,
    ) -> bool {
        let request = FindJobsRequest {
            node_id: self.group.node,
            pool: pool.to_owned(),
            version,
            declined,
            ..FindJobsRequest::default()
        };
        let response = runtime::timeout(FIND_TIMEOUT, self.group.leader.find_jobs(request)).await;
        matches!(response, Ok(Some(_)))
    }

    /// The rules and the next time for the claim; `None` if the job is not claimed.
    async fn prepare(
        &self,
        job: &ReadyJob,
        reservation: &mut W::Reservation,
    ) -> Option<(JobRules, u64)> {
        let (outcome, reason) = match self.workers.rules(job).await {
            Start::Claim { rules, next_ms } if reservation.granted().await => {
                return Some((rules, next_ms));
            }
            Start::Claim { .. } => {
                reservation.free_slot();
                self.decline(job, None).await;
                return None;
            }
            Start::Skip => {
                self.skip(job, reservation).await;
                return None;
            }
            Start::Unsuited(view) => {
                reservation.free_slot();
                if !self.decline(job, Some(view)).await {
                    self.pause(reservation).await;
                }
                return None;
            }
            Start::Cancel(reason) => (StopOutcome::Cancelled, reason),
            Start::Fail(reason) => (StopOutcome::Failed, reason),
        };
        // If this fails, the job is suggested again.
        let body = stop_job(&job.row, "", outcome, reason);
        if self.group.propose(body).await.is_err() {
            self.pause(reservation).await;
        }
        None
    }

    /// Claim the job, and wait until its tool may begin.
    async fn begin(
        &self,
        attempt: &mut Attempt,
        claim: Claim,
        hold: &Hold,
    ) -> Result<(), NotBegun> {
        planted!(RunBeforeClaim => if let Claim::Separate { next_ms } = claim {
            let (group, claim) = (self.group.clone(), separate_claim(&*self.workers, attempt, next_ms));
            runtime::spawn(async move { group.propose(claim).await });
            return Ok(());
        });
        let mut applied = self.group.applied_index();
        // The leader then tells this node at once that the claim is committed.
        let demand = applied.follow();
        attempt.index = match claim {
            Claim::Separate { next_ms } => {
                let claim = separate_claim(&*self.workers, attempt, next_ms);
                self.claim(claim, hold).await?
            }
            Claim::Eager(reply, _) => match self.closing.run_until_cancelled(reply).await {
                Some(Ok(index)) => index.ok_or(NotBegun::NoAttempt)?,
                _ => {
                    self.liveness.abandon(&hold.call_id);
                    return Err(NotBegun::Claimed);
                }
            },
        };
        tokio::select! {
            biased;
            () = hold.ended.cancelled() => return Err(NotBegun::NoAttempt),
            () = self.closing.cancelled() => return Err(NotBegun::Claimed),
            () = hold.lease_over() => return Err(NotBegun::Claimed),
            reached = applied.reach(attempt.index) => {
                reached.map_err(|_| NotBegun::Claimed)?;
            }
        }
        drop(demand);
        let job = &attempt.job;
        // The row was written a moment ago, so it is in memory.
        let row = open_job(&*self.group.store, &job.session_id, &job.name);
        let row = row.map_err(|_| NotBegun::Claimed)?;
        let row = row.filter(|row| row.attempt_id() == Some(&attempt.call_id));
        let was_new = job.is_new();
        attempt.job.row = row.ok_or(NotBegun::NoAttempt)?;
        // The first decision may have missed a write from before the submit, such as the removal of the job's user.
        if was_new && !matches!(self.workers.rules(&attempt.job).await, Start::Claim { .. }) {
            return Err(NotBegun::Claimed);
        }
        // With the rest of a lease, the tool might be stopped before the next `KeepAlive`, and that would count as a loss.
        let needed = Instant::now() + self.liveness.lease() / 4;
        match hold.lease_end() {
            Some(end) if end >= needed => Ok(()),
            _ => Err(NotBegun::Claimed),
        }
    }

    /// Propose a claim until it has a definite answer, and return its log index.
    async fn claim(&self, claim: Body, hold: &Hold) -> Result<u64, NotBegun> {
        let mut is_in_doubt = false;
        loop {
            match self.group.propose(claim.clone()).await {
                Ok(proposed) => match proposed.outcome {
                    Ok(_) => return Ok(proposed.index),
                    Err(rejection) => match rejection.kind {
                        // The job has moved on, so no copy of the claim can take effect any more.
                        RejectionKind::Conflict | RejectionKind::NotFound => {
                            return Err(NotBegun::NoAttempt);
                        }
                        RejectionKind::Refused | RejectionKind::Exhausted => break,
                        _ => {
                            tracing::warn!(%rejection, "a job cannot be claimed");
                            break;
                        }
                    },
                },
                Err(ProposeError::Unknown(_)) => is_in_doubt = true,
                Err(ProposeError::NoLeader { .. }) if is_in_doubt => {}
                Err(_) => break,
            }
            if !runtime::next_interval(RETRY_PAUSE, &self.closing).await
                || hold.lease_end().is_none()
            {
                break;
            }
        }
        if !is_in_doubt {
            return Err(NotBegun::Refused);
        }
        self.liveness.abandon(&hold.call_id);
        Err(NotBegun::Claimed)
    }

    /// Run the tool, and write its end. Returns `None` if the attempt has ended.
    async fn run_and_end(
        &self,
        attempt: &mut Attempt,
        hold: &Hold,
        reservation: &mut W::Reservation,
    ) -> Option<Stopping> {
        loop {
            if attempt.stopped.is_cancelled() {
                let reason = match attempt.runs {
                    0 => "it was stopped before it started",
                    _ => "it was stopped, and then another caller's change kept it from committing",
                };
                return Some((StopOutcome::Cancelled, reason.to_owned()));
            }
            let mut end = match self.run(attempt, hold, reservation).await {
                Ok(end) => end,
                Err(stopping) => return stopping,
            };
            loop {
                match self.workers.end(attempt, &mut end).await {
                    Ending::Done => return None,
                    Ending::Stop(stop) => return Some(self.stopping(attempt, stop)),
                    Ending::RunAgain => break,
                    Ending::Retry if runtime::next_interval(RETRY_PAUSE, &hold.ended).await => {}
                    Ending::Retry => return None,
                }
            }
            attempt.runs += 1;
        }
    }

    /// Run the tool once. The tool is cancelled before this returns, and so before the attempt is stopped.
    async fn run(
        &self,
        attempt: &Attempt,
        hold: &Hold,
        reservation: &mut W::Reservation,
    ) -> Result<W::End, Option<Stopping>> {
        let (row, is_repeatable) = (&attempt.job.row, attempt.rules.repeatable);
        // Nobody will start another job again, so it may run on.
        let mut needs_lease = is_repeatable;
        planted!(KeepRunningWhenCutOff => needs_lease = false);
        tokio::select! {
            biased;
            () = hold.ended.cancelled() => Err(None),
            () = self.interrupt.cancelled() => Err(Some(self.interrupted(attempt))),
            () = hold.lease_over(), if needs_lease => {
                let cause = format!(
                    "node {} has reached no leader for {} ms, four fifths of jobs.node_timeout_ms",
                    self.group.node,
                    self.liveness.lease().as_millis()
                );
                tracing::warn!(job = row.id(), cause, "stopping a job");
                Err(Some((StopOutcome::Lost, loss_reason(&cause, &attempt.rules, row.losses))))
            }
            result = self.workers.run(attempt, reservation) => {
                result.map_err(|stop| Some(self.stopping(attempt, stop)))
            }
        }
    }

    fn stopping(&self, attempt: &Attempt, stop: Stop) -> Stopping {
        match stop {
            // A node that stops kills its workers.
            Stop::Lost(_) if self.closing.is_cancelled() => self.interrupted(attempt),
            Stop::Lost(reason) => (StopOutcome::Lost, reason),
            Stop::Interrupted(reason) => (StopOutcome::Interrupted, reason),
            Stop::Returned(reason) => (StopOutcome::Returned { pause_ms: 0 }, reason),
            Stop::Failed(reason) => (StopOutcome::Failed, reason),
            Stop::Cancelled(reason) => (StopOutcome::Cancelled, reason),
            Stop::Blocked(reason) => (
                StopOutcome::Returned {
                    pause_ms: BLOCKED_MS,
                },
                reason,
            ),
            Stop::Postponed(reason) => {
                let pause_ms = if self.closing.is_cancelled() {
                    0
                } else {
                    POSTPONED_MS
                };
                (StopOutcome::Returned { pause_ms }, reason)
            }
        }
    }

    fn interrupted(&self, attempt: &Attempt) -> Stopping {
        let cause = format!("node {} has stopped", self.group.node);
        let reason = loss_reason(&cause, &attempt.rules, 0);
        (StopOutcome::Interrupted, reason)
    }
}

pub(super) fn start_job(attempt: &Attempt, next_ms: u64) -> StartJob {
    let job = &attempt.job;
    StartJob {
        session_id: job.session_id.clone(),
        name: job.name.clone(),
        position: job.row.position,
        call_id: attempt.call_id.clone(),
        pool: job.pool.clone(),
        rules: attempt.rules,
        next_ms,
    }
}

fn separate_claim(workers: &impl Workers, attempt: &Attempt, next_ms: u64) -> Body {
    let start = start_job(attempt, next_ms);
    match attempt.job.rate {
        rate if !attempt.job.row.cron.is_empty() && workers.allows_safe_runs(&attempt.job) => {
            Body::StartSafeRun(StartSafeRun { start, rate })
        }
        Some(rate) => Body::StartPacedJob(StartPacedJob { start, rate }),
        None => Body::StartJob(start),
    }
}
