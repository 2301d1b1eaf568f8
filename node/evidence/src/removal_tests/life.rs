//! Random commands for a cluster's life. They depend on its rows, so that most are accepted.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use snakepit_machine::stored::{JobEntryRecorded, WaitCondition};
use snakepit_machine::*;
use snakepit_storage::{ApplyEntry, EntryId, EntryPayload, StateStorage as _, StateStore};

/// Few ids, so that they are reused.
const SESSIONS: [&str; 7] = ["a", "b", "c", "d", "sealed:e", "jobs:ada", "schedules:p"];
const JOBS: [&str; 3] = ["x", "y", "z"];
/// Every value begins with this, and continues with 16 random digits.
pub const MARK: &str = "secret-";

/// Apply commands in one entry.
pub fn apply(state: &StateStore, time_ms: u64, commands: Vec<Command>) -> Vec<Outcome> {
    let head = state.head();
    let index = head.applied.map_or(0, |last| last.index) + 1;
    let payload = EntryPayload::Proposal(Proposal {
        time_ms,
        version: *snakepit_machine::VERSIONS.end(),
        limits: Limits::default(),
        commands,
    });
    let id = EntryId { term: 1, index };
    state
        .apply(vec![ApplyEntry { id, payload }])
        .unwrap()
        .remove(0)
}

pub fn create(id: &str, ttl_ms: u64, subject: &str) -> Body {
    Body::CreateSession(CreateSession {
        session_id: id.into(),
        metadata: Default::default(),
        ttl_ms,
        config: Default::default(),
        subject: subject.into(),
    })
}

pub fn delete(id: &str) -> Body {
    let (session_id, force) = (id.into(), false);
    Body::DeleteSession(DeleteSession { session_id, force })
}

/// Move all events into a segment file.
pub fn archive(state: &StateStore, time_ms: u64) {
    let head = state.head();
    let segment = state.seal(head.archived + 1, head.position).unwrap();
    let body = Body::ArchiveEvents(ArchiveEvents {
        first: segment.first,
        last: segment.last,
        root: segment.root.to_vec(),
        hash: segment.hash.to_vec(),
    });
    apply(state, time_ms, vec![Command::from_node(1, body)])
        .remove(0)
        .unwrap();
    state
        .move_out(&state.segments().unwrap().pop().unwrap())
        .unwrap();
}

pub struct Life {
    pub random: StdRng,
    pub now_ms: u64,
}

