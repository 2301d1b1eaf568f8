//! The rules of the job log and the steps of the runner, without Raft.

use snakepit_proto::capacity::SLOT_SHARES;

use super::*;
use crate::state::JOB_WAIT_MAX;

/// The limit of lost attempts.
const LOSSES_MAX: u32 = 5;
/// How long the leader keeps a suggested job from other requests.
const SUGGESTION: Duration = ms(1_000);

#[derive(Debug)]
pub(super) enum JobState {
    Waiting,
    Ready,
    Reserved(u64, oneshot::Receiver<()>),
    Claiming,
    Running {
        attempt: Arc<JobAttempt>,
        answer: Answer,
        /// Whether the last check found it shown as running although its function had not begun.
        is_doubtful: bool,
    },
    Ended(Instant),
}

#[derive(Debug)]
pub(super) struct Job {
    pub(super) work: Work,
    pub(super) state: JobState,
    timeout: Duration,
    losses: u32,
    group_max: Option<usize>,
    /// The version for which it was last reserved.
    version: u64,
    /// Whether it raises in every worker.
    pub(super) is_bad: bool,
}

impl Job {
    fn is_ready(&self) -> bool {
        matches!(self.state, JobState::Ready)
    }
}

impl World {
    pub(super) fn add_job(&mut self, delay: Duration, work: Work, timeout: Duration) {
        self.open += 1;
        self.jobs.push(Job {
            work,
            state: JobState::Waiting,
            timeout,
            losses: 0,
            group_max: None,
            version: 0,
            is_bad: false,
        });
        self.postpone(self.jobs.len() - 1, delay);
    }

    pub(super) fn open_jobs(&self) -> Vec<&Job> {
        let jobs = self.jobs.iter();
        jobs.filter(|job| !matches!(job.state, JobState::Ended(_)))
            .collect()
    }

    fn postpone(&mut self, id: usize, delay: Duration) {
        self.jobs[id].state = JobState::Waiting;
        self.after(delay, move |world| world.jobs[id].state = JobState::Ready);
    }

    fn job_call(&self, id: usize, key: u64) -> ToolCall {
        let job = &self.jobs[id];
        let terms = JobTerms {
            timeout: job.timeout,
            is_repeatable: true,
            is_exclusive: job.work.tool == Tool::Exclusive,
            was_lost: job.losses > 0,
            has_failed: false,
            group_max: job.group_max,
            version: job.version,
        };
        job_call(key, id.to_string(), job.work, terms)
    }

    /// Reserve capacity for ready jobs, as many as the pool's versions ask for. Returns whether there were any.
    pub(super) fn fetch_jobs(&mut self) -> bool {
        if !self.jobs.iter().any(Job::is_ready) {
            return false;
        }
        let rooms = Vec::from_iter(self.state.job_rooms(self.now));
        rooms.iter().any(|room| self.fetch_jobs_for(room))
    }

    fn fetch_jobs_for(&mut self, room: &crate::JobRoom) -> bool {
        let Some(mut capacity) = self.state.job_capacity(room.version, self.now) else {
            return false;
        };
        let before = capacity.shares;
        for id in 0..self.jobs.len() {
            let (job, key) = (&self.jobs[id], self.state.key_for_job(self.next_key + 1));
            if capacity.shares == 0 || !job.is_ready() {
                continue;
            }
            let has_turn = |other: &Job| {
                let is_idle = matches!(
                    other.state,
                    JobState::Waiting | JobState::Ready | JobState::Ended(_)
                );
                other.work.tool == Tool::Exclusive && !is_idle
            };
            if room
                .tools
                .iter()
                .all(|it| it.name != job.work.call().tool())
                || (job.work.tool == Tool::Exclusive && self.jobs.iter().any(has_turn))
            {
                continue;
            }
            self.jobs[id].version = room.version;
            let call = self.job_call(id, key);
            let shares = capacity
                .quick_tools
                .get(call.tool())
                .unwrap_or(&SLOT_SHARES);
            capacity.shares = capacity.shares.saturating_sub(*shares);
            self.new_key();
            let (sender, granted) = oneshot::channel();
            let ticket = Ticket::new(
                call,
                ResultSender::Slot(Some(sender)),
                &self.state.settings,
                self.now,
            );
            self.state.reserve(key, ticket, self.now);
            self.jobs[id].state = JobState::Reserved(key, granted);
            self.after(JOB_WAIT_MAX, move |world| {
                if matches!(world.jobs[id].state, JobState::Reserved(reserved, _) if reserved == key) {
                    let call = world.job_call(id, key);
                    world.state.empty_worker_for(call.tool(), call.job.as_ref().unwrap(), Duration::ZERO, world.now);
                    world.state.release(key, world.now);
                    world.postpone(id, SUGGESTION - JOB_WAIT_MAX);
                }
            });
        }
        capacity.shares < before
    }

