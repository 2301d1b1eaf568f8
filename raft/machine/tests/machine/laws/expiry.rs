//! Sessions and global programs expire when they say. Each outage extends a deadline once, never shortens one, and doesn't
//! count as a use. The model updates every deadline at each outage, which the state machine can't afford.

use proptest::prelude::*;
use snakepit_machine::{Body, EndOutage, Lifetime, RowKey, RowsExt as _};

use super::checks::check_rows;
use crate::support::*;

/// All times are multiples of this, so they often coincide. It is over a tenth of each TTL, so every use is recorded.
const TICK_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
enum Action {
    Wait { ms: u64 },
    Outage { ms: u64, cap_ms: u64 },
    Sweep,
    Upgrade,
    Put { ttl_ms: u64 },
    Touch,
    RunJob,
    Delete,
}

fn action() -> impl Strategy<Value = Action> {
    let ticks = |min: u64, max: u64| (min..=max).prop_map(|ticks| ticks * TICK_MS);
    prop_oneof![
        6 => ticks(1, 3).prop_map(|ms| Action::Wait { ms }),
        4 => (ticks(1, 6), ticks(0, 8)).prop_map(|(ms, cap_ms)| Action::Outage { ms, cap_ms }),
        6 => Just(Action::Sweep),
        3 => ticks(1, 9).prop_map(|ttl_ms| Action::Put { ttl_ms }),
        1 => Just(Action::Upgrade),
        1 => Just(Action::Touch),
        1 => Just(Action::RunJob),
        1 => Just(Action::Delete),
    ]
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Life {
    used_ms: u64,
    ttl_ms: u64,
    deadline_ms: u64,
}

impl Life {
    fn new(used_ms: u64, ttl_ms: u64) -> Self {
        Self {
            used_ms,
            ttl_ms,
            deadline_ms: used_ms + ttl_ms,
        }
    }
}

/// A state machine, and the model of its session "s" and its global program "p".
#[derive(Default)]
struct World {
    machine: Machine,
    now_ms: u64,
    session: Option<Life>,
    program: Option<Life>,
}

impl World {
    fn run(&mut self, body: Body) -> Effects {
        let effects = self.machine.accept(self.now_ms, body);
        check_rows(&self.machine.rows);
        effects
    }

    fn act(&mut self, action: Action) {
        let now_ms = self.now_ms;
        let is_alive = |life: &mut Life| now_ms < life.deadline_ms;
        match action {
            Action::Wait { ms } => self.now_ms += ms,
            Action::Outage { ms, cap_ms } => self.end_outage(now_ms + ms, cap_ms),
            Action::Upgrade => self.machine.version = None,
            Action::Sweep => {
                self.sweep();
                self.session.take_if(|life| !is_alive(life));
                self.program.take_if(|life| !is_alive(life));
            }
            Action::Put { ttl_ms } => {
                self.run(create("s", ttl_ms));
                self.run(set_ttl("s", ttl_ms));
                self.run(put_program("", "p", int(1), ttl_ms));
                self.session = Some(Life::new(now_ms, ttl_ms));
                self.program = self.session;
            }
            Action::Touch => {
                self.run(touch("s"));
                if let Some(life) = self.session.take_if(is_alive) {
                    self.session = Some(Life::new(now_ms, life.ttl_ms));
                }
            }
            Action::RunJob => {
                if let Some(life) = self.session.take_if(is_alive) {
                    let name = format!("job-{}", self.machine.events.len());
                    self.run(submit(vec![job(&name)]));
                    self.run(cancel(&name));
                    self.session = Some(Life::new(now_ms, life.ttl_ms));
                }
            }
            Action::Delete => {
                self.run(delete("s"));
                self.run(delete_program("", "p"));
                self.session.take_if(is_alive);
                self.program.take_if(is_alive);
            }
        }
    }

    fn end_outage(&mut self, time_ms: u64, cap_ms: u64) {
        self.machine.limits.outage_grace_max_ms = cap_ms;
        self.run(Body::EndOutage(EndOutage { time_ms }));
        let downtime_ms = time_ms - std::mem::replace(&mut self.now_ms, time_ms);
        let cap_ms = if cap_ms == 0 { u64::MAX } else { cap_ms };
        for life in self.session.iter_mut().chain(&mut self.program) {
            life.deadline_ms = match self.machine.version {
                None => life.deadline_ms + downtime_ms,
                Some(_) => life.deadline_ms.max(time_ms + life.ttl_ms.min(cap_ms)),
            };
        }
    }

    /// The commands that the leader would propose now.
    fn due(&self) -> Vec<Body> {
        let command = |key| match key {
            RowKey::Deadline(ms, id) if ms <= self.now_ms => Some(expire(&id)),
            RowKey::ProgramDeadline(ms, id) if ms <= self.now_ms => Some(expire_program(&id)),
            _ => None,
        };
        self.machine
            .keys()
            .into_iter()
            .filter_map(command)
            .collect()
    }

    fn sweep(&mut self) {
        for body in self.due() {
            self.run(body.clone());
            assert_eq!(
                self.run(body).events,
                [],
                "a repeated sweep changes nothing"
            );
        }
        assert_eq!(self.due(), []);
    }

    fn life_of(&self, row: &impl Lifetime) -> Life {
        let (used_ms, ttl_ms) = row.last_use().unwrap();
        let deadline_ms = row.deadline_ms(&self.machine.rows.outages().unwrap());
        Life {
            used_ms,
            ttl_ms,
            deadline_ms,
        }
    }

    fn matches_model(&self) -> bool {
        let session = self.machine.rows.session("s").unwrap();
        let program = self.machine.rows.program("", "p").unwrap();
        session.map(|row| self.life_of(&*row)) == self.session
            && program.map(|row| self.life_of(&*row)) == self.program
    }
}

/// The index of the first action after which a version of the state machine differs from the model.
fn first_violation(version: Option<u32>, actions: &[Action]) -> Option<usize> {
    let mut world = World {
        now_ms: T0,
        ..World::default()
    };
    world.machine.version = version;
    let violation = actions.iter().position(|action| {
        world.act(*action);
        !world.matches_model()
    });
    world.machine.check_replay();
    violation
}

proptest! {
    #[test]
    fn sessions_and_programs_expire_when_they_say(actions in prop::collection::vec(action(), 1..80)) {
        prop_assert_eq!(first_violation(None, &actions), None);
        prop_assert_eq!(first_violation(Some(17), &actions), None);
    }
}

#[test]
fn version_14_extends_a_deadline_twice() {
    let actions = [
        Action::Put { ttl_ms: 9_000 },
        Action::Outage {
            ms: 3_000,
            cap_ms: 0,
        },
        Action::Wait { ms: 6_000 },
        Action::Sweep,
    ];
    assert_eq!(first_violation(Some(14), &actions), Some(3));
    assert_eq!(first_violation(Some(15), &actions), None);
}