impl Life {
    pub fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            // Responses that are older than a week would be removed.
            now_ms: super::now_ms() - 86_400_000,
        }
    }

    pub fn run(&mut self, state: &StateStore, steps: usize) {
        for _ in 0..steps {
            let commands = self.next(state);
            apply(state, self.now_ms, commands);
        }
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())].clone()
    }

    fn text(&mut self) -> String {
        format!("{MARK}{:016x}", self.random.random::<u64>())
    }

    /// Advance the clock, and choose the commands of the next entry.
    pub fn next(&mut self, state: &StateStore) -> Vec<Command> {
        self.now_ms += self.random.random_range(0..2_000);
        let id = self.pick(&SESSIONS);
        let (mut call_id, is_alive) = (String::new(), state.rows().session(id).unwrap().is_some());
        let jobs = state.with_view(|view| {
            let jobs = view.open_jobs(Some(id), None).unwrap();
            Vec::from_iter(jobs.map(Result::unwrap))
        });
        let bodies = match self.random.random_range(0..20) {
            0..3 => self.of_cluster(state),
            3..5 => self.call(id),
            _ if !is_alive => self.create(id, state),
            5 => self.end(id, &jobs),
            6..9 => self.write(id, state),
            9..12 => vec![self.submit(id, state)],
            _ if jobs.is_empty() => vec![self.submit(id, state)],
            _ => {
                let job = self.pick(&jobs);
                call_id = job.attempt_id().unwrap_or_default().to_owned();
                self.advance(&job, state)
            }
        };
        let commands = bodies.into_iter().map(|body| {
            let mut command = Command::from_node(1, body);
            command.origin.request_id = format!("r{}", self.random.random::<u64>());
            command.origin.principal.name = "ada".into();
            command.origin.call_id.clone_from(&call_id);
            command
        });
        commands.collect()
    }

    fn create(&mut self, id: &str, state: &StateStore) -> Vec<Body> {
        let ttl_ms = self.pick(&[10_000, 60_000, 3_600_000]);
        if !id.starts_with(SEALED_PREFIX) {
            return vec![create(id, ttl_ms, "")];
        }
        let number = state.rows().head().unwrap().subjects;
        let (name, key_id) = (format!("person-{number}"), format!("{number:032}"));
        let create = create(id, ttl_ms, &name);
        vec![Body::PutSubject(PutSubject { name, key_id }), create]
    }

    fn end(&mut self, id: &str, jobs: &[std::sync::Arc<JobRow>]) -> Vec<Body> {
        let jobs = jobs.iter().map(|job| StoppedJob {
            name: job.name.clone(),
            ..StoppedJob::default()
        });
        let cancel = Body::StopJobs(StopJobs {
            session_id: id.into(),
            jobs: jobs.collect(),
            outcome: StopOutcome::Cancelled,
            ..StopJobs::default()
        });
        let session_id = id.into();
        let expire = Body::ExpireSession(ExpireSession { session_id });
        vec![cancel, expire, delete(id)]
    }

    fn write(&mut self, id: &str, state: &StateStore) -> Vec<Body> {
        let (rows, text) = (state.rows(), self.text());
        let subject = rows.session(id).unwrap().unwrap().subject.clone();
        let value = match rows.subject(&subject).unwrap() {
            Some(SubjectRow { key_id, .. }) => {
                let data = text.into_bytes();
                Value::Sealed(Sealed { key_id, data })
            }
            None => Value::String(text),
        };
        let (session_id, name) = (id.to_owned(), self.pick(&["paid", "cart"]).to_owned());
        vec![match self.random.random_range(0..8) {
            0 => Body::DeleteVariable(DeleteVariable {
                session_id,
                identifier: name,
            }),
            1 => Body::ExpireSession(ExpireSession { session_id }),
            _ => Body::RegisterVariable(RegisterVariable {
                session_id,
                name,
                type_name: "string".into(),
                value,
                constraints_json: String::new(),
                metadata: Default::default(),
                access_json: String::new(),
            }),
        }]
    }

    /// A new job, a cron job, or the retry of an ended one.
    fn submit(&mut self, id: &str, state: &StateStore) -> Body {
        let mut job = SubmitJob {
            name: self.pick(&JOBS).into(),
            tool: "order".into(),
            key: "key".into(),
            arguments: self.text().into_bytes(),
            digest: vec![1; 32],
            serial: self.random.random_ratio(1, 5),
            ..SubmitJob::default()
        };
        if let Some(old) = state.rows().job(id, &job.name).unwrap() {
            job.replace = self.pick(&[Replace::EndedAt(old.position), Replace::Always]);
        } else if id.starts_with("schedules:") {
            (job.cron, job.start_ms) = ("* * * * *".into(), self.now_ms);
        }
        Body::CommitJobs(CommitJobs {
            submit: vec![job],
            ..changes(id)
        })
    }

    /// The next step of an open job.
    fn advance(&mut self, job: &JobRow, state: &StateStore) -> Vec<Body> {
        let (session_id, name) = (job.session_id.clone(), job.name.clone());
        let Some(call_id) = job.attempt_id() else {
            return vec![match job.place {
                JobPlace::Ready => Body::StartJob(StartJob {
                    position: job.position,
                    call_id: attempt_id(1, &job.position.to_string()) + &name,
                    pool: "p".into(),
                    rules: JobRules {
                        repeatable: true,
                        ..JobRules::default()
                    },
                    next_ms: self.now_ms + 5_000,
                    session_id,
                    name,
                }),
                _ => Body::WakeJob(WakeJob { session_id, name }),
            }];
        };
        let end = |outcome: &str| CommitJobs {
            end: Some(EndAttempt {
                call_id: call_id.into(),
                outcome: outcome.into(),
                ..EndAttempt::default()
            }),
            ..changes(&session_id)
        };
        if self.random.random() {
            return vec![Body::CommitJobs(end(self.pick(&["ok", "raised"])))];
        }
        let sibling = (self.pick(&JOBS).to_owned(), 0);
        let wait = match self.random.random_range(0..3) {
            0 => (String::new(), Vec::new(), [sibling].into()),
            1 => ("paid".into(), vec!["*".into()], Default::default()),
            _ => (String::new(), vec!["*".into()], Default::default()),
        };
        let (variable, by, jobs) = wait;
        let wake_ms = self.now_ms + 20_000;
        let entry = JobEntryRecorded {
            phase: "start".into(),
            arguments: self.text().into_bytes(),
            wait: Some(WaitCondition { variable, by, jobs }),
            deadline_ms: wake_ms,
            ..JobEntryRecorded::default()
        };
        let append = Body::AppendJournal(AppendJournal {
            length: state.rows().journal(&session_id, &name).unwrap().len() as u32,
            entries: vec![entry],
            changes: changes(&session_id),
        });
        // A child in another session.
        let other = self.pick(&SESSIONS);
        let child = self.submit(other, state);
        let seen = state.head().position + 1;
        let suspend = Body::SuspendWorkflow(SuspendWorkflow {
            end: end("later"),
            suspension: Suspension::Waiting { seen, wake_ms },
        });
        vec![append, child, suspend]
    }

    /// A call in a session, without one, or one that is only recorded. Some have an idempotency key.
    fn call(&mut self, id: &str) -> Vec<Body> {
        let call_id = format!("call-{}", self.random.random::<u32>());
        let (session_id, of_session) = self.pick(&[(id, id), ("", id), ("", ""), ("", "")]);
        let idempotency_key = self.pick(&["", "", "key"]).to_owned();
        if self.random.random() {
            let calls = vec![CallRecord {
                call_id,
                session_id: of_session.into(),
                tool: "quote".into(),
                outcome: "ok".into(),
                request_id: self.text(),
                started_ms: self.now_ms,
                ..CallRecord::default()
            }];
            return vec![Body::RecordCalls(RecordCalls { calls })];
        }
        let start = StartCall {
            session_id: session_id.into(),
            of_session: of_session.into(),
            call_id: call_id.clone(),
            tool: "quote".into(),
            idempotency_key: idempotency_key.clone(),
            arguments: self.text().into_bytes(),
            ..StartCall::default()
        };
        let end = EndCall {
            session_id: session_id.into(),
            of_session: of_session.into(),
            call_id,
            tool: "quote".into(),
            idempotency_key,
            outcome: "ok".into(),
            result: self.text().into_bytes(),
            ..EndCall::default()
        };
        vec![Body::StartCall(start), Body::EndCall(end)]
    }

    fn of_cluster(&mut self, state: &StateStore) -> Vec<Body> {
        let (session_id, program_id) = (String::new(), self.pick(&["p", "q"]).to_owned());
        vec![match self.random.random_range(0..12) {
            0..3 => Body::PutProgram(PutProgram {
                session_id,
                program_id,
                value: Value::String(self.text()),
                metadata: Default::default(),
                expected_version: 0,
                ttl_ms: 20_000,
            }),
            3 => Body::DeleteProgram(DeleteProgram {
                session_id,
                program_id,
            }),
            4..6 => Body::ExpireProgram(ExpireProgram { program_id }),
            6 => Body::EndOutage(EndOutage {
                time_ms: self.now_ms + 1,
            }),
            7 => {
                let count = state.rows().head().unwrap().subjects;
                let name = format!("person-{}", self.random.random_range(0..=count));
                Body::EraseSubject(EraseSubject { name })
            }
            8 => Body::PutPool(PutPool {
                name: "p".into(),
                definition_json: format!(r#"{{"env":{{"KEY":"{}"}}}}"#, self.text()),
                expected_version: 0,
                create_only: false,
            }),
            // A restore pauses jobs.
            _ => Body::PauseJobs(PauseJobs {
                node: 0,
                paused: false,
                reason: String::new(),
            }),
        }]
    }
}

pub fn changes(session_id: &str) -> CommitJobs {
    let commit = Commit {
        session_id: session_id.into(),
        ..Commit::default()
    };
    CommitJobs {
        commit,
        ..CommitJobs::default()
    }
}
