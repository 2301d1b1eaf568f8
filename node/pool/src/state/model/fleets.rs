//! Workloads for a fleet on one node, whose platform restarts each worker after it has exited.

use super::job_log::JobState;
use super::scenarios::seeds;
use super::*;

impl World {
    fn fleet(seed: u64, codes: &[Code], slots: u32) -> Self {
        Self::starting_at(Instant::now(), seed, PoolKind::Fleet, codes, slots)
    }
}

#[test]
fn one_users_faults_do_not_hurt_another_in_a_fleet() {
    use Code::{New, Old};
    for seed in seeds() {
        let codes = [&[Old][..], &[Old, New], &[Old, Old, New]][seed as usize % 3];
        let mut world = World::fleet(seed, codes, [1, 8, 8, 100][seed as usize % 4]);
        Arc::make_mut(&mut world.state.settings).recycle_calls =
            [0, 30][usize::from(seed % 5 == 0)];
        for _ in 0..8 {
            let delay = world.up_to(30_000);
            world.after(delay, World::make_unresponsive);
        }
        world.run_bursts();
    }
}

#[test]
fn a_crashing_job_fails_none_of_its_neighbours() {
    for seed in seeds() {
        let (workers, jobs) = [(1, 10), (2, 20), (3, 100)][seed as usize % 3];
        let mut world = World::fleet(seed, &vec![Code::Old; workers], 100);
        let guilty = world.random.random_range(0..=jobs);
        for number in 0..=jobs {
            let work = Work {
                tool: Tool::Slow,
                duration: ms(if number == guilty { 2_000 } else { 8_000 }),
                crashes: number == guilty,
            };
            world.add_job(ms(number), work, FOREVER);
        }
        world.run();
        assert!(
            world.crashes <= 14,
            "seed {seed}: {} crashes",
            world.crashes
        );
    }
}

#[test]
fn a_worker_with_a_stuck_function_serves_beside_its_long_job_and_then_exits() {
    let mut world = World::fleet(1, &[Code::Old], 100);
    let work = |duration| Work {
        tool: Tool::Slow,
        duration,
        crashes: false,
    };
    let began = world.now;
    world.add_job(ms(0), work(ms(600_000)), FOREVER);
    world.add_job(ms(0), work(FOREVER), ms(2_000));
    world.add_job(ms(100_000), work(ms(10)), FOREVER);
    let first = *world.processes.keys().next().unwrap();
    world.run();
    assert!(matches!(world.jobs[2].state, JobState::Ended(time) if time - began < ms(101_000)));
    let end = world.now + ms(1_000);
    while world.step() < end {}
    assert!(!world.processes.contains_key(&first));
}
