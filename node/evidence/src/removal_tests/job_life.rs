//! Commands for jobs in shared sessions, and random lives of them that last for weeks.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use snakepit_machine::stored::{JobEntryRecorded, WaitCondition};
use snakepit_machine::*;
use snakepit_storage::StateStore;

use super::life::{MARK, apply, changes, create};

pub const DAY_MS: u64 = 86_400_000;
pub const JOBS: &str = "jobs:ada";
pub const SCHEDULES: &str = "schedules:p";
pub const TENANT: &str = "tenant";

pub fn create_sessions() -> Vec<Body> {
    let bodies = [JOBS, SCHEDULES, TENANT].map(|id| {
        let mut body = create(id, 30 * DAY_MS, "");
        if let Body::CreateSession(session) = &mut body {
            session.config.cache_ttl_ms = u64::from(id != TENANT);
        }
        body
    });
    bodies.into()
}

pub fn job(name: &str) -> SubmitJob {
    SubmitJob {
        name: name.into(),
        tool: "mail".into(),
        key: "key".into(),
        digest: vec![1; 32],
        replace: Replace::Always,
        ..SubmitJob::default()
    }
}

pub fn submit(session_id: &str, job: SubmitJob) -> Body {
    Body::CommitJobs(CommitJobs {
        submit: vec![job],
        ..changes(session_id)
    })
}

pub fn cancel(session_id: &str, name: &str) -> Body {
    Body::StopJobs(StopJobs {
        session_id: session_id.into(),
        jobs: vec![StoppedJob {
            name: name.into(),
            ..StoppedJob::default()
        }],
        ..StopJobs::default()
    })
}

pub fn release(job: &JobRow) -> Body {
    Body::ReleaseJob(ReleaseJob {
        session_id: job.session_id.clone(),
        name: job.name.clone(),
        tool: job.tool.clone(),
        pool: job.pool.clone(),
    })
}

pub fn start(job: &JobRow, now_ms: u64) -> StartJob {
    StartJob {
        session_id: job.session_id.clone(),
        name: job.name.clone(),
        position: job.position,
        call_id: attempt_id(1, &format!("{}-{}", job.submitted, job.position)),
        pool: "p".into(),
        rules: JobRules {
            retries: 1,
            ..JobRules::default()
        },
        next_ms: if job.cron.is_empty() {
            0
        } else {
            now_ms + DAY_MS
        },
    }
}

/// End the running attempt with a result.
pub fn end(job: &JobRow, outcome: &str, result: &str) -> CommitJobs {
    let (call_id, mut commit) = (job.attempt_id().unwrap(), changes(&job.session_id));
    commit.commit.call = (outcome != "later").then(|| {
        CommittedCall::End(Box::new(EndCall {
            session_id: job.session_id.clone(),
            of_session: job.session_id.clone(),
            call_id: call_id.into(),
            tool: job.tool.clone(),
            outcome: outcome.into(),
            result: result.into(),
            ..EndCall::default()
        }))
    });
    commit.end = Some(EndAttempt {
        call_id: call_id.into(),
        outcome: outcome.into(),
        ..EndAttempt::default()
    });
    commit
}

pub fn append(state: &StateStore, job: &JobRow, entry: JobEntryRecorded) -> AppendJournal {
    let journal = state.rows().journal(&job.session_id, &job.name).unwrap();
    AppendJournal {
        length: journal.len() as u32,
        entries: vec![JobEntryRecorded {
            phase: "start".into(),
            ..entry
        }],
        changes: changes(&job.session_id),
    }
}

pub fn awaiting(name: &str) -> JobEntryRecorded {
    let wait = WaitCondition {
        jobs: [(name.to_owned(), 0)].into(),
        ..WaitCondition::default()
    };
    JobEntryRecorded {
        wait: Some(wait),
        ..JobEntryRecorded::default()
    }
}

pub fn put_step(session_id: &str, result: &str) -> PutStep {
    PutStep {
        session_id: session_id.into(),
        step: "step".into(),
        digest: vec![result.len() as u8; 32],
        result: result.into(),
    }
}

