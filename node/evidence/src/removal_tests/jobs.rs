//! The removal of finished jobs: each link and each hold, and generated lives against a twin that removes nothing.

mod sealed;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::*;
use snakepit_storage::StateStore;
use snakepit_storage::removal::Scope;
use snakepit_storage::restore::Rewrite;

use super::job_life::*;
use super::life::{apply, delete};
use super::places::{Place, marks};
use super::{is_removed, now_ms, seeds};

fn before(before_ms: u64) -> Option<Scope> {
    Some(Scope {
        before_ms,
        ..Scope::default()
    })
}

fn resume() -> Body {
    Body::PauseJobs(PauseJobs {
        node: 0,
        paused: false,
        reason: String::new(),
    })
}

/// The twin's rows, without those of the events that are removed in `new`.
fn expected_rows(twin: &Place, old: &[Event], new: &[Event]) -> BTreeMap<RowKey, Row> {
    let (mut rows, mut answers, mut jobs) = (twin.rows(), BTreeSet::new(), BTreeSet::new());
    let is_gone = |position: u64| new.get(position as usize - 1).is_some_and(is_removed);
    answers.extend(
        old.iter()
            .filter(|it| it.answer.is_some() && is_gone(it.position))
            .map(|it| &it.cause.request_id),
    );
    for row in rows.values() {
        if let Row::Job(job) = row
            && is_gone(job.submitted)
        {
            jobs.insert((job.session_id.clone(), job.name.clone()));
        }
    }
    rows.retain(|key, _| match key {
        RowKey::Request(_, _, id) => !answers.contains(id),
        RowKey::EndedJob(id, _, name) => !jobs.contains(&(id.clone(), name.clone())),
        // The name may be in use again.
        RowKey::JobSteps(id, epoch, name) => {
            *epoch == OPEN_EPOCH || !jobs.contains(&(id.clone(), name.clone()))
        }
        _ => true,
    });
    rows
}

fn assert_same_rows(mut rows: BTreeMap<RowKey, Row>, mut expected: BTreeMap<RowKey, Row>) {
    for rows in [&mut rows, &mut expected] {
        rows.retain(|key, _| !matches!(key, RowKey::LastDeletion(_)));
    }
    for key in rows.keys().chain(expected.keys()) {
        assert_eq!(rows.get(key), expected.get(key), "{key:?}");
    }
}

/// The positions that nodes read on behalf of the jobs of shared sessions, by the event that leads to them.
fn references(events: &[Event]) -> Vec<(u64, u64)> {
    let (mut latest, mut starts, mut found) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    for event in events {
        let mut targets = Vec::from_iter(event.payload.previous_of_job());
        match &event.payload {
            Payload::JobSubmitted(body) => {
                targets.extend(
                    body.when_ended
                        .iter()
                        .map(|name| latest[&(&event.session_id, name)]),
                );
                targets.extend(starts.get(&event.cause.call_id).copied());
                targets.push(body.retried);
                latest.insert((&event.session_id, &body.name), event.position);
            }
            Payload::JobStarted(body) => _ = starts.insert(&body.call_id, event.position),
            Payload::JobEnded(body) => targets.push(body.call_position),
            Payload::JobEntryRecorded(body) => {
                targets.push(body.previous);
                targets.extend(body.wait.iter().flat_map(|wait| wait.jobs.values()));
            }
            _ => {}
        }
        if event.session_id != TENANT {
            found.extend(
                targets
                    .into_iter()
                    .filter(|it| *it > 0)
                    .map(|it| (event.position, it)),
            );
        }
    }
    found
}

