//! A seeded model test of the scheduler. It runs the pool's real [`State`] on a virtual clock, with fake workers, a fake
//! supervisor and a fake job log.
//!
//! Ann's calls time out or are cancelled, and her jobs hang or crash their worker. Bob's work is healthy. `SNAKEPIT_SEED`
//! selects the first seed, and `SNAKEPIT_ROUNDS` their number.

mod callers;
mod job_log;
mod workers;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::callers::Call;
use self::job_log::{Job, JobState};
use self::workers::Process;
use super::*;

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// The tools. Only `Wait` is async, so the others cannot be cancelled, and may share a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    /// Usually takes microseconds, and sometimes seconds.
    Quick,
    Slow,
    Wait,
    Exclusive,
}

const TOOLS: [Tool; 4] = [Tool::Quick, Tool::Slow, Tool::Wait, Tool::Exclusive];

#[derive(Clone, Copy, Debug)]
struct Work {
    tool: Tool,
    duration: Duration,
    /// Whether it kills its worker at its end.
    crashes: bool,
}

impl Work {
    fn call(self) -> ToolCall {
        call(&format!("{:?}", self.tool))
    }
}

const FOREVER: Duration = Duration::from_secs(1_000_000);

type Event = Box<dyn FnOnce(&mut World)>;

struct World {
    seed: u64,
    state: State,
    now: Instant,
    random: StdRng,
    events: BTreeMap<(Instant, u64), Event>,
    next_key: u64,
    import_time: Duration,
    is_asyncio: bool,
    processes: BTreeMap<WorkerKey, Process>,
    crashes: usize,
    /// What each admitted call or attempt does.
    work: BTreeMap<u64, Work>,
    /// When the function of each one has begun.
    begun: BTreeMap<u64, Instant>,
    calls: BTreeMap<u64, Call>,
    /// The keys of all attempts of jobs.
    attempts: HashSet<u64>,
    jobs: Vec<Job>,
    /// Calls and jobs that have not ended, including future ones.
    open: usize,
    is_watching: bool,
}

impl World {
    fn new(seed: u64, size: usize, slots: u32, is_asyncio: bool) -> Self {
        let settings = PoolSettings {
            size,
            slots,
            concurrency: Concurrency::Thread,
            ..PoolSettings::default()
        };
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = Self {
            seed,
            state: State::new(Arc::new(settings)),
            now: Instant::now(),
            import_time: ms(random.random_range(20..3_000)),
            random,
            events: BTreeMap::new(),
            next_key: FIRST_KEY,
            is_asyncio,
            processes: BTreeMap::new(),
            crashes: 0,
            work: BTreeMap::new(),
            begun: BTreeMap::new(),
            calls: BTreeMap::new(),
            attempts: HashSet::new(),
            jobs: Vec::new(),
            open: 0,
            is_watching: false,
        };
        for _ in 0..size {
            world.start_process(false, None);
        }
        world.tick();
        world
    }

    fn new_key(&mut self) -> u64 {
        self.next_key += 1;
        self.next_key
    }

    fn at(&mut self, time: Instant, event: impl FnOnce(&mut Self) + 'static) {
        let number = self.new_key();
        self.events
            .insert((time.max(self.now), number), Box::new(event));
    }

    fn after(&mut self, delay: Duration, event: impl FnOnce(&mut Self) + 'static) {
        self.at(self.now + delay, event);
    }

    fn up_to(&mut self, milliseconds: u64) -> Duration {
        Duration::from_micros(self.random.random_range(1..=milliseconds * 1_000))
    }

