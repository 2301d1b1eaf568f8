//! A seeded model of a pool. It runs the real [`State`] on a virtual clock, with fake workers and a fake supervisor.
//!
//! Ann's calls time out or are cancelled, and her jobs hang or crash their worker. Bob's work is healthy. `scenarios` tests one
//! pool with a fake job log. Through `node`, `raft/simulation` runs three of them with the real placement and job runner.

#![cfg_attr(
    not(test),
    expect(dead_code, reason = "the simulation has a real job log")
)]

mod callers;
#[cfg(test)]
mod fleets;
mod job_log;
mod laws;
#[cfg(test)]
mod load;
#[cfg(feature = "model")]
pub mod node;
#[cfg(test)]
mod scenarios;
mod workers;

use std::collections::{BTreeMap, HashSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::worker as worker_proto;
use snakepit_proto::worker::to_worker::Message;
use tokio::sync::oneshot;

use self::callers::{Call, Response};
use self::job_log::Job;
pub use self::workers::Code;
use self::workers::Process;
use super::{CancelResult, FIRST_KEY, ResultSender, STALL, State, Ticket, Timer, Worker};
use crate::call::{CallOutcome, ToolCall};
use crate::connection::{Connection, WorkerKey};
use crate::error::CallError;
use crate::job::{JobAttempt, JobTerms};
use crate::kind::PoolKind;
use crate::reasons::RetireReason;
use crate::settings::{Concurrency, PoolSettings};

/// Receives the outcome of a call or an attempt.
pub type Answer = oneshot::Receiver<Result<CallOutcome, CallError>>;

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// The tools. Only `Wait` is async, so the others cannot be cancelled, and may share a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// Usually takes microseconds, and sometimes seconds.
    Quick,
    Slow,
    Wait,
    Exclusive,
}

/// All tools.
pub const TOOLS: [Tool; 4] = [Tool::Quick, Tool::Slow, Tool::Wait, Tool::Exclusive];

/// What a call or a job does.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    pub tool: Tool,
    pub duration: Duration,
    /// Whether it kills its worker at its end.
    pub crashes: bool,
}

impl Work {
    /// Random work that ends by itself.
    pub fn healthy(random: &mut StdRng) -> Self {
        let (tool, micros_max) = match random.random_range(0..100) {
            0..2 => (Tool::Quick, 2_000_000),
            2..60 => (Tool::Quick, 100),
            60..75 => (Tool::Slow, 1_500_000),
            75..80 => (Tool::Exclusive, 300_000),
            _ => (Tool::Wait, 5_000_000),
        };
        Self {
            tool,
            duration: Duration::from_micros(random.random_range(1..=micros_max)),
            crashes: false,
        }
    }

    /// A call of its tool.
    pub fn call(self) -> ToolCall {
        let mut call = ToolCall::default();
        call.request.tool_name = format!("{:?}", self.tool);
        call
    }
}

fn job_call(key: u64, id: String, work: Work, terms: JobTerms) -> ToolCall {
    let description = worker_proto::JobAttempt {
        id,
        ..Default::default()
    };
    ToolCall {
        job: Some(Arc::new(JobAttempt::new(key, description, terms))),
        ..work.call()
    }
}

/// The duration of work that hangs.
pub const FOREVER: Duration = Duration::from_secs(1_000_000);

type Event = Box<dyn FnOnce(&mut World) + Send>;

struct World {
    seed: u64,
    state: State,
    now: Instant,
    random: StdRng,
    events: BTreeMap<(Instant, u64), Event>,
    next_key: u64,
    import_time: Duration,
    is_asyncio: bool,
    shares_cpu: bool,
    processes: BTreeMap<WorkerKey, Process>,
    crashes: usize,
    /// The workers in which every call raises.
    sick: HashSet<WorkerKey>,
    /// The calls that raise in every worker.
    bad_inputs: HashSet<u64>,
    /// The attempts whose arguments their worker rejects.
    rejected: HashSet<u64>,
    /// The runs per second that [`Tool::Slow`] declares; 0 for no limit.
    rate: u32,
    /// What each admitted call or attempt does.
    work: BTreeMap<u64, Work>,
    /// When the function of each one has begun.
    begun: BTreeMap<u64, Instant>,
    calls: BTreeMap<u64, Call>,
    responses: Vec<Response>,
    /// The keys of all attempts of jobs.
    attempts: HashSet<u64>,
    jobs: Vec<Job>,
    /// Calls and jobs that have not ended, including future ones.
    open: usize,
    is_watching: bool,
}

impl World {
    fn new(seed: u64, size: usize, slots: u32, is_asyncio: bool) -> Self {
        let (now, codes) = (Instant::now(), vec![Code::Old; size]);
        Self {
            is_asyncio,
            ..Self::starting_at(now, seed, PoolKind::Managed, &codes, slots)
        }
    }