#[tokio::test]
async fn kept_jobs_go_on_as_in_a_twin_that_removes_nothing() {
    for seed in seeds() {
        let (mut life, mut old) = (JobLife::new(seed), Place::new_node());
        for round in 0..2 {
            old.run(|state| life.run(state, 1_500));
            let cut_ms = life.now_ms + 1;
            // Without a pause, the removed jobs still have their rows.
            life.jump_ms = if seed % 2 == 0 { 3 * DAY_MS } else { 2_000 };
            old.run(|state| life.run(state, 150));
            life.jump_ms = 3 * DAY_MS;
            let twin = old.restore(None, None).unwrap().0;
            let (new, restored) = old.restore(None, before(cut_ms)).unwrap();
            let Rewrite { removed, kept, .. } = restored.rewrite.unwrap();
            println!(
                "round {round}: removed {}, kept {}",
                removed.jobs,
                kept.finished_jobs.linked.len()
            );
            assert!(removed.jobs > 50, "{removed:?}");
            new.verify(Some(&old)).await.unwrap();

            let (events, rewritten) = (old.events(), new.events());
            let is_gone = |position: u64| is_removed(&rewritten[position as usize - 1]);
            for (from, to) in references(&events) {
                assert!(
                    is_gone(from) || !is_gone(to),
                    "event {from} needs event {to}"
                );
            }
            let (old_log, new_log, files) = (old.log(), new.log(), new.files());
            let gone = old_log.iter().zip(1..).filter(|(_, at)| is_gone(*at));
            let gone = marks(gone.map(|(bytes, _)| bytes));
            assert!(marks(new_log.iter().chain(files.values())).is_disjoint(&gone));
            assert_same_rows(new.rows(), expected_rows(&twin, &events, &rewritten));
            let cut = new.history().removals[round].position;
            let [earlier, ordinary] = [&new, &old].map(|it| it.restore(Some(cut), None).unwrap().0);
            assert_same_rows(
                earlier.rows(),
                expected_rows(&ordinary, &events, &rewritten),
            );

            twin.run(|one| {
                new.run(|other| {
                    let mut commands = vec![Command::from_node(1, resume())];
                    for _ in 0..400 {
                        let outcomes = apply(other, life.now_ms, commands.clone());
                        assert_eq!(outcomes, apply(one, life.now_ms, commands));
                        commands = life.next(other);
                    }
                });
            });
            let [later, expected] = [&new, &twin].map(|it| {
                let later = it.events().into_iter().skip(events.len() + 1);
                Vec::from_iter(later.map(|event| event.payload))
            });
            assert_eq!(later, expected);
            assert_same_rows(new.rows(), expected_rows(&twin, &events, &rewritten));
            old = new;
        }
    }
}

/// Writes a history by hand. Every command must be accepted.
struct Script<'a> {
    state: &'a StateStore,
    now_ms: u64,
}

impl Script<'_> {
    fn send_as(&self, call_id: &str, body: Body) {
        let mut command = Command::from_node(1, body);
        command.origin.request_id = format!("r{}", self.state.head().position);
        command.origin.call_id = call_id.into();
        apply(self.state, self.now_ms, vec![command])
            .remove(0)
            .unwrap();
    }

    fn send(&self, body: Body) {
        self.send_as("", body);
    }

    fn row(&self, id: &str, name: &str) -> Arc<JobRow> {
        self.state.rows().job(id, name).unwrap().unwrap()
    }

    fn cancelled(&self, id: &str, job: SubmitJob) {
        let name = job.name.clone();
        self.send(submit(id, job));
        self.send(cancel(id, &name));
    }

    /// Submit a job, and send commands as its attempt.
    fn running(&self, id: &str, job: SubmitJob, bodies: impl FnOnce(&JobRow) -> Vec<Body>) {
        let name = job.name.clone();
        self.send(submit(id, job));
        self.send(Body::StartJob(start(&self.row(id, &name), self.now_ms)));
        let row = self.row(id, &name);
        for body in bodies(&row) {
            self.send_as(row.attempt_id().unwrap(), body);
        }
    }
}

fn succeed(job: &JobRow) -> Body {
    Body::CommitJobs(end(job, "ok", ""))
}

fn serial(name: &str) -> SubmitJob {
    SubmitJob {
        serial: true,
        ..job(name)
    }
}

fn keyed_call(call_id: &str) -> Body {
    Body::StartCall(StartCall {
        call_id: call_id.into(),
        tool: "t".into(),
        idempotency_key: "key".into(),
        ..StartCall::default()
    })
}

