//! Steady streams of calls, under which a pool must keep serving. `SNAKEPIT_SEED` selects the seed.

use super::*;

/// The mean duration of a call.
const CALL: Duration = ms(200);

/// When callers stop waiting.
#[derive(Clone, Copy, Debug)]
enum Patience {
    Unlimited,
    Timeout(Duration),
    /// They set no timeout, and disconnect at a random time between these two.
    Disconnect(Duration, Duration),
}

impl World {
    /// A pool with a project's grace period, whose workers have just loaded.
    fn loaded(size: usize, slots: u32) -> Self {
        let seed = std::env::var("SNAKEPIT_SEED").map_or(1, |text| text.parse().unwrap());
        let mut world = Self::new(seed, size, slots, false);
        Arc::make_mut(&mut world.state.settings).cancel_grace_ms = 30_000.into();
        while world.state.workers.len() < size {
            world.step();
        }
        world
    }

    /// The number of calls that the workers can finish in a time.
    fn capacity(&self, time: Duration) -> f64 {
        self.state.slots() as f64 * time.div_duration_f64(CALL)
    }

    /// Poisson arrivals for a time, at `load` times the capacity.
    fn add_load(&mut self, user: &'static str, load: f64, time: Duration, patience: Patience) {
        for _ in 0..(load * self.capacity(time)) as usize {
            let delay = self.up_to(time.as_millis() as u64);
            let work = Work {
                tool: Tool::Slow,
                duration: CALL.mul_f64(self.random.random_range(0.5..1.5)),
                crashes: false,
            };
            match patience {
                Patience::Unlimited => self.add_call(delay, user, work, None),
                Patience::Timeout(timeout) => self.add_call(delay, user, work, Some(timeout)),
                Patience::Disconnect(earliest, latest) => {
                    let patience = self.random.random_range(earliest..=latest);
                    self.open += 1;
                    self.after(delay, move |world| {
                        let key = world.call(user, work, None);
                        world.after(patience, move |world| world.cancel(key, false));
                    });
                }
            }
        }
    }

    /// The fraction of a user's calls that have succeeded.
    fn success_rate(&self, user: &str) -> f64 {
        let responses = Vec::from_iter(self.responses.iter().filter(|it| it.user == user));
        responses.iter().filter(|it| it.is_success()).count() as f64 / responses.len() as f64
    }
}

#[test]
fn overload_costs_only_the_excess() {
    for (size, slots, calls) in [
        (1, 1, 400),
        (1, 2, 200),
        (3, 1, 100),
        (2, 4, 60),
        (1, 100, 12),
    ] {
        for load in [1.5, 5.0] {
            for patience in [
                Patience::Timeout(4 * CALL),
                Patience::Timeout(10 * CALL),
                Patience::Disconnect(4 * CALL, 4 * CALL),
                Patience::Disconnect(4 * CALL, 8 * CALL),
            ] {
                let (mut world, time) = (World::loaded(size, slots), calls * CALL);
                let end = world.now + time;
                // The model fails if a circuit rejects one of Bob's calls.
                world.add_load("bob", load, time, patience);
                world.run();
                let served = world.responses.iter();
                let served = served.filter(|it| it.is_success() && it.time <= end);
                let goodput = served.count() as f64 / world.capacity(time);
                let case = format!("{size} x {slots} slots at {load} with {patience:?}");
                assert!(goodput >= 0.8, "seed {}, {case}: {goodput}", world.seed);
            }
        }
    }
}

#[test]
fn impatient_callers_do_not_starve_patient_ones() {
    for (impatient, patient) in [
        (4 * CALL, Patience::Unlimited),
        (4 * CALL, Patience::Timeout(15 * CALL)),
        (40 * CALL, Patience::Unlimited),
    ] {
        let (mut world, time) = (World::loaded(1, 2), 150 * CALL);
        world.add_load("carl", 3.0, time, Patience::Timeout(impatient));
        world.add_load("bob", 0.2, time, patient);
        world.run();
        assert_eq!(world.success_rate("bob"), 1.0, "{impatient:?}, {patient:?}");
    }
}

#[test]
fn calls_start_in_order_while_nobody_gives_up() {
    let mut world = World::loaded(1, 2);
    world.add_load("carl", 3.0, 20 * CALL, Patience::Timeout(4 * CALL));
    world.run();
    let first = world.next_key;
    // Some of these reach the queue's timeout.
    world.add_load("bob", 3.0, 50 * CALL, Patience::Unlimited);
    world.run();
    assert!(world.success_rate("bob") < 1.0);
    assert!(world.begun.range(first..).map(|(_, time)| time).is_sorted());
}

impl World {
    /// The fraction of the responses so far that have come from a worker. Forgets them.
    fn take_share_of(&mut self, worker: WorkerKey) -> f64 {
        let (responses, id) = (std::mem::take(&mut self.responses), worker.to_string());
        let outcomes = responses.iter().filter_map(|it| it.outcome.as_ref().ok());
        outcomes.filter(|it| it.worker_id == id).count() as f64 / responses.len() as f64
    }
}