    /// A pool with one worker for each of `codes`.
    fn starting_at(now: Instant, seed: u64, kind: PoolKind, codes: &[Code], slots: u32) -> Self {
        let is_fleet = kind == PoolKind::Fleet;
        let settings = PoolSettings {
            size: if is_fleet { 0 } else { codes.len() },
            served_by: if is_fleet { "shop" } else { "" }.into(),
            slots,
            concurrency: Concurrency::Thread,
            ..PoolSettings::default()
        };
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = Self {
            seed,
            state: State::new(Arc::new(settings), kind),
            now,
            import_time: ms(random.random_range(20..3_000)),
            random,
            events: BTreeMap::new(),
            next_key: FIRST_KEY,
            is_asyncio: false,
            shares_cpu: false,
            processes: BTreeMap::new(),
            crashes: 0,
            sick: HashSet::new(),
            bad_inputs: HashSet::new(),
            rejected: HashSet::new(),
            rate: 0,
            work: BTreeMap::new(),
            begun: BTreeMap::new(),
            calls: BTreeMap::new(),
            responses: Vec::new(),
            attempts: HashSet::new(),
            jobs: Vec::new(),
            open: 0,
            is_watching: false,
        };
        for code in codes {
            world.start_process(*code, false, None);
        }
        world.tick();
        world
    }

    fn new_key(&mut self) -> u64 {
        self.next_key += 1;
        self.next_key
    }

    fn at(&mut self, time: Instant, event: impl FnOnce(&mut Self) + Send + 'static) {
        let number = self.new_key();
        self.events
            .insert((time.max(self.now), number), Box::new(event));
    }

    fn after(&mut self, delay: Duration, event: impl FnOnce(&mut Self) + Send + 'static) {
        self.at(self.now + delay, event);
    }

    fn up_to(&mut self, milliseconds: u64) -> Duration {
        Duration::from_micros(self.random.random_range(1..=milliseconds * 1_000))
    }

    /// The periodic work of the watchdog and the job runner.
    fn tick(&mut self) {
        self.send_heartbeats();
        self.state.dispatch_waiting(self.now);
        self.check_running_jobs();
        self.after(ms(200), Self::tick);
    }

    /// Run until all work has ended.
    fn run(&mut self) {
        let result = std::panic::catch_unwind(AssertUnwindSafe(|| self.run_events()));
        assert!(result.is_ok(), "seed {}", self.seed);
    }

    fn run_events(&mut self) {
        let began = self.now;
        while self.open > 0 {
            let time = self.step();
            assert!(
                time - began < Duration::from_secs(3_600),
                "work starves: {:?}",
                self.open_jobs()
            );
        }
    }

    /// Run the next event, and return its time.
    fn step(&mut self) -> Instant {
        let ((time, _), event) = self.events.pop_first().unwrap();
        self.now = time;
        event(self);
        self.react();
        time
    }

    fn react(&mut self) {
        while self.settle() {}
        self.check_no_slot_is_idle();
        if self.state.has_prefetched() && !std::mem::replace(&mut self.is_watching, true) {
            self.after(STALL / 2, |world| {
                world.is_watching = false;
                world.state.recall_from_stalled(world.now);
            });
        }
    }

    /// React to the state's effects. Returns whether that may have caused more.
    fn settle(&mut self) -> bool {
        let effects = std::mem::take(&mut self.state.effects);
        let has_news = !effects.answers.is_empty() || !effects.granted.is_empty();
        effects.apply();
        if has_news {
            self.take_answers();
            self.take_job_news();
        }
        self.supervise();
        self.send_messages();
        self.fetch_jobs() || has_news
    }

    /// Admit a call or an attempt as `Pool` does.
    fn admit(&mut self, key: u64, call: ToolCall, work: Work) -> Result<Answer, CallError> {
        let (reply, answer) = oneshot::channel();
        let ticket = Ticket::new(
            call,
            ResultSender::Once(reply),
            &self.state.settings,
            self.now,
        );
        self.at(ticket.first_timer(), move |world| world.check_timeouts(key));
        self.work.insert(key, work);
        self.state.admit(key, ticket, self.now).map(|_| answer)
    }

    fn check_timeouts(&mut self, key: u64) {
        match self.state.check_timeouts(key, self.now) {
            Timer::Stop => {}
            Timer::WaitUntil(time) => {
                assert!(time > self.now, "a timer spins");
                self.at(time, move |world| world.check_timeouts(key));
            }
            Timer::QueueTimeout(ticket) => {
                let (pool, waited) = (String::new(), self.now - ticket.admitted);
                self.state
                    .refuse(*ticket, CallError::QueueTimeout { pool, waited });
            }
            Timer::Expired => self.cancel(key, true),
        }
    }

    fn cancel(&mut self, key: u64, is_timeout: bool) {
        let error = |maybe| match is_timeout {
            true => CallError::DeadlineExceeded { maybe },
            false => CallError::Cancelled { maybe },
        };
        let grace = self.state.cancel_grace(key);
        if self.state.cancel_call(key, "", is_timeout, error, self.now) == CancelResult::Running {
            self.after(grace, move |world| world.state.give_up_cancelled(key));
        }
    }
}