/// Write a history that begins 100 days ago, and remove what is older than an hour.
async fn rewritten(write: impl FnOnce(&mut Script<'_>)) -> (Place, Rewrite) {
    let old = Place::new_node();
    old.run(|state| {
        let now_ms = now_ms() - 100 * DAY_MS;
        let mut script = Script { state, now_ms };
        create_sessions()
            .into_iter()
            .for_each(|body| script.send(body));
        write(&mut script);
    });
    let (new, restored) = old.restore(None, before(now_ms() - 3_600_000)).unwrap();
    new.verify(Some(&old)).await.unwrap();
    (new, restored.rewrite.unwrap())
}

fn names(ids: &[String]) -> String {
    Vec::from_iter(ids.iter().map(|id| id.split('@').next().unwrap())).join(" ")
}

#[tokio::test]
async fn each_link_keeps_a_finished_job() {
    let (_, rewrite) = rewritten(|it| {
        it.cancelled(JOBS, job("unrelated"));
        it.cancelled(JOBS, job("retried"));
        let replace = Replace::EndedAt(it.row(JOBS, "retried").position);
        it.send(submit(
            JOBS,
            SubmitJob {
                replace,
                ..job("retried")
            },
        ));

        let after = |name, other: &str| SubmitJob {
            when_ended: vec![other.into()],
            ..job(name)
        };
        it.cancelled(JOBS, job("dependency"));
        it.send(submit(JOBS, after("sum", "dependency")));
        it.cancelled(JOBS, after("dependent", "sum"));
        // It takes the name of a job that stays.
        it.cancelled(JOBS, job("dependency"));

        it.cancelled(JOBS, job("awaited"));
        it.running(JOBS, job("waits"), |row| {
            vec![Body::AppendJournal(append(
                it.state,
                row,
                awaiting("awaited"),
            ))]
        });
        it.cancelled(JOBS, job("polled"));
        it.running(TENANT, job("polls"), |row| {
            let state = b"{\"jobs\":[\"polled@jobs:ada\"]}\nrest".to_vec();
            let entry = JobEntryRecorded {
                state,
                ..Default::default()
            };
            vec![
                Body::AppendJournal(append(it.state, row, entry)),
                submit(JOBS, job("child")),
            ]
        });
        it.send(cancel(JOBS, "child"));
        it.running(JOBS, job("parent"), |row| {
            vec![submit(TENANT, job("orphan")), succeed(row)]
        });
        it.send(cancel(TENANT, "orphan"));

        let cron = SubmitJob {
            cron: "0 0 * * *".into(),
            start_ms: 1,
            ..job("cron")
        };
        it.running(JOBS, cron, |row| {
            vec![submit(JOBS, job("of-past-run")), succeed(row)]
        });
        it.send(cancel(JOBS, "of-past-run"));

        it.cancelled(JOBS, serial("alone"));
        let mut guess = SubmitJob {
            delay_ms: DAY_MS,
            ..serial("not-serial")
        };
        guess.metadata.insert(SERIAL_GUESS.into(), String::new());
        it.send(submit(JOBS, guess));
        it.send(release(&it.row(JOBS, "not-serial")));
        it.send(submit(JOBS, serial("ahead")));
        it.send(submit(JOBS, serial("behind")));
        it.send(cancel(JOBS, "ahead"));

        it.cancelled(SCHEDULES, job("earlier-run"));
        it.running(SCHEDULES, job("run"), |_| {
            vec![submit(TENANT, job("of-run"))]
        });
        it.send(cancel(SCHEDULES, "run"));
        it.cancelled(SCHEDULES, job("later-run"));
    })
    .await;
    let expected =
        "retried dependency dependent dependency awaited polled child parent ahead run later-run";
    assert_eq!(names(&rewrite.kept.finished_jobs.linked), expected);
    assert_eq!(rewrite.removed.jobs, 4);
}

#[tokio::test]
async fn signals_rate_limits_and_the_last_week_keep_jobs_and_answers() {
    let (new, rewrite) = rewritten(|it| {
        it.send(keyed_call("old"));
        it.running(JOBS, job("open"), |row| {
            vec![keyed_call(&format!(
                "{}/of-open",
                row.attempt_id().unwrap()
            ))]
        });
        it.running(SCHEDULES, job("consumer"), |row| {
            let (variable, by) = ("go".into(), "*".into());
            let signal = PutSignalStep {
                step: put_step(SCHEDULES, ""),
                variable,
                by,
                position: 1,
            };
            vec![Body::PutSignalStep(signal), succeed(row)]
        });
        it.now_ms = now_ms() - 20 * DAY_MS;
        it.send(submit(JOBS, job("paced")));
        let (start, rate) = (
            start(&it.row(JOBS, "paced"), 0),
            Rate {
                runs: 1,
                window_ms: u32::MAX,
            },
        );
        it.send(Body::StartPacedJob(StartPacedJob { start, rate }));
        it.send(cancel(JOBS, "paced"));
        it.now_ms = now_ms() - 7 * DAY_MS - 60_000;
        it.cancelled(JOBS, job("just-old-enough"));
        it.now_ms += 120_000;
        it.cancelled(JOBS, job("recent"));
        it.send(keyed_call("recent"));
    })
    .await;
    let kept = rewrite.kept.finished_jobs;
    let lists = [kept.linked, kept.consumed_signals, kept.rate_limited].map(|it| names(&it));
    assert_eq!(lists, ["", "consumer", "paced"]);
    assert_eq!((rewrite.removed.jobs, kept.recent), (1, 1));
    let calls = new
        .events()
        .into_iter()
        .filter_map(|event| match event.payload {
            Payload::CallStarted(call) => call.call_id.rsplit('/').next().map(str::to_owned),
            _ => None,
        });
    assert_eq!(Vec::from_iter(calls), ["of-open", "recent"]);
    let events = new
        .events()
        .into_iter()
        .filter(|it| it.session_id == JOBS && !is_removed(it));
    let largest = &rewrite.kept.largest_sessions[0];
    assert_eq!(
        (&*largest.session, largest.events),
        (JOBS, events.count() as u64)
    );
}

#[tokio::test]
async fn a_submit_without_a_session_keeps_the_existing_job_that_it_returns() {
    let (_, rewrite) = rewritten(|it| {
        it.cancelled(JOBS, job("welcome"));
        it.cancelled(JOBS, job("unrelated"));
        for (user, jobs) in [
            ("ada", r#""welcome@","raced@""#),
            ("bob", r#""unrelated@","first@""#),
        ] {
            let workflow = SubmitJob {
                user: user.into(),
                ..job(user)
            };
            it.running(TENANT, workflow, |row| {
                let entry = JobEntryRecorded {
                    state: format!("{{\"jobs\":[{jobs}]}}\n").into_bytes(),
                    ..Default::default()
                };
                vec![Body::AppendJournal(append(it.state, row, entry))]
            });
        }
        // Another client submits it between the entry and the workflow's request.
        it.cancelled(JOBS, job("raced"));
        let mut create = create_sessions().remove(0);
        if let Body::CreateSession(session) = &mut create {
            session.session_id = "jobs:bob".into();
        }
        it.send(create);
        it.cancelled("jobs:bob", job("first"));
    })
    .await;
    assert_eq!(
        names(&rewrite.kept.finished_jobs.linked),
        "welcome raced first"
    );
    assert_eq!(rewrite.removed.jobs, 1);
}

#[tokio::test]
async fn the_report_names_the_cron_jobs_that_keep_their_runs() {
    let cron = |name| SubmitJob {
        cron: "0 0 * * *".into(),
        start_ms: 1,
        ..job(name)
    };
    let (_, rewrite) = rewritten(|it| {
        it.running(JOBS, cron("open"), |row| vec![succeed(row)]);
        it.running(TENANT, cron("of-tenant"), |row| vec![succeed(row)]);
        it.running(JOBS, cron("ended"), |row| vec![succeed(row)]);
        it.send(cancel(JOBS, "ended"));
        it.running(JOBS, cron("recent"), |row| vec![succeed(row)]);
        it.now_ms = now_ms() - DAY_MS;
        it.send(cancel(JOBS, "recent"));
    })
    .await;
    let kept = rewrite.kept.finished_jobs;
    assert_eq!(kept.open_cron, [("open@jobs:ada".to_owned(), 1)].into());
    assert_eq!((rewrite.removed.jobs, kept.recent), (1, 1));
}

#[tokio::test]
async fn a_later_removal_takes_the_rest_of_a_shared_session() {
    let (first, _) = rewritten(|it| it.cancelled(JOBS, job("done"))).await;
    let time_ms = first.read().head().time_ms;
    first.run(|state| {
        Script {
            state,
            now_ms: time_ms,
        }
        .send(delete(JOBS))
    });
    let (second, restored) = first.restore(None, before(time_ms + 1)).unwrap();
    assert_eq!(restored.rewrite.unwrap().removed.session_events, 4);
    assert!(second.events().iter().all(|event| event.session_id != JOBS));
    second.verify(Some(&first)).await.unwrap();
}
