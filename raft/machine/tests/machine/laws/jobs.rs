//! Random lives of jobs, with late and repeated copies of commands, reused names, and sessions that end.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use snakepit_machine::evolve::ENDED_JOBS_KEPT_MS;
use snakepit_machine::{
    Body, CALL_OUTCOMES, Command, CommittedCall, JobPlace, JobRow, JobRules, JobState, Payload,
    Replace, Row, RowKey, SERIAL_GUESS, StartJob, StopJobs, StopOutcome, StoppedJob, SubmitJob,
    WakeJob, attempt_id,
};

use super::acts::any_text;
use super::checks::{check_events, check_rows, check_step};
use super::job_checks::check_job_events;
use crate::support::*;

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// The random choices of one command. What they mean depends on the rows, so that most commands are accepted.
struct Dice<'a>(std::slice::Iter<'a, u16>);

impl Dice<'_> {
    fn below(&mut self, limit: u64) -> u64 {
        u64::from(self.0.next().copied().unwrap_or(0)) % limit
    }

    fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == times - 1
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        let index = self.below(choices.len().max(1) as u64);
        choices.get(usize::try_from(index).unwrap()).cloned()
    }

    fn of<T: Clone>(&mut self, choices: &[T]) -> T {
        self.pick(choices).unwrap()
    }
}

struct World {
    machine: Machine,
    now_ms: u64,
    sent: Vec<Command>,
}

impl World {
    fn jobs(&self, is_wanted: impl Fn(&JobRow) -> bool) -> Vec<&JobRow> {
        let jobs = self.machine.rows.iter().filter_map(|(_, row)| match row {
            Row::Job(job) => Some(&**job),
            _ => None,
        });
        jobs.filter(|job| is_wanted(job)).collect()
    }

    fn new_job(&self, session_id: &str, dice: &mut Dice<'_>) -> SubmitJob {
        let known = self.jobs(|job| job.session_id == session_id);
        let mut new = SubmitJob {
            tool: dice.of(&["t", "u"]).into(),
            pool: dice.of(&["", "p"]).into(),
            replace: dice.of(&[Replace::Never, Replace::Always, Replace::Always]),
            serial: dice.one_in(2),
            metadata: BTreeMap::from_iter(
                dice.one_in(2).then(|| (SERIAL_GUESS.into(), String::new())),
            ),
            cancel_reason: if dice.one_in(20) { "fork" } else { "" }.into(),
            ..job(dice.of(&NAMES))
        };
        match (dice.below(8), dice.pick(&known)) {
            (0, Some(old)) => {
                (new.name, new.replace) = (old.name.clone(), Replace::EndedAt(old.position))
            }
            (1, _) => (new.cron, new.start_ms) = ("*".into(), self.now_ms + 100),
            (2, _) => new.delay_ms = 100,
            (3 | 4, Some(first)) => {
                new.when_ended = vec![first.name.clone(), dice.of(&known).name.clone()];
                new.delay_ms = dice.of(&[0, 300]);
            }
            _ => {}
        }
        new
    }

    fn start(&self, dice: &mut Dice<'_>) -> Option<Body> {
        let job = dice.pick(&self.jobs(|job| job.place == JobPlace::Ready))?;
        let repeatable = !dice.one_in(3);
        Some(Body::StartJob(StartJob {
            session_id: job.session_id.clone(),
            name: job.name.clone(),
            position: job.position,
            call_id: attempt_id(1 + dice.below(2), &self.sent.len().to_string()),
            pool: "p".into(),
            rules: JobRules {
                repeatable,
                retries: u32::from(repeatable) * dice.of(&[0, 2]),
                running_max: dice.of(&[0, 0, 1, 2]),
                ..ONCE
            },
            next_ms: self.now_ms + 200,
        }))
    }

