//! Runs the tools of a node as its tasks. They end and freeze with its process.

use std::sync::Arc;
use std::time::Duration;

use simulated_raft::simulation::{Bug, Process, is_planted, sleep, spawn, timeout};
use simulated_raft::{
    Attempt, Ending, Group, Instant, PoolOffer, Proposed, ReadyJob, Reservation, Runner, Start,
    Stop, ToolOffer, Workers,
};
use snakepit_machine::prepare::{Time, prepare};
use snakepit_machine::{
    Body, Command, Commit, CommitJobs, EndAttempt, Limits, Origin, RejectionKind, RowsExt as _,
    StartJob, SuspendWorkflow, Suspension, WaitJob,
};
use snakepit_proto::capacity::JobCapacity;
use snakepit_storage::MemoryStateStore;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::checks::{Run, read_counter};
use super::tools::Tool;
use super::workflows::{Action, next_action};
use super::{NODE_TIMEOUT, SESSION, empty_commit};
use crate::clients::ATTEMPT_TIMEOUT;
use crate::transfers::set;
use crate::world::World;

const SLOTS: u32 = 2;
/// The capacity of a slot. A job of the quick tool takes a quarter of it.
const SHARES: u32 = 32;
/// Maximum time that a node needs for the rules of a job, and the maximum delay of the copy of a claim.
const DELAY_MAX: Duration = Duration::from_millis(50);
/// Maximum time before each write of a tool.
const STEP_MAX: Duration = Duration::from_millis(400);
/// A long job makes this number of steps, in two and a half timeouts of a node.
const LONG_STEPS: u32 = 5;

struct NodeWorkers {
    world: World,
    process: Process,
    group: Group,
    state: Arc<MemoryStateStore>,
    /// The free capacity.
    shares: Arc<Semaphore>,
}

/// The shares of a job, until its tool has run.
struct Shares(Option<OwnedSemaphorePermit>);

impl Reservation for Shares {
    async fn granted(&mut self) -> bool {
        self.0.is_some()
    }

    fn free_slot(&mut self) {}
}

/// Start the runner of a node. This must be called in its process.
pub fn start_runner(
    world: World,
    process: Process,
    group: &Group,
    state: Arc<MemoryStateStore>,
) -> Runner {
    let workers = NodeWorkers {
        world,
        process,
        group: group.clone(),
        state,
        shares: Arc::new(Semaphore::new((SLOTS * SHARES) as usize)),
    };
    group.run_jobs(Arc::new(workers), NODE_TIMEOUT)
}

impl Workers for NodeWorkers {
    type Reservation = Shares;
    type End = (CommitJobs, Option<Suspension>);

    fn offers(&self) -> Vec<PoolOffer> {
        let offer = |tool: Tool| ToolOffer {
            name: tool.name().into(),
            is_default: true,
            running_max: tool.rules().running_max as u32,
            ..ToolOffer::default()
        };
        vec![PoolOffer {
            name: "default".into(),
            version: 0,
            slots: SLOTS,
            tools: Tool::ALL.map(offer).into(),
        }]
    }

    async fn capacity(&self, _: &str, _: u64) -> JobCapacity {
        drop(self.shares.acquire_many(SHARES).await);
        JobCapacity {
            shares: self.shares.available_permits() as u32 / SHARES * SHARES,
            quick_tools: [(Tool::Count.name().into(), SHARES / 4)].into(),
            ..JobCapacity::default()
        }
    }

    fn has_free_slot(&self, _: &str) -> bool {
        self.shares.available_permits() >= SHARES as usize
    }

    fn reserve(&self, job: &ReadyJob) -> Option<Shares> {
        let is_quick = job.row.tool == Tool::Count.name();
        let shares = if is_quick { SHARES / 4 } else { SHARES };
        // The leader may exceed the capacity by one job.
        let shares = shares.min(self.shares.available_permits() as u32);
        Some(Shares(
            self.shares.clone().try_acquire_many_owned(shares).ok(),
        ))
    }

