//! The laws of removing history, on generated lives, against an ordinary restore of the same source. They are in this crate
//! because it has both the restore and the verifier. `SNAKEPIT_SEED` and `SNAKEPIT_ROUNDS` select other lives.

mod job_life;
mod jobs;
mod life;
mod places;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use rand::RngExt as _;
use snakepit_machine::{Event, Payload, REMOVALS_SINCE, RowsExt as _};
use snakepit_proto::events::encode;
use snakepit_storage::Identity;
use snakepit_storage::removal::{CUT_AGE_MIN_MS, Scope, removed_event};
use snakepit_storage::restore::RestoreOptions;

use self::life::{Life, apply, archive};
use self::places::{Place, decode, marks};

/// A stopped cluster that was archived and restored before, and what to remove from it.
struct Case {
    life: Life,
    old: Place,
    scope: Scope,
}

fn now_ms() -> u64 {
    Scope::of_sessions(BTreeSet::new()).before_ms + CUT_AGE_MIN_MS
}

/// An odd and an even seed for each round.
fn seeds() -> impl Iterator<Item = u64> {
    let number = |name| std::env::var(name).ok().and_then(|it| it.parse().ok());
    let first: u64 = number("SNAKEPIT_SEED").unwrap_or(1);
    let seeds = (0..2 * number("SNAKEPIT_ROUNDS").unwrap_or(1)).map(move |n| first.wrapping_add(n));
    seeds.inspect(|seed| println!("SNAKEPIT_SEED={seed}"))
}

/// Cases for a policy and for an incident, in turn.
fn cases() -> impl Iterator<Item = Case> {
    seeds().map(|seed| {
        let (mut life, ancestor) = (Life::new(seed), Place::new_node());
        ancestor.run(|state| {
            life.run(state, 150);
            archive(state, life.now_ms);
        });
        let old = ancestor.restore(None, None).unwrap().0;
        old.run(|state| life.run(state, 300));
        let mut scope = Scope {
            before_ms: life.now_ms,
            ..Scope::default()
        };
        old.run(|state| life.run(state, 50));
        if seed % 2 == 0 {
            let mut ends = old.events().into_iter().filter(is_end);
            scope.sessions.insert(ends.next().unwrap().session_id);
            scope.before_ms = life.now_ms + 1;
        }
        Case { life, old, scope }
    })
}

impl Case {
    fn rewrite(&self) -> Place {
        self.old.restore(None, Some(self.scope.clone())).unwrap().0
    }
}

fn is_end(event: &Event) -> bool {
    matches!(
        event.payload,
        Payload::SessionDeleted(_) | Payload::SessionExpired(_)
    )
}

fn is_removed(event: &Event) -> bool {
    matches!(event.payload, Payload::EventRemoved(_))
}

/// Rule 1, written down independently: the positions of the events of the sessions that a scope removes.
fn ended_sessions(events: &[Event], scope: &Scope) -> BTreeSet<u64> {
    let (mut open, mut ended) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::new());
    for event in events.iter().filter(|event| !event.session_id.is_empty()) {
        let positions = open.entry(&event.session_id).or_default();
        positions.push(event.position);
        let is_named = scope.sessions.is_empty() || scope.sessions.contains(&event.session_id);
        if is_end(event) && event.time_ms < scope.before_ms && is_named {
            ended.extend(positions.drain(..));
        }
    }
    ended
}

#[test]
fn generated_lives_have_every_kind_of_work() {
    let mut seen = BTreeSet::new();
    let (mut life, node) = (Life::new(1), Place::new_node());
    node.run(|state| life.run(state, 1_000));
    for event in node.events() {
        seen.insert(match &event.payload {
            Payload::JobPostponed(body) => body.why.clone(),
            Payload::JobEnded(body) => body.outcome.clone(),
            Payload::JobSubmitted(body) if body.retried > 0 => "retried".into(),
            Payload::JobSubmitted(_) if !event.cause.call_id.is_empty() => "child".into(),
            payload => payload.name().into(),
        });
    }
    let expected = "suspended cron succeeded failed cancelled retried child JobEntryRecorded SessionDeleted SessionExpired \
        SubjectErased ProgramDeleted ProgramExpired CallsRecorded CallStarted CallEnded VariableDeleted OutageEnded PoolPut";
    let missing = expected.split(' ').filter(|kind| !seen.contains(*kind));
    assert_eq!(Vec::from_iter(missing), [""; 0], "{seen:?}");
}