    /// The periodic work of the watchdog and the job runner.
    fn tick(&mut self) {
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
            let ((time, _), event) = self.events.pop_first().unwrap();
            assert!(
                time - began < Duration::from_secs(3_600),
                "work starves: {:?}",
                self.open_jobs()
            );
            self.now = time;
            event(self);
            while self.settle() {}
            self.check_no_slot_is_idle();
            if self.state.has_prefetched() && !std::mem::replace(&mut self.is_watching, true) {
                self.after(STALL / 2, |world| {
                    world.is_watching = false;
                    world.state.recall_from_stalled(world.now);
                });
            }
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

    /// No call waits in the pool while a worker could start it.
    fn check_no_slot_is_idle(&self) {
        let mut waiting = TOOLS.to_vec();
        waiting.retain(|tool| {
            let mut tickets = self.state.waiting.iter();
            tickets.any(|(key, ticket)| !ticket.is_job() && self.work[key].tool == *tool)
        });
        for worker in self.state.ready() {
            let is_dying = worker.connection.kill_reason.initialized();
            let is_taken = worker
                .running
                .values()
                .any(|it| it.ticket.group_max == Some(0));
            if is_dying || is_taken || worker.running.len() >= worker.slots {
                continue;
            }
            let has_sync = worker
                .running
                .values()
                .any(|it| it.ticket.call.tool() != "Wait");
            for tool in &waiting {
                let needs_thread = self.is_asyncio && *tool != Tool::Wait;
                assert!(
                    needs_thread && has_sync,
                    "{tool:?} waits while {} is idle",
                    worker.id
                );
            }
        }
    }
}

fn healthy_work(world: &mut World) -> Work {
    let (tool, duration) = match world.random.random_range(0..100) {
        0..2 => (Tool::Quick, world.up_to(2_000)),
        2..60 => (Tool::Quick, world.up_to(1) / 10),
        60..75 => (Tool::Slow, world.up_to(1_500)),
        75..80 => (Tool::Exclusive, world.up_to(300)),
        _ => (Tool::Wait, world.up_to(5_000)),
    };
    Work {
        tool,
        duration,
        crashes: false,
    }
}

fn random_run(seed: u64) {
    let (size, slots) = [(1, 1), (4, 1), (1, 8), (2, 8), (1, 100), (1, 256)][seed as usize % 6];
    let mut world = World::new(seed, size, slots, slots > 1 && seed % 4 == 3);
    // Makes the quick tool known as quick, so that later work is prefetched.
    for number in 0..40 {
        let work = Work {
            tool: Tool::Quick,
            duration: Duration::from_micros(20),
            crashes: false,
        };
        world.add_call(world.import_time + ms(number), "bob", work, None);
    }
    for _ in 0..12 {
        let burst = world.import_time + world.up_to(30_000);
        for _ in 0..world.random.random_range(1..12) {
            let (work, delay) = (healthy_work(&mut world), burst + world.up_to(3));
            match world.random.random_bool(0.5) {
                true => world.add_call(delay, "bob", work, None),
                false => world.add_job(delay, work, FOREVER),
            }
        }
        let hang = Work {
            duration: FOREVER,
            ..healthy_work(&mut world)
        };
        match world.random.random_range(0..6) {
            0 => {
                let duration = world.up_to(1_000);
                let crash = Work {
                    duration,
                    crashes: true,
                    ..hang
                };
                world.add_job(burst, crash, FOREVER);
            }
            1 => world.add_job(burst, hang, ms(2_000)),
            2 => (0..7).for_each(|number| {
                world.add_call(burst + ms(300 * number), "ann", hang, Some(ms(250)))
            }),
            3 => world.add_cancelled_call(burst, hang),
            4 => world.after(burst + ms(2), World::restart_workers),
            _ => {}
        }
    }
    world.run();
}

#[test]
fn one_users_faults_do_not_hurt_another() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = number("SNAKEPIT_SEED", 1);
    (first..first + number("SNAKEPIT_ROUNDS", 24)).for_each(random_run);
}

#[test]
fn long_jobs_stay_parallel_while_the_guilty_one_is_found() {
    for seed in 0..3 {
        let mut world = World::new(seed, 1, 128, false);
        let long = Work {
            tool: Tool::Slow,
            duration: Duration::from_secs(120),
            crashes: false,
        };
        let guilty = world.random.random_range(0..=100);
        for number in 0..=100 {
            let crash = Work {
                duration: ms(1_000),
                crashes: true,
                ..long
            };
            world.add_job(
                ms(number),
                if number == guilty { crash } else { long },
                FOREVER,
            );
        }
        world.run();
        let began = *world.begun.values().min().unwrap();
        let healthy = world.jobs.iter().filter(|job| !job.work.crashes);
        let ends = healthy.map(|job| match job.state {
            JobState::Ended(time) => time - began,
            _ => unreachable!(),
        });
        let longest = ends.max().unwrap();
        assert!(longest < 3 * long.duration, "{longest:?}");
        assert!(world.crashes <= 14, "{} crashes", world.crashes);
    }
}

#[test]
fn a_backlog_of_calls_does_not_starve_jobs() {
    for (seed, call_ms) in [(1, 100), (2, 900), (3, 2_300)] {
        let mut world = World::new(seed, 1, 1, false);
        let work = |duration| Work {
            tool: Tool::Slow,
            duration,
            crashes: false,
        };
        // Slightly more calls than the worker can serve, for two minutes.
        for number in 0..120_000 / call_ms {
            let delay =
                world.import_time + ms(number * call_ms * 95 / 100).saturating_sub(ms(3_000));
            world.add_call(delay, "bob", work(ms(call_ms)), None);
        }
        let submitted = world.now + ms(10_000);
        world.add_job(ms(10_000), work(ms(10)), FOREVER);
        world.run();
        let JobState::Ended(ended) = world.jobs[0].state else {
            unreachable!()
        };
        assert!(ended - submitted < ms(20_000), "{:?}", ended - submitted);
    }
}