pub struct JobLife {
    random: StdRng,
    pub now_ms: u64,
    /// How far the clock can jump in one step.
    pub jump_ms: u64,
    /// The latest jobs.
    ids: Vec<(&'static str, String)>,
}

impl JobLife {
    pub fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            now_ms: 1_000_000,
            jump_ms: 3 * DAY_MS,
            ids: Vec::new(),
        }
    }

    pub fn run(&mut self, state: &StateStore, steps: usize) {
        for _ in 0..steps {
            let commands = self.next(state);
            apply(state, self.now_ms, commands);
        }
    }

    fn chance(&mut self, denominator: u32) -> bool {
        self.random.random_ratio(1, denominator)
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        (!choices.is_empty()).then(|| choices[self.random.random_range(0..choices.len())].clone())
    }

    fn text(&mut self) -> String {
        format!("{MARK}{:016x}", self.random.random::<u64>())
    }

    fn session(&mut self) -> &'static str {
        self.pick(&[JOBS, JOBS, JOBS, JOBS, SCHEDULES, TENANT])
            .unwrap()
    }

    /// Advance the clock, and choose the commands of the next entry.
    pub fn next(&mut self, state: &StateStore) -> Vec<Command> {
        let step_ms = if self.chance(40) { self.jump_ms } else { 2_000 };
        self.now_ms += self.random.random_range(0..step_ms);
        let open = state.with_view(|view| {
            Vec::from_iter(view.open_jobs(None, None).unwrap().map(Result::unwrap))
        });
        let (mut call_id, is_idle) = (String::new(), self.random.random_range(0..8) >= open.len());
        let bodies = match self.pick(&open) {
            _ if state.head().position == 0 || self.chance(100) => create_sessions(),
            Some(job) if !is_idle || self.chance(2) => {
                call_id = job.attempt_id().unwrap_or_default().to_owned();
                self.advance(&job, state)
            }
            _ => {
                let id = self.session();
                vec![submit(id, self.job(id, state))]
            }
        };
        let commands = bodies.into_iter().map(|body| {
            let mut command = Command::from_node(1, body);
            command.origin.request_id = format!("r{}", self.random.random::<u64>());
            command.origin.call_id.clone_from(&call_id);
            command
        });
        commands.collect()
    }

    /// One of the latest jobs of a session, if it is still stored.
    fn earlier(&mut self, id: &str, state: &StateStore) -> Option<Arc<JobRow>> {
        let ids = Vec::from_iter(
            self.ids
                .iter()
                .rev()
                .take(12)
                .filter(|it| it.0 == id)
                .cloned(),
        );
        state.rows().job(id, &self.pick(&ids)?.1).unwrap()
    }

    fn job(&mut self, id: &'static str, state: &StateStore) -> SubmitJob {
        let mut new = job(&format!("j{}", self.random.random::<u32>()));
        (new.arguments, new.serial) = (self.text().into_bytes(), self.chance(4));
        match (self.random.random_range(0..24), self.earlier(id, state)) {
            (0..2, Some(old)) => new.name.clone_from(&old.name),
            (2..5, Some(old)) => {
                (new.name, new.replace) = (old.name.clone(), Replace::EndedAt(old.position))
            }
            (5..7, Some(old)) => new.when_ended.push(old.name.clone()),
            (7..9, _) => new.delay_ms = self.random.random_range(1..DAY_MS),
            (9, _) => (new.cron, new.start_ms) = ("0 0 * * *".into(), self.now_ms),
            (10..16, _) if new.serial => {
                _ = new.metadata.insert(SERIAL_GUESS.into(), String::new())
            }
            _ => {}
        }
        self.ids.push((id, new.name.clone()));
        new
    }

    /// The next step of an open job.
    fn advance(&mut self, job: &JobRow, state: &StateStore) -> Vec<Body> {
        let (session_id, name, text) = (job.session_id.clone(), job.name.clone(), self.text());
        let own = [JOBS, SCHEDULES, TENANT]
            .into_iter()
            .find(|id| *id == session_id);
        let own = own.unwrap();
        if job.attempt_id().is_none() {
            return vec![match job.place {
                _ if self.chance(12) => cancel(own, &name),
                _ if state.rows().is_serial_guess(job).unwrap() && self.chance(2) => release(job),
                JobPlace::Ready => Body::StartJob(start(job, self.now_ms)),
                _ => Body::WakeJob(WakeJob { session_id, name }),
            }];
        }
        match (self.random.random_range(0..16), self.earlier(own, state)) {
            (0..2, _) => vec![Body::PutStep(put_step(own, &text))],
            (2, _) => {
                let id = self.session();
                vec![submit(id, self.job(id, state))]
            }
            (3, _) => {
                let mut entry = append(state, job, JobEntryRecorded::default());
                entry.changes.submit.push(self.job(own, state));
                vec![Body::AppendJournal(entry)]
            }
            (4..6, Some(other)) => {
                let (seen, wake_ms) = (state.head().position + 1, self.now_ms + DAY_MS);
                let suspend = Body::SuspendWorkflow(SuspendWorkflow {
                    end: end(job, "later", ""),
                    suspension: Suspension::Waiting { seen, wake_ms },
                });
                vec![
                    Body::AppendJournal(append(state, job, awaiting(&other.name))),
                    suspend,
                ]
            }
            (6..9, _) => {
                let mut failure = end(job, "raised", &text);
                failure.end.as_mut().unwrap().retry_after_ms = self.pick(&[0, 5_000]);
                vec![Body::CommitJobs(failure)]
            }
            _ => vec![Body::CommitJobs(end(job, "ok", &text))],
        }
    }
}