    pub(super) fn take_job_news(&mut self) {
        for id in 0..self.jobs.len() {
            match &mut self.jobs[id].state {
                JobState::Reserved(key, granted) => {
                    let key = *key;
                    if !granted.is_empty() && granted.try_recv().is_ok() {
                        self.jobs[id].state = JobState::Claiming;
                        let claim_time = self.up_to(10);
                        self.after(claim_time, move |world| world.start_job(id, key));
                    }
                }
                JobState::Running {
                    attempt, answer, ..
                } => match answer.try_recv() {
                    Err(oneshot::error::TryRecvError::Empty) => {}
                    answer => {
                        let attempt = attempt.clone();
                        self.end_attempt(id, &attempt, answer.expect("every attempt is answered"));
                    }
                },
                _ => {}
            }
        }
    }

    fn start_job(&mut self, id: usize, key: u64) {
        let call = self.job_call(id, key);
        let attempt = call.job.clone().unwrap();
        self.attempts.insert(key);
        if self.jobs[id].is_bad {
            self.bad_inputs.insert(key);
        }
        let answer = self.admit(key, call, self.jobs[id].work).unwrap();
        self.jobs[id].state = JobState::Running {
            attempt,
            answer,
            is_doubtful: false,
        };
    }

    fn end_attempt(
        &mut self,
        id: usize,
        attempt: &JobAttempt,
        answer: Result<CallOutcome, CallError>,
    ) {
        let (job, begun) = (&mut self.jobs[id], self.begun.get(&attempt.key));
        job.group_max = attempt.next_group_max();
        match answer {
            Ok(_) => assert!(begun.is_some(), "a job has succeeded without running"),
            Err(error) if !error.maybe_done() => {
                assert!(begun.is_none(), "it has begun, but: {error}");
                return self.postpone(id, ms(5));
            }
            Err(CallError::DeadlineExceeded { .. }) => {
                let ran = self.now - *begun.expect("it has timed out without running");
                assert!(
                    ran >= job.timeout * 9 / 10,
                    "it has timed out after {ran:?}"
                );
            }
            Err(_) if attempt.is_loss_excused() => return self.postpone(id, ms(5)),
            Err(_) if job.losses + 1 < LOSSES_MAX => {
                job.losses += 1;
                let backoff = ms(500 << (job.losses - 1)) * u32::from(job.losses > 1);
                return self.postpone(id, backoff);
            }
            Err(error) => assert!(job.work.crashes, "a healthy job has failed: {error}"),
        }
        job.state = JobState::Ended(self.now);
        self.open -= 1;
    }

    /// A job that is shown as running has begun, apart from the time that messages take.
    pub(super) fn check_running_jobs(&mut self) {
        let suspect = self
            .state
            .awaited_suspect(self.now)
            .and_then(|id| id.parse::<usize>().ok());
        if suspect.is_some_and(|id| {
            matches!(
                self.jobs[id].state,
                JobState::Running { .. } | JobState::Ended(_)
            )
        }) {
            self.state.stop_emptying(self.now);
        }
        let unstarted = self.state.unstarted_jobs();
        for job in &mut self.jobs {
            if let JobState::Running {
                attempt,
                is_doubtful,
                ..
            } = &mut job.state
            {
                let is_false = !self.begun.contains_key(&attempt.key)
                    && !unstarted.contains(&attempt.description.id);
                assert!(
                    !(is_false && *is_doubtful),
                    "a job is shown as running, but waits"
                );
                *is_doubtful = is_false;
            }
        }
    }
}
