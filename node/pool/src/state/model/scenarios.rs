//! Workloads for one pool. `SNAKEPIT_SEED` selects the first seed, and `SNAKEPIT_ROUNDS` their number.

use super::job_log::JobState;
use super::*;

fn random_run(seed: u64) {
    let (size, slots) = [(1, 1), (4, 1), (1, 8), (2, 8), (1, 100), (1, 256)][seed as usize % 6];
    World::new(seed, size, slots, slots > 1 && seed % 4 == 3).run_bursts();
}

impl World {
    /// Bursts of Bob's work, most of them next to a fault of Ann's or of a worker.
    pub(super) fn run_bursts(&mut self) {
        // Makes the quick tool known as quick, so that later work is prefetched.
        for number in 0..40 {
            let work = Work {
                tool: Tool::Quick,
                duration: Duration::from_micros(20),
                crashes: false,
            };
            self.add_call(self.import_time + ms(number), "bob", work, None);
        }
        for _ in 0..12 {
            let burst = self.import_time + self.up_to(30_000);
            for _ in 0..self.random.random_range(1..12) {
                let (work, delay) = (Work::healthy(&mut self.random), burst + self.up_to(3));
                match self.random.random_bool(0.5) {
                    true => self.add_call(delay, "bob", work, None),
                    false => self.add_job(delay, work, FOREVER),
                }
            }
            let hang = Work {
                duration: FOREVER,
                ..Work::healthy(&mut self.random)
            };
            self.after(burst - ms(1), World::taint_a_worker);
            match self.random.random_range(0..6) {
                0 => {
                    let duration = self.up_to(1_000);
                    let crash = Work {
                        duration,
                        crashes: true,
                        ..hang
                    };
                    self.add_job(burst, crash, FOREVER);
                }
                1 => self.add_job(burst, hang, ms(2_000)),
                2 => (0..7).for_each(|number| {
                    self.add_call(burst + ms(300 * number), "ann", hang, Some(ms(250)))
                }),
                3 => self.add_cancelled_call(burst, hang),
                4 => self.after(burst + ms(2), World::restart_workers),
                _ => {}
            }
        }
        self.run();
    }
}

pub(super) fn seeds() -> std::ops::Range<u64> {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = number("SNAKEPIT_SEED", 1);
    first..first + number("SNAKEPIT_ROUNDS", 24)
}

#[test]
fn one_users_faults_do_not_hurt_another() {
    seeds().for_each(random_run);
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
