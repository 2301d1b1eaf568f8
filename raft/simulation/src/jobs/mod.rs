//! Jobs, which the real runner of each node claims and ends. A client submits, replaces and cancels them meanwhile.

mod checks;
pub mod faults;
pub mod probe;
mod tools;
mod workers;
mod workflows;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use simulated_raft::simulation::spawn;
use snakepit_machine::{
    Body, Commit, CommitJobs, JobRows as _, Replace, StopJobs, StopOutcome, StoppedJob, SubmitJob,
};

pub use self::checks::JobChecks;
use self::tools::Tool;
pub use self::workers::start_runner;
use crate::clients::{create, propose};
use crate::transfers::set;
use crate::world::World;

/// The session of all jobs.
const SESSION: &str = "jobs";
/// The prefix of the request ids of answers to waiting jobs.
const ANSWER: &str = "answer-";
/// Short, because faults must last longer. But an election usually ends before a node stops its attempts.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time between two operations of the client.
const PAUSE_MAX: Duration = Duration::from_millis(900);
const DELAY_MAX_MS: u64 = 1_000;
/// Maximum number of jobs in one submit.
const SUBMITS_MAX: u64 = 3;

/// Whether a run has jobs. It then takes longer, so most runs have none.
pub fn is_in_seed(seed: u64) -> bool {
    seed.is_multiple_of(4)
}

/// The client of jobs.
pub struct Client {
    must_stop: Arc<AtomicBool>,
    has_stopped: Arc<AtomicBool>,
}

impl Client {
    pub async fn start(world: &World) -> Result<Self, String> {
        let created = propose(world, "session-of-jobs", create(SESSION)).await;
        created.ok_or("the session of jobs was not created")??;
        let client = Self {
            must_stop: Arc::default(),
            has_stopped: Arc::default(),
        };
        let (must_stop, has_stopped) = (client.must_stop.clone(), client.has_stopped.clone());
        let world = world.clone();
        spawn(async move {
            let mut last_name = String::new();
            while !must_stop.load(Ordering::Relaxed) {
                run_operation(&world, &mut last_name).await;
                world.pause(PAUSE_MAX).await;
            }
            has_stopped.store(true, Ordering::Relaxed);
        });
        Ok(client)
    }

    /// Wait until all jobs have ended, and check the log. Returns the number of jobs.
    pub async fn finish(self, world: &World) -> Result<u64, String> {
        self.must_stop.store(true, Ordering::Relaxed);
        let has_stopped = || self.has_stopped.load(Ordering::Relaxed);
        world
            .eventually("the client of jobs has stopped", has_stopped)
            .await?;
        let final_state = || {
            let state = world.machines().values().next()?.state.clone();
            let jobs = state.read(|rows| rows.session_jobs(SESSION)).ok()?;
            (jobs.open == 0 && world.is_consistent()).then_some(state)
        };
        world
            .eventually("all jobs have ended", || final_state().is_some())
            .await?;
        let state = final_state().ok_or("a job is open again")?;
        world.jobs.check_log(&state)
    }
}

async fn run_operation(world: &World, last_name: &mut String) {
    let mut new_job = || {
        let tool = Tool::SHORT[world.random(Tool::SHORT.len() as u64) as usize];
        let mut job = tool.job(world.jobs.new_name());
        // The check of the line knows only the order of the submits.
        if !job.serial && world.random(6) == 0 {
            job.delay_ms = world.random(DELAY_MAX_MS);
        }
        job
    };
    let jobs = match world.random(6) {
        0 if !last_name.is_empty() => return stop(world, last_name, StopOutcome::Cancelled).await,
        1 if !last_name.is_empty() => vec![SubmitJob {
            name: last_name.clone(),
            replace: Replace::Always,
            ..new_job()
        }],
        _ => {
            let count = 1 + world.random(SUBMITS_MAX) as usize;
            std::iter::repeat_with(&mut new_job).take(count).collect()
        }
    };
    last_name.clone_from(&jobs[0].name);
    let waiting = jobs.iter().filter(|job| job.tool == Tool::Wait.name());
    let variables: Vec<_> = waiting.map(|job| job.key.clone()).collect();
    for job in jobs.iter().filter(|job| job.tool == Tool::Workflow.name()) {
        spawn(workflows::attend(world.clone(), job.name.clone()));
    }
    submit(world, jobs).await;
    for variable in variables {
        world.pause(PAUSE_MAX).await;
        answer(world, variable).await;
    }
}

/// Write the variable that a job waits for.
async fn answer(world: &World, variable: String) {
    let request_id = format!("{ANSWER}{variable}");
    let body = Body::Commit(Commit {
        changes: vec![set(variable, 1)],
        ..empty_commit()
    });
    while !matches!(propose(world, &request_id, body.clone()).await, Some(Ok(_))) {
        world.pause(PAUSE_MAX).await;
    }
}

async fn submit(world: &World, submit: Vec<SubmitJob>) {
    let keys: Vec<_> = submit.iter().map(|job| job.key.clone()).collect();
    let body = Body::CommitJobs(CommitJobs {
        commit: empty_commit(),
        submit,
        end: None,
    });
    if let Some(outcome) = propose(world, &format!("submit-{}", keys[0]), body).await {
        world.checks.count_operation();
        world.jobs.record_submits(keys, outcome.is_ok());
    }
}

async fn stop(world: &World, name: &str, outcome: StopOutcome) {
    let body = Body::StopJobs(StopJobs {
        session_id: SESSION.into(),
        jobs: vec![StoppedJob {
            name: name.into(),
            ..StoppedJob::default()
        }],
        outcome,
        ..StopJobs::default()
    });
    let request_id = format!("cancel-{}", world.jobs.new_name());
    if propose(world, &request_id, body).await.is_some() {
        world.checks.count_operation();
    }
}

fn empty_commit() -> Commit {
    Commit {
        session_id: SESSION.into(),
        ..Commit::default()
    }
}