    fn of_attempt(&self, request_id: &str, dice: &mut Dice<'_>) -> Option<Command> {
        let job = dice.pick(&self.jobs(|job| job.state() == JobState::Running))?;
        let call_id = job.attempt_id()?;
        if dice.one_in(6) {
            let mut body = wait(call_id, "n", dice.of(&["*", "ada"]), 1_000);
            body.end.commit.session_id.clone_from(&job.session_id);
            body.seen = dice.of(&[0, u64::MAX, u64::MAX]);
            return Some(from_call(call_id, request_id, Body::WaitJob(body)));
        }
        let outcome = match dice.one_in(2) {
            true => dice.of(&CALL_OUTCOMES),
            false => "ok",
        };
        let end = attempt_end(call_id, outcome, dice.of(&[None, Some(0), Some(100)]));
        let mut body = commit_jobs(vec![], (!dice.one_in(4)).then_some(end));
        body.commit.session_id.clone_from(&job.session_id);
        if dice.one_in(2) {
            body.commit.call = Some(CommittedCall::End(
                call_end(&job.session_id, call_id).into(),
            ));
        }
        if outcome == "ok" {
            body.commit.changes = vec![add("n", int(1))];
            let jobs = 0..dice.below(2);
            body.submit = jobs.map(|_| self.new_job(&job.session_id, dice)).collect();
        }
        Some(from_call(call_id, request_id, Body::CommitJobs(body)))
    }

    fn stop(&self, session_id: &str, dice: &mut Dice<'_>) -> Body {
        let outcome = dice.of(&[
            StopOutcome::Cancelled,
            StopOutcome::Failed,
            StopOutcome::Lost,
            StopOutcome::Lost,
            StopOutcome::Interrupted,
            StopOutcome::Returned { pause_ms: 0 },
            StopOutcome::Returned { pause_ms: 100 },
        ]);
        let ends = matches!(outcome, StopOutcome::Cancelled | StopOutcome::Failed);
        let jobs =
            self.jobs(|job| job.session_id == session_id && (ends || job.attempt_id().is_some()));
        let jobs = (0..=dice.below(3)).filter_map(|_| {
            let job = dice.pick(&jobs)?;
            Some(StoppedJob {
                name: job.name.clone(),
                submitted: dice.of(&[0, job.submitted]),
                call_id: job.attempt_id().unwrap_or_default().into(),
            })
        });
        Body::StopJobs(StopJobs {
            session_id: session_id.into(),
            jobs: jobs.collect(),
            term: dice.of(&[0, 0, TERM, TERM, TERM - 1]),
            ..stop_jobs(&[], outcome)
        })
    }

    fn command(&self, dice: &mut Dice<'_>) -> Option<Command> {
        let session_id = dice.of(&["s", "s", "s", "t"]);
        let request_id = match dice.one_in(3) {
            true => self.sent.len().to_string(),
            false => String::new(),
        };
        let body = match dice.below(40) {
            0..7 => {
                let jobs = (0..=dice.below(3)).map(|_| self.new_job(session_id, dice));
                let mut body = commit_jobs(jobs.collect(), None);
                body.commit.session_id = session_id.into();
                Body::CommitJobs(body)
            }
            7..15 => self.start(dice)?,
            15..20 => return self.of_attempt(&request_id, dice),
            20..25 => self.stop(session_id, dice),
            25..28 => {
                let job = dice.pick(&self.jobs(|job| job.place.wake_ms().is_some()))?;
                Body::WakeJob(WakeJob {
                    session_id: job.session_id.clone(),
                    name: job.name.clone(),
                })
            }
            28 => pause(dice.below(3), dice.one_in(4)),
            29 => dice.of(&[touch(session_id), set_ttl(session_id, 2 * TTL_MS)]),
            30 => delete(session_id),
            31 => expire(session_id),
            32..34 => create(session_id, TTL_MS),
            34..36 => release_job(dice.pick(&self.jobs(|job| job.serial))?),
            _ => return dice.pick(&self.sent[self.sent.len().saturating_sub(20)..]),
        };
        let mut command = command(&request_id, body);
        command.origin.principal.name = dice.of(&["ada", "bo"]).into();
        Some(command)
    }
}

fn lives() -> impl Strategy<Value = Vec<Vec<u16>>> {
    prop::collection::vec(prop::collection::vec(any::<u16>(), 48), 1..120)
}