#[test]
fn kept_sessions_and_jobs_behave_as_after_an_ordinary_restore() {
    for mut case in cases() {
        let (ordinary, new) = (case.old.restore(None, None).unwrap().0, case.rewrite());
        assert_eq!(new.rows(), ordinary.rows());
        let (old_log, new_log) = (case.old.log(), new.log());
        let events = case.old.events();
        let ended = ended_sessions(&events, &case.scope);
        assert!(!ended.is_empty());
        for (index, event) in events.iter().enumerate() {
            let is_same = new_log[index] == old_log[index];
            assert!(
                is_same || new_log[index] == removed_event(event),
                "{event:?}"
            );
            if !event.session_id.is_empty() {
                assert_eq!(is_same, !ended.contains(&event.position), "{event:?}");
            }
        }
        ordinary.run(|one| {
            new.run(|other| {
                for event in events.iter().filter(|it| it.session_id.is_empty()) {
                    if matches!(&event.payload, Payload::CallEnded(end) if !end.idempotency_key.is_empty()) {
                        let [stored, kept] = [one, other].map(|it| it.rows().answer_to("", &event.cause.request_id));
                        assert_eq!(kept.unwrap(), stored.unwrap());
                    }
                }
                for _ in 0..200 {
                    let (commands, now_ms) = (case.life.next(one), case.life.now_ms);
                    assert_eq!(apply(other, now_ms, commands.clone()), apply(one, now_ms, commands));
                }
            });
        });
        assert_eq!(new.rows(), ordinary.rows());
    }
}

#[test]
fn no_removed_value_is_left() {
    for case in cases() {
        let (old_log, events) = (case.old.log(), case.old.events());
        let ended = ended_sessions(&events, &case.scope);
        // Each value is in the events of one command.
        let removed = marks(
            ended
                .iter()
                .map(|position| &old_log[*position as usize - 1]),
        );
        assert!(!removed.is_empty());
        let new = case.rewrite();
        assert!(!new.path().join("scratch").exists());
        new.run(|state| archive(state, case.life.now_ms));
        let rows = new
            .read()
            .with_view(|view| Vec::from_iter(view.row_bytes().map(|row| row.unwrap().value)));
        let (log, files) = (new.log(), new.files());
        let left = marks(log.iter().chain(&rows).chain(files.values()));
        assert!(left.is_disjoint(&removed));
    }
}

#[tokio::test]
async fn the_result_verifies_restores_and_can_be_rewritten_again() {
    for mut case in cases() {
        let new = case.rewrite();
        new.verify(Some(&case.old)).await.unwrap();
        let record = new.history().removals.remove(0);
        let backup = Place::backup(&new.log(), &new.history());
        let middle = case
            .life
            .random
            .random_range(record.position..=record.old_size);
        for (source, position) in [(&new, record.position), (&backup, middle)] {
            let earlier = source.restore(Some(position), None).unwrap().0;
            let ordinary = case.old.restore(Some(position), None).unwrap().0;
            assert_eq!(earlier.rows(), ordinary.rows(), "{position}");
            assert_eq!(earlier.history().removals, std::slice::from_ref(&record));
            assert!(earlier.read().head().machine_version >= REMOVALS_SINCE);
            earlier.verify(None).await.unwrap();
        }
        let error = backup
            .restore(Some(record.position / 2), None)
            .err()
            .unwrap();
        assert!(error.to_string().contains("was removed"), "{error}");

        new.run(|state| case.life.run(state, 200));
        let source = Place::backup(&new.log(), &new.history());
        let scope = Scope {
            before_ms: case.life.now_ms,
            ..Scope::default()
        };
        let (second, restored) = source.restore(None, Some(scope)).unwrap();
        assert_eq!(
            (restored.removals.len(), &restored.removals[0]),
            (2, &record)
        );
        assert_eq!(second.rows(), source.restore(None, None).unwrap().0.rows());
        second.verify(Some(&source)).await.unwrap();
        let first_source = Place::backup(&case.old.log(), &case.old.history());
        assert!(second.verify(Some(&first_source)).await.is_err());

        // Law 6: old nodes are fenced, and the key directory's owners and erasures still count.
        let [first, between, last] = [&case.old, &new, &second].map(Place::history);
        assert!(
            between.ranked().replaces(&first.ranked()) && last.ranked().replaces(&between.ranked())
        );
        assert_ne!(last.beginnings[1].id, first.id());
        assert!(last.has_founding(first.founding()) && last.has_founding(between.founding()));
        let ids = [first.founding(), first.id(), between.id()];
        assert!(ids.iter().all(|id| last.descends_from(id)));
    }
}