    async fn rules(&self, job: &ReadyJob) -> Start {
        let Some(tool) = Tool::named(&job.row.tool) else {
            return Start::Skip;
        };
        if tool != Tool::Count && !job.is_new() {
            self.world.pause(DELAY_MAX).await;
        }
        Start::Claim {
            rules: tool.rules(),
            next_ms: 0,
        }
    }

    async fn run(&self, attempt: &Attempt, shares: &mut Shares) -> Result<Self::End, Stop> {
        let _shares = shares.0.take();
        let tool = Tool::named(&attempt.job.row.tool);
        let tool = tool.ok_or_else(|| Stop::Failed("there is no such tool".into()))?;
        if tool == Tool::Once && self.world.random(8) == 0 {
            return Err(Stop::Postponed("the pool is full".into()));
        }
        let _run = Run::begin(&self.world, &self.process, &self.state, attempt, tool);
        let mut end = EndAttempt {
            call_id: attempt.call_id.clone(),
            outcome: "ok".into(),
            ..EndAttempt::default()
        };
        let (mut commit, mut submit) = (empty_commit(), Vec::new());
        let mut suspension = None;
        match tool {
            Tool::Workflow => {
                suspension = self.run_workflow(attempt).await;
                if suspension.is_some() {
                    end.outcome = EndAttempt::LATER.into();
                }
            }
            Tool::Once | Tool::Flaky => {
                for _ in 0..=self.world.random(2) {
                    self.world.pause(STEP_MAX).await;
                    self.write(attempt, tool).await;
                }
            }
            Tool::Long => {
                for _ in 0..LONG_STEPS {
                    sleep(NODE_TIMEOUT / 2).await;
                    self.write(attempt, tool).await;
                }
            }
            Tool::Count => {
                commit = self.add_one(tool);
                if self.world.random(4) == 0 {
                    submit.push(Tool::Once.job(format!("after-{}", attempt.job.row.key)));
                }
            }
            Tool::Turn => {
                commit = self.add_one(tool);
                self.world.pause(STEP_MAX).await;
            }
            Tool::Wait => {
                let answer = self
                    .state
                    .read(|rows| rows.variable_named(SESSION, &attempt.job.row.key));
                if !matches!(answer, Ok(Some(_))) {
                    (end.outcome, end.retry_after_ms) = (EndAttempt::LATER.into(), Some(u64::MAX));
                }
                // The answer can arrive between the read and the end.
                self.world.pause(STEP_MAX).await;
            }
        }
        if tool == Tool::Flaky && self.world.random(3) == 0 {
            self.send_late_copy_of_claim(attempt);
            if self.world.random(2) == 0 {
                return Err(Stop::Lost("its worker has died".into()));
            }
            end.outcome = "raised".into();
            end.retry_after_ms = Some(self.world.random(2) * 100);
        }
        let end = Some(end);
        Ok((
            CommitJobs {
                commit,
                submit,
                end,
            },
            suspension,
        ))
    }

