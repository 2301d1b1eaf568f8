//! Creates the commands of jobs, and runs them in session `s`.

use std::sync::Arc;

use snakepit_machine::{
    Body, Command, CommitJobs, EndAttempt, JobPlace, JobRow, JobRows as _, JobRules, PauseJobs,
    ReleaseJob, StartJob, StopJobs, StopOutcome, StoppedJob, SubmitJob, WaitJob, WakeJob,
    attempt_id,
};

use super::{Effects, Machine, command, commit};

/// Rules of a job that begins at most once.
pub const ONCE: JobRules = JobRules {
    repeatable: false,
    retries: 0,
    timeout_ms: 60_000,
    running_max: 0,
    node_timeout_ms: 10_000,
};

pub const REPEATABLE: JobRules = JobRules {
    repeatable: true,
    ..ONCE
};

/// A job of the tool `train` without options.
pub fn job(name: &str) -> SubmitJob {
    SubmitJob {
        name: name.into(),
        tool: "train".into(),
        key: "key".into(),
        arguments: b"arguments".to_vec(),
        digest: vec![1; 32],
        ..SubmitJob::default()
    }
}

pub fn commit_jobs(submit: Vec<SubmitJob>, end: Option<EndAttempt>) -> CommitJobs {
    CommitJobs {
        commit: commit(Vec::new()),
        submit,
        end,
    }
}

pub fn submit(jobs: Vec<SubmitJob>) -> Body {
    Body::CommitJobs(commit_jobs(jobs, None))
}

pub fn attempt_end(call_id: &str, outcome: &str, retry_after_ms: Option<u64>) -> EndAttempt {
    EndAttempt {
        call_id: call_id.into(),
        outcome: outcome.into(),
        retry_after_ms,
        reason: String::new(),
    }
}

/// Stop jobs, each given by its name and its attempt, which may be empty.
pub fn stop_jobs(jobs: &[(&str, &str)], outcome: StopOutcome) -> StopJobs {
    let jobs = jobs.iter().map(|(name, call_id)| StoppedJob {
        name: (*name).into(),
        submitted: 0,
        call_id: (*call_id).into(),
    });
    StopJobs {
        session_id: "s".into(),
        jobs: jobs.collect(),
        outcome,
        reason: "why".into(),
        term: 0,
    }
}

pub fn cancel(name: &str) -> Body {
    Body::StopJobs(stop_jobs(&[(name, "")], StopOutcome::Cancelled))
}

pub fn wake(name: &str) -> Body {
    Body::WakeJob(WakeJob {
        session_id: "s".into(),
        name: name.into(),
    })
}

/// End an attempt with a wait of `pause_ms` for a variable.
pub fn wait(call_id: &str, variable: &str, by: &str, pause_ms: u64) -> WaitJob {
    let end = attempt_end(call_id, EndAttempt::LATER, Some(pause_ms));
    WaitJob {
        end: commit_jobs(vec![], Some(end)),
        variable: variable.into(),
        by: by.into(),
        seen: 0,
    }
}

/// The tool of this job has turned out not to be serial.
pub fn release_job(job: &JobRow) -> Body {
    Body::ReleaseJob(ReleaseJob {
        session_id: job.session_id.clone(),
        name: job.name.clone(),
        tool: job.tool.clone(),
        pool: job.pool.clone(),
    })
}

pub fn pause(node: u64, paused: bool) -> Body {
    Body::PauseJobs(PauseJobs {
        node,
        paused,
        reason: "why".into(),
    })
}

/// A command of this call.
pub fn from_call(call_id: &str, request_id: &str, body: Body) -> Command {
    let mut command = command(request_id, body);
    command.origin.call_id = call_id.into();
    command
}

impl Machine {
    /// A job, open or ended.
    #[track_caller]
    pub fn job(&self, name: &str) -> JobRow {
        Arc::unwrap_or_clone(self.rows.job("s", name).unwrap().unwrap())
    }

    #[track_caller]
    pub fn place(&self, name: &str) -> JobPlace {
        self.job(name).place
    }

    /// Run a command that must be accepted.
    #[track_caller]
    pub fn accept(&mut self, time_ms: u64, body: Body) -> Effects {
        let effects = self.run(time_ms, body);
        assert!(effects.outcome.is_ok(), "{:?}", effects.outcome);
        effects
    }

    /// The command with which node 2 starts a job.
    #[track_caller]
    pub fn claim(&self, name: &str, rules: JobRules) -> StartJob {
        let position = self.job(name).position;
        StartJob {
            session_id: "s".into(),
            name: name.into(),
            position,
            call_id: attempt_id(2, &format!("{name}{position}")),
            pool: "p".into(),
            rules,
            next_ms: 0,
        }
    }

    /// Start a job, and return its attempt.
    #[track_caller]
    pub fn start(&mut self, time_ms: u64, name: &str, rules: JobRules) -> String {
        let claim = self.claim(name, rules);
        self.accept(time_ms, Body::StartJob(claim.clone()));
        claim.call_id
    }

    /// End the running attempt of a job.
    #[track_caller]
    pub fn end(&mut self, time_ms: u64, name: &str, outcome: &str, pause: Option<u64>) -> Effects {
        let end = attempt_end(self.job(name).attempt_id().unwrap(), outcome, pause);
        self.accept(time_ms, Body::CommitJobs(commit_jobs(vec![], Some(end))))
    }

    /// Stop the running attempt of a job.
    #[track_caller]
    pub fn stop(&mut self, time_ms: u64, name: &str, outcome: StopOutcome) -> Effects {
        let body = stop_jobs(&[(name, self.job(name).attempt_id().unwrap())], outcome);
        self.accept(time_ms, Body::StopJobs(body))
    }
}