fn run(steps: &[Vec<u16>], mut check: impl FnMut(&Command, &Effects, &Machine)) -> World {
    let mut world = World {
        machine: Machine::with_session("s"),
        now_ms: T0,
        sent: Vec::new(),
    };
    world.machine.accept(T0, create("t", TTL_MS));
    world.machine.limits.jobs_per_session_max = 5;
    for step in steps {
        let mut dice = Dice(step.iter());
        world.now_ms += match dice.below(60) {
            59 => ENDED_JOBS_KEPT_MS + 1,
            58 => 3 * TTL_MS,
            number => number,
        };
        if let Some(command) = world.command(&mut dice) {
            let effects = world.machine.step(world.now_ms, &command);
            check(&command, &effects, &world.machine);
            world.sent.push(command);
        }
    }
    world
}

proptest! {
    #[test]
    fn each_open_job_is_in_one_place_and_keeps_its_promises(steps in lives()) {
        let World { mut machine, now_ms, .. } = run(&steps, |command, effects, after| {
            check_step(command, effects);
            check_rows(&after.rows);
        });
        for session_id in ["s", "t"] {
            let mut all = stop_jobs(&NAMES.map(|name| (name, "")), StopOutcome::Cancelled);
            all.session_id = session_id.into();
            machine.accept(now_ms, Body::StopJobs(all));
        }
        for session_id in ["s", "t"] {
            machine.accept(now_ms + 2 * TTL_MS, expire(session_id));
        }
        machine.accept(now_ms, pause(0, false));
        let mut left = machine.keys();
        left.retain(|key| !matches!(key, RowKey::Request(session, ..) if session.is_empty()));
        prop_assert_eq!(left, [RowKey::Head]);
        check_events(&machine.events);
        check_job_events(&machine.events);
        machine.check_replay();
    }

    #[test]
    fn no_fields_of_jobs_panic(
        steps in prop::collection::vec(
            ([(); 3].map(|()| any_text()), prop::sample::select(vec![0, 1, T0, u64::MAX]), 0..6u8),
            1..20,
        ),
    ) {
        let mut machine = Machine::with_session("s");
        machine.accept(T0, submit(vec![job("v"), job("p")]));
        let attempt = machine.start(T0, "p", JobRules { retries: 1, ..REPEATABLE });
        for ([a, b, c], number, which) in steps {
            let body = match which {
                0 => submit(vec![SubmitJob { tool: b, delay_ms: number, when_ended: vec![c], ..job(&a) }]),
                1 => submit(vec![SubmitJob { cron: b, pool: c, start_ms: number, ..job(&a) }]),
                2 => Body::StartJob(StartJob {
                    position: machine.head().position,
                    call_id: attempt_id(number, &b),
                    next_ms: number,
                    name: a,
                    pool: c,
                    ..machine.claim("v", ONCE)
                }),
                3 => Body::CommitJobs(commit_jobs(vec![], Some(attempt_end(&attempt, "raised", Some(number))))),
                4 => Body::StopJobs(stop_jobs(&[(&a, &attempt)], StopOutcome::Returned { pause_ms: number })),
                _ => wake(&a),
            };
            let command = command("", body);
            check_step(&command, &machine.step(T0, &command));
        }
        check_rows(&machine.rows);
        machine.check_replay();
    }
}

#[test]
fn random_lives_cover_every_change_of_a_job_and_every_rejection() {
    let mut runner = TestRunner::deterministic();
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for _ in 0..256 {
        let steps = lives().new_tree(&mut runner).unwrap().current();
        run(&steps, |_, effects, _| {
            let events = effects.events.iter().map(|event| match &event.payload {
                Payload::JobPostponed(body) => &body.why,
                Payload::JobEnded(body) => &body.outcome,
                Payload::JobSubmitted(body) if body.retried > 0 => "retried",
                other => other.name(),
            });
            let rejection = effects
                .outcome
                .as_ref()
                .err()
                .map(|error| error.kind.name());
            for name in events.chain(rejection) {
                *counts.entry(name.into()).or_default() += 1;
            }
        });
    }
    let expected = "JobSubmitted retried JobDue JobStarted retry lost interrupted returned cron later succeeded failed \
        cancelled JobsPaused SessionDeleted SessionExpired invalid not_found already_exists conflict refused exhausted \
        fenced";
    for name in expected.split(' ') {
        let count = counts.get(name).copied().unwrap_or_default();
        assert!(count >= 10, "{name}: {count} times, of {counts:?}");
    }
}