    async fn end(&self, attempt: &Attempt, (end, suspension): &mut Self::End) -> Ending {
        let is_apart = is_planted(Bug::EndApartFromCommit) && !end.commit.changes.is_empty();
        let is_wait = end
            .end
            .as_ref()
            .is_some_and(|end| end.outcome == EndAttempt::LATER);
        let body = match *suspension {
            Some(suspension) => Body::SuspendWorkflow(SuspendWorkflow {
                end: end.clone(),
                suspension,
            }),
            None if is_wait => Body::WaitJob(WaitJob {
                end: end.clone(),
                variable: attempt.job.row.key.clone(),
                by: "*".into(),
                seen: 0,
            }),
            None if is_apart => Body::Commit(end.commit.clone()),
            None => Body::CommitJobs(end.clone()),
        };
        let request_id = format!("{}-{}-{is_apart}", attempt.call_id, attempt.runs);
        let Some(Proposed { index, outcome, .. }) = self.propose(attempt, request_id, body).await
        else {
            return Ending::Retry;
        };
        let rejection = match outcome {
            Ok(_) if is_apart => {
                end.commit = empty_commit();
                return Ending::Retry;
            }
            Ok(_) => return Ending::Done,
            Err(rejection) => rejection,
        };
        match rejection.kind {
            RejectionKind::Fenced => Ending::Done,
            RejectionKind::Exhausted | RejectionKind::Outdated => Ending::Retry,
            RejectionKind::Conflict if !attempt.job.row.serial => {
                // The next run must see the write that has caused the conflict.
                match timeout(ATTEMPT_TIMEOUT, self.group.applied_index().reach(index)).await {
                    Ok(Ok(_)) => Ending::RunAgain,
                    _ => Ending::Retry,
                }
            }
            _ => {
                let name = &attempt.job.name;
                let violation = format!("the end of job {name} is refused: {rejection}");
                self.world.checks.violate(violation);
                Ending::Retry
            }
        }
    }
}

impl NodeWorkers {
    /// Propose a command of an attempt once.
    async fn propose(&self, attempt: &Attempt, request_id: String, body: Body) -> Option<Proposed> {
        let origin = Origin {
            request_id,
            call_id: attempt.call_id.clone(),
            ..Origin::default()
        };
        let (mut command, limits) = (Command { origin, body }, Limits::default());
        let state = &self.state;
        let prepared = state.read(|rows| prepare(rows, &limits, &mut command, Time::Any));
        prepared.ok()?;
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        self.group.propose(command, deadline).await.ok()
    }

    /// Returns `None` if the workflow has succeeded.
    async fn run_workflow(&self, attempt: &Attempt) -> Option<Suspension> {
        let again = Suspension::Waiting {
            seen: 0,
            wake_ms: 0,
        };
        loop {
            let action = self.state.read(|rows| next_action(rows, &attempt.job.row));
            // A wake can arrive between the read and the end.
            self.world.pause(STEP_MAX).await;
            let body = match action.unwrap_or(Action::Suspend(again)) {
                Action::Append(body) => Body::AppendJournal(*body),
                Action::Suspend(suspension) => return Some(suspension),
                Action::Succeed => return None,
            };
            let proposed = self.propose(attempt, String::new(), body).await;
            if proposed.is_none_or(|proposed| proposed.outcome.is_err()) {
                return Some(again);
            }
            self.world.pause(DELAY_MAX).await;
        }
    }

    /// The tool goes on also if the write fails.
    async fn write(&self, attempt: &Attempt, tool: Tool) {
        let commit = Commit {
            changes: vec![set(tool.name().into(), self.world.random(1 << 32) as i64)],
            ..empty_commit()
        };
        self.propose(attempt, String::new(), Body::Commit(commit))
            .await;
    }

    fn add_one(&self, tool: Tool) -> Commit {
        let (seen, count) = read_counter(&self.state, tool);
        Commit {
            seen: vec![seen],
            changes: vec![set(tool.name().into(), count + 1)],
            ..empty_commit()
        }
    }

    /// A claim that was repeated can still be on its way when its attempt ends. Simulated connections are too orderly for
    /// that.
    fn send_late_copy_of_claim(&self, attempt: &Attempt) {
        let claim = StartJob {
            session_id: SESSION.into(),
            name: attempt.job.name.clone(),
            position: attempt.job.row.order,
            call_id: attempt.call_id.clone(),
            pool: attempt.job.pool.clone(),
            rules: attempt.rules,
            next_ms: 0,
        };
        let command = Command {
            origin: Origin::default(),
            body: Body::StartJob(claim),
        };
        let (world, group) = (self.world.clone(), self.group.clone());
        spawn(async move {
            world.pause(DELAY_MAX).await;
            let deadline = Instant::now() + ATTEMPT_TIMEOUT;
            group.propose(command, deadline).await
        });
    }
}