#[test]
fn a_sick_worker_gets_few_calls_until_it_recovers() {
    for (slots, load) in [(1, 0.05), (1, 0.6), (1, 1.5), (8, 0.6)] {
        let mut world = World::loaded(3, slots);
        let (sick, time) = (
            world.state.workers[0].key(),
            CALL.mul_f64(300.0 / load) / slots,
        );
        world.sick.insert(sick);
        world.add_load("bob", load, time, Patience::Unlimited);
        world.run();
        let share = world.take_share_of(sick);
        assert!(share < 0.1, "{share} with {slots} slots at {load}");
        let named = |world: &World| -> Vec<_> {
            let workers = world.state.workers.iter();
            workers
                .map(|it| world.state.failing_tools(it, world.now).join(","))
                .collect()
        };
        assert_eq!(named(&world), ["Slow", "", ""]);
        world.sick.clear();
        world.add_load("bob", load, time, Patience::Unlimited);
        world.run();
        let share = world.take_share_of(sick);
        assert!(share > 0.25, "{share} with {slots} slots at {load}");
        assert_eq!(named(&world), ["", "", ""]);
    }
}

#[test]
fn a_sick_worker_gets_little_of_a_burst_once_the_tool_has_succeeded_elsewhere() {
    for (slots, duration, are_jobs) in [(1, CALL, true), (2, 20 * CALL, true), (2, CALL / 2, false)]
    {
        let mut world = World::loaded(3, slots);
        let sick = world.state.workers[0].key();
        world.sick.insert(sick);
        let work = Work {
            tool: Tool::Slow,
            duration,
            crashes: false,
        };
        // Until the first of these have succeeded, its exceptions might as well come from bad inputs.
        for _ in 0..2 * slots + 5 {
            world.add_job(ms(0), work, FOREVER);
        }
        for _ in 0..350 {
            match are_jobs {
                true => world.add_job(duration + CALL / 4, work, FOREVER),
                false => world.add_call(duration + CALL / 4, "bob", work, None),
            }
        }
        world.run();
        let calls = world.state.workers[0].calls;
        assert!(calls < 35, "{calls} with {slots} slots, jobs: {are_jobs}");
    }
}

#[test]
fn bad_inputs_fail_no_other_call() {
    // Bursts in which the tool raises everywhere, and a steady stream.
    for (bursts, size) in [(10, 100), (1_000, 1)] {
        let (mut world, time) = (World::loaded(3, 1), 300 * CALL);
        world.add_load("bob", 0.7, time, Patience::Timeout(15 * CALL));
        let work = Work {
            tool: Tool::Slow,
            duration: CALL,
            crashes: false,
        };
        for _ in 0..bursts {
            let burst = world.up_to(time.as_millis() as u64);
            for number in 0..size {
                world.open += 1;
                world.after(burst + ms(number), move |world| {
                    let key = world.call("carl", work, None);
                    world.bad_inputs.insert(key);
                });
            }
        }
        world.run();
        assert_eq!(world.success_rate("bob"), 1.0, "{bursts} bursts");
        assert_eq!(world.processes.len(), 3);
    }
}

#[test]
fn bad_inputs_idle_no_worker_while_the_other_is_stuck() {
    let mut world = World::loaded(2, 1);
    let work = |duration| Work {
        tool: Tool::Slow,
        duration,
        crashes: false,
    };
    world.add_call(ms(0), "carl", work(ms(200_000)), None);
    for number in 1..=5 {
        world.open += 1;
        world.after(ms(10 * number), move |world| {
            let key = world.call("carl", work(CALL), None);
            world.bad_inputs.insert(key);
        });
    }
    world.add_call(ms(500), "bob", work(CALL), Some(ms(3_000)));
    world.run();
    assert_eq!(world.success_rate("bob"), 1.0);
}

#[test]
fn bad_jobs_delay_no_good_one_beside_idle_workers() {
    for (size, bad) in [(2, 10), (3, 14), (3, 100)] {
        let mut world = World::loaded(size, 1);
        Arc::make_mut(&mut world.state.settings).slots_for_calls = 0.into();
        let work = |tool, duration| Work {
            tool,
            duration,
            crashes: false,
        };
        let began = world.now;
        world.add_job(ms(0), work(Tool::Wait, ms(600_000)), FOREVER);
        for number in 1..=bad + 6 {
            world.add_job(ms(100), work(Tool::Slow, ms(10)), FOREVER);
            world.jobs[number].is_bad = number <= bad;
        }
        while world.open > 1 {
            assert!(
                world.step() < began + ms(2_000),
                "{bad} bad jobs in {size} workers"
            );
        }
        let is_blamed = |worker| !world.state.failing_tools(worker, world.now).is_empty();
        assert!(!world.state.workers.iter().any(is_blamed));
    }
}

impl World {
    /// From now on, each worker reports one byte of memory for itself, and one for each call that it has run.
    fn leak(&mut self) {
        let workers = self.state.workers.iter();
        for (key, calls) in Vec::from_iter(workers.map(|it| (it.key(), it.calls))) {
            let beat = worker_proto::Heartbeat {
                rss_bytes: 1 + calls,
                ..Default::default()
            };
            self.state.handle_heartbeat(key, &beat, self.now);
        }
        self.after(ms(2_000), Self::leak);
    }
}

#[test]
fn leaking_workers_serve_while_their_successors_load_for_minutes() {
    // With the lower limit, a worker is too large from its start.
    for limit in [100, 1] {
        let (mut world, time) = (World::loaded(3, 1), ms(900_000));
        world.import_time = ms(300_000);
        Arc::make_mut(&mut world.state.settings).recycle_rss_bytes = limit;
        let first = world.state.workers[0].key();
        world.leak();
        world.add_load("bob", 0.2, time, Patience::Unlimited);
        world.run();
        assert_eq!(world.success_rate("bob"), 1.0);
        assert!(world.state.worker_mut(first).is_none());
        let idle_until = world.now + time;
        while world.step() < idle_until {}
        assert_eq!(world.processes.len(), 3, "an idle pool keeps reloading");
    }
}