#[tokio::test]
async fn the_verifier_rejects_every_forgery() {
    for mut case in cases() {
        let new = case.rewrite();
        let (old_log, log, events) = (case.old.log(), new.log(), new.events());
        let (history, size) = (new.history(), old_log.len());
        let source = Place::backup(&old_log, &case.old.history());
        // The forger also corrects the number of removed events in the record.
        let forge = |index: usize, bytes: Vec<u8>, more: i64| {
            let (mut log, mut history) = (log.clone(), history.clone());
            log[index] = bytes;
            history.removals[0].events = history.removals[0].events.wrapping_add_signed(more);
            let mut record = decode(&log[size]);
            if let Payload::ClusterRestored(body) = &mut record.payload {
                body.removals.clone_from(&history.removals);
            }
            log[size] = encode(record);
            Place::backup(&log, &history)
        };
        forge(0, log[0].clone(), 0)
            .verify(Some(&source))
            .await
            .unwrap();
        for _ in 0..6 {
            let index = case.life.random.random_range(0..size);
            let mut altered = events[index].clone();
            altered.principal.name.push('x');
            let swapped = match is_removed(&events[index]) {
                true => forge(index, old_log[index].clone(), -1),
                false => forge(index, removed_event(&events[index]), 1),
            };
            for forged in [forge(index, encode(altered), 0), swapped] {
                let fault = forged.verify(Some(&source)).await.unwrap_err();
                let is_named = fault.starts_with(&format!("event {} ", index + 1));
                assert!(is_named || fault.contains("the record covers"), "{fault}");
            }
        }

        // Without the old log, removed events still need a record.
        let is_harmless =
            |it: &Event| matches!(it.payload, Payload::CallEnded(_)) && it.session_id.is_empty();
        let index = events.iter().position(is_harmless).unwrap();
        let uncounted = forge(index, removed_event(&events[index]), 0);
        let unrecorded = Place::backup(&log[..size], &case.old.history());
        for (forged, expected) in [(uncounted, "cover only"), (unrecorded, "no record")] {
            let fault = forged.verify(None).await.unwrap_err();
            assert!(fault.contains(expected), "{fault}");
        }
    }
}

#[test]
fn an_interrupted_rewrite_changes_no_source_and_leaves_nothing_that_starts() {
    let case = cases().next().unwrap();
    let (before, target) = (case.old.files(), Place::empty());
    let options = RestoreOptions {
        remove: Some(case.scope.clone()),
        ..RestoreOptions::default()
    };
    for allowed in 0.. {
        let mut steps = 0;
        let result = case
            .old
            .restore_into(&target, options.clone(), &mut |_, _| {
                steps += 1;
                match steps > allowed {
                    true => Err(io::Error::other("interrupted")),
                    false => Ok(()),
                }
            });
        assert!(case.old.files() == before, "the source has changed");
        assert!(!target.path().join("scratch").exists());
        if result.is_ok() {
            assert!(allowed >= 7, "{allowed}");
            break;
        }
        assert!(Identity::open_or_create(target.path(), 1, Some("c")).is_err());
        // This is what a killed process leaves.
        std::fs::create_dir_all(target.path().join("scratch/state")).unwrap();
    }
    assert_eq!(target.rows(), case.rewrite().rows());
}
