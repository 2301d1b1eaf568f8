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
        println!("seed {seed}");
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
    for (size, slots, calls) in [(1, 1, 400), (1, 2, 200), (3, 1, 150), (2, 8, 50)] {
        for load in [1.5, 5.0] {
            for patience in [
                Patience::Timeout(4 * CALL),
                Patience::Timeout(15 * CALL),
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
                println!("{case}: {goodput:.2}");
                assert!(goodput >= 0.8, "{case}: {goodput}");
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
