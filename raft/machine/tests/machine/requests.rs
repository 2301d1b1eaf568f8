//! Repeated requests: they get the answer to the first attempt and change nothing.

use std::collections::BTreeSet;

use snakepit_machine::evolve::{
    REQUESTS_KEPT_MAX, REQUESTS_KEPT_MIN, REQUESTS_KEPT_MS, SHORT_EPOCH_MS,
};
use snakepit_machine::{
    Answer, Body, DeleteSession, HeadRow, Kept, MemoryRows, RejectionKind, Row, RowKey, RowPrefix,
    Rows, RowsExt, RowsMut, SessionRow,
};

use crate::support::*;

fn request_key(session_id: &str, epoch: u64, request_id: &str) -> RowKey {
    RowKey::Request(session_id.into(), epoch, request_id.into())
}

fn current_epoch(epoch: u64, count: u64, began_ms: u64) -> Kept {
    Kept {
        epoch,
        count,
        began_ms,
    }
}

fn answer_row(answer: &Answer) -> Option<Row> {
    Some(Row::Request(answer.clone()))
}

/// The number of stored answers in each epoch.
fn epochs(rows: &MemoryRows, session_id: &str) -> Vec<(u64, u64)> {
    let mut counts: Vec<(u64, u64)> = Vec::new();
    for (key, _) in rows.iter() {
        match key {
            RowKey::Request(id, epoch, _) if id == session_id => match counts.last_mut() {
                Some((last, count)) if last == epoch => *count += 1,
                _ => counts.push((*epoch, 1)),
            },
            _ => {}
        }
    }
    counts
}

#[test]
fn the_answer_is_stored_with_the_last_event() {
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "a", 1);
    machine.register(T0, "s", "b", 1);
    let body = set("s", true, vec![update("a", int(2)), update("b", int(2))]);
    let effects = machine.request(T0 + 5, "r", body);
    let answer = effects.outcome.clone().unwrap();
    assert_eq!(effects.events[0].answer, None);
    assert_eq!(effects.events[1].answer, Some(answer.clone()));
    assert!(
        effects
            .events
            .iter()
            .all(|event| event.cause.request_id == "r")
    );
    let [a, b] = ["a", "b"].map(|name| machine.variable("s", name));
    assert_eq!(
        effects.changes,
        row_changes(vec![
            head(5, T0 + 5, 1),
            session_row(SessionRow {
                revision: 5,
                variables: 2,
                updates: 4,
                answers: current_epoch(0, 1, T0 + 5),
                ..new_session("s", T0)
            }),
            variable_row("s", a),
            variable_row("s", b),
            (request_key("s", 0, "r"), answer_row(&answer)),
        ])
    );
}

#[test]
fn every_repeated_command_gets_the_first_answer() {
    let mut machine = Machine::default();
    let commands = [
        create("s", TTL_MS),
        register("s", "v", "integer", int(1)),
        register("s", "v", "integer", int(1)),
        set("s", true, vec![update_at("v", int(2), 2)]),
        delete_variable("s", "v"),
    ];
    for (number, body) in commands.iter().enumerate() {
        let request_id = format!("r{number}");
        let first = machine.request(T0, &request_id, body.clone());
        assert_eq!(first.events.len(), 1);
        machine
            .request(T0 + 1, &request_id, body.clone())
            .assert_answer(first.outcome.unwrap());
    }
    // The answers stay the same after the state has changed: v and its versions are deleted.
    for (number, body) in commands.iter().enumerate() {
        let effects = machine.request(T0 + TTL_MS - 1, &format!("r{number}"), body.clone());
        assert!(effects.outcome.is_ok() && effects.events.is_empty());
    }
    let touched = machine.request(T0 + TTL_MS / 2, "touch", touch("s"));
    assert_eq!(touched.events.len(), 1);
    machine
        .request(T0 + TTL_MS, "touch", touch("s"))
        .assert_answer(Answer::SessionTouched { valid: true });
}

#[test]
fn a_repeated_partial_batch_gets_the_first_answer() {
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "a", 1);
    let body = || {
        set(
            "s",
            false,
            vec![update("a", int(2)), update("late", int(2))],
        )
    };
    let first = machine.request(T0, "r", body());
    assert_eq!(first.events.len(), 1);
    // The rejected update stays rejected for this request, even though it would succeed now.
    machine.register(T0, "s", "late", 1).outcome.unwrap();
    let Ok(Answer::VariablesSet {
        versions,
        mut refused,
    }) = first.outcome
    else {
        panic!("it was applied")
    };
    // Messages are not stored.
    refused.get_mut("late").unwrap().message.clear();
    machine
        .request(T0, "r", body())
        .assert_answer(Answer::VariablesSet { versions, refused });
    assert_eq!(machine.variable("s", "late").version, 1);
}

#[test]
fn a_repeated_request_without_effect_is_decided_again() {
    let mut machine = Machine::with_session("s");
    let body = || set("s", true, vec![update("v", int(2))]);
    assert!(machine.request(T0, "r", body()).events.is_empty());
    assert!(
        machine
            .request(T0, "q", register("s", "v", "integer", text("x")))
            .outcome
            .is_err()
    );
    assert!(
        machine
            .request(T0, "q", register("s", "v", "integer", int(1)))
            .outcome
            .is_ok()
    );
    assert_eq!(machine.request(T0, "r", body()).events.len(), 1);
}

#[test]
fn request_ids_are_separate_for_each_session() {
    let mut machine = Machine::default();
    for session in ["a", "b", "ab"] {
        assert_eq!(
            machine
                .request(T0, "r", create(session, TTL_MS))
                .events
                .len(),
            1
        );
        let body = register(session, "v", "integer", int(1));
        assert_eq!(machine.request(T0, "q", body).events.len(), 1);
    }
    for session in ["a", "b", "ab"] {
        assert_eq!(machine.request(T0, "x", delete(session)).events.len(), 1);
    }
    // Session id and request id are stored unambiguously: "a" + "bx" is not "ab" + "x".
    machine.run(T0, create("a", TTL_MS)).outcome.unwrap();
    assert_eq!(machine.request(T0, "bx", delete("a")).events.len(), 1);
}

#[test]
fn the_answer_to_a_deletion_outlives_the_session() {
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "v", 1);
    let effects = machine.request(T0 + 5, "r", delete("s"));
    let answer = Answer::SessionDeleted {
        existed: true,
        resources: 1,
    };
    assert_eq!(effects.outcome, Ok(answer.clone()));
    let row = HeadRow {
        position: 3,
        time_ms: T0 + 5,
        answers: current_epoch(0, 1, T0 + 5),
        ..HeadRow::default()
    };
    let mut changes = row_changes(vec![
        (RowKey::Head, Some(Row::Head(row))),
        (session_key("s"), None),
        no_deadline(T0 + TTL_MS, "s"),
        (request_key("", 0, "1:sr"), answer_row(&answer)),
    ]);
    changes.cleared = cleared_prefixes("s");
    assert_eq!(effects.changes, changes);

    machine
        .request(T0 + 6, "r", delete("s"))
        .assert_answer(answer.clone());
    // A late retry does not delete a new session with the same id.
    machine.run(T0 + 7, create("s", TTL_MS)).outcome.unwrap();
    machine
        .request(T0 + 8, "r", delete("s"))
        .assert_answer(answer);
    assert_eq!(machine.session("s").created_ms, T0 + 7);
    // A different request deletes the new session.
    let effects = machine.request(T0 + 9, "q", delete("s"));
    assert_eq!(
        effects.outcome,
        Ok(Answer::SessionDeleted {
            existed: true,
            resources: 0
        })
    );
}

#[test]
fn a_repeated_expiry_takes_effect_once() {
    let mut machine = Machine::with_session("s");
    let answer = Answer::SessionDeleted {
        existed: true,
        resources: 0,
    };
    assert_eq!(
        machine.request(T0 + TTL_MS, "r", expire("s")).outcome,
        Ok(answer.clone())
    );
    machine
        .run(T0 + TTL_MS, create("s", TTL_MS))
        .outcome
        .unwrap();
    machine
        .request(T0 + 2 * TTL_MS, "r", expire("s"))
        .assert_answer(answer);
}

#[test]
fn stored_answers_are_deleted_with_their_session() {
    let mut machine = Machine::default();
    machine
        .request(T0, "c", create("s", TTL_MS))
        .outcome
        .unwrap();
    machine
        .request(T0, "r", register("s", "v", "integer", int(1)))
        .outcome
        .unwrap();
    machine.run(T0, delete("s")).outcome.unwrap();
    // Only the answer to the creation and the mark of the session's end are left.
    let remembered = ["1:s", "1:sc"].map(|request| request_key("", 0, request));
    assert_eq!(machine.keys()[1..], remembered);
}

#[test]
fn a_repeated_request_creates_a_session_once() {
    let mut machine = Machine::default();
    let first = Answer::SessionCreated { created: true };
    let effects = machine.request(T0, "c", create("s", TTL_MS));
    let row = HeadRow {
        position: 1,
        time_ms: T0,
        sessions: 1,
        answers: current_epoch(0, 1, T0),
        ..HeadRow::default()
    };
    assert_eq!(
        effects.changes,
        row_changes(vec![
            (RowKey::Head, Some(Row::Head(row))),
            session_row(new_session("s", T0)),
            deadline(T0 + TTL_MS, "s"),
            (request_key("", 0, "1:sc"), answer_row(&first)),
        ])
    );
    machine.run(T0 + 1, delete("s")).outcome.unwrap();
    // A late retry of the creation does not create the session again.
    machine
        .request(T0 + 2, "c", create("s", TTL_MS))
        .assert_answer(first);
    assert_eq!(machine.rows.session("s").unwrap(), None);
    let effects = machine.request(T0 + 3, "d", create("s", TTL_MS));
    assert_eq!(
        effects.outcome,
        Ok(Answer::SessionCreated { created: true })
    );

    let body = || Body::ImportSession(import("t", vec![("x", exported_integer(1, &[]))], vec![]));
    let effects = machine.request(T0 + 3, "i", body());
    let first = Answer::SessionImported {
        variables: 1,
        programs: 0,
    };
    assert_eq!(effects.outcome, Ok(first.clone()));
    machine.run(T0 + 4, delete("t")).outcome.unwrap();
    machine.request(T0 + 5, "i", body()).assert_answer(first);
}

#[test]
fn answers_for_global_programs_are_separate_from_sessions() {
    let mut machine = Machine::with_session("s");
    let effects = machine.request(T0, "r", put_program("", "p", int(1), TTL_MS));
    let first = Answer::ProgramPut { version: 1 };
    assert_eq!(effects.outcome, Ok(first.clone()));
    assert_eq!(
        machine.rows.get(&request_key("", 0, "0:r")).unwrap(),
        answer_row(&first)
    );
    machine
        .request(T0, "r", put_program("", "p", int(2), TTL_MS))
        .assert_answer(first);
    let in_session = machine.request(T0, "r", put_program("s", "p", int(2), 0));
    assert_eq!(in_session.events.len(), 1);
    assert_eq!(epochs(&machine.rows, "s"), [(0, 1)]);
}

/// Run `count` requests with new ids, each with one event.
fn run_requests(machine: &mut Machine, from: u64, count: u64, time_ms: u64) {
    for number in from..from + count {
        let body = set("s", true, vec![update("v", int(0))]);
        let effects = machine.request(time_ms, &format!("r{number}"), body);
        assert_eq!(effects.events.len(), 1);
    }
}

fn is_stored(machine: &Machine, number: u64, time_ms: u64) -> bool {
    let body = set("s", true, vec![update("v", int(0))]);
    let effects = machine
        .clone()
        .request(time_ms, &format!("r{number}"), body);
    effects.events.is_empty()
}

fn with_variable() -> Machine {
    let mut machine = Machine::default();
    machine
        .run(T0, create("s", 10 * REQUESTS_KEPT_MS))
        .outcome
        .unwrap();
    machine.register(T0, "s", "v", 0).outcome.unwrap();
    machine
}

#[test]
fn earlier_versions_end_a_full_epoch_after_ten_minutes() {
    for (version, epoch) in [(Some(17), 1), (None, 0)] {
        let mut machine = with_variable();
        machine.version = version;
        run_requests(&mut machine, 0, REQUESTS_KEPT_MIN, T0);
        run_requests(&mut machine, REQUESTS_KEPT_MIN, 1, T0 + SHORT_EPOCH_MS + 1);
        assert_eq!(machine.session("s").answers.epoch, epoch);
        // Only the event that would have ended the epoch is marked.
        let marked = machine.events.iter().filter(|it| it.cause.keeps_answers);
        assert_eq!(marked.count(), usize::from(version.is_none()));
        machine.check_replay();
    }
}

#[test]
fn a_full_epoch_ends_only_after_a_day() {
    let mut machine = with_variable();
    let many = REQUESTS_KEPT_MIN + 300;
    run_requests(&mut machine, 0, many, T0);
    // Exactly a day after the first answer.
    run_requests(&mut machine, many, 1, T0 + REQUESTS_KEPT_MS);
    assert_eq!(machine.session("s").answers, current_epoch(0, many + 1, T0));
    assert_eq!(epochs(&machine.rows, "s"), [(0, many + 1)]);
    let later = T0 + REQUESTS_KEPT_MS + 1;
    run_requests(&mut machine, many + 1, 1, later);
    assert_eq!(machine.session("s").answers, current_epoch(1, 1, later));
    assert_eq!(epochs(&machine.rows, "s"), [(0, many + 1), (1, 1)]);
    // Both epochs are searched.
    assert!(is_stored(&machine, 0, later) && is_stored(&machine, many + 1, later));
    machine.check_replay();
}

#[test]
fn an_old_epoch_ends_only_with_1024_answers() {
    let mut machine = with_variable();
    run_requests(&mut machine, 0, REQUESTS_KEPT_MIN - 1, T0);
    let later = T0 + 2 * REQUESTS_KEPT_MS;
    run_requests(&mut machine, REQUESTS_KEPT_MIN - 1, 1, later);
    let full = current_epoch(0, REQUESTS_KEPT_MIN, T0);
    assert_eq!(machine.session("s").answers, full);
    run_requests(&mut machine, REQUESTS_KEPT_MIN, 1, later);
    assert_eq!(machine.session("s").answers, current_epoch(1, 1, later));
    assert_eq!(epochs(&machine.rows, "s"), [(0, REQUESTS_KEPT_MIN), (1, 1)]);
    assert!(is_stored(&machine, 0, later));
}

#[test]
fn an_epoch_is_deleted_when_the_next_one_ends() {
    let mut machine = with_variable();
    let min = REQUESTS_KEPT_MIN;
    run_requests(&mut machine, 0, min, T0);
    let second = T0 + REQUESTS_KEPT_MS + 1;
    run_requests(&mut machine, min, min, second);
    // For the last answer of the first epoch: 1,024 answers and a day later, it is still stored.
    let last = second + REQUESTS_KEPT_MS;
    assert!(is_stored(&machine, min - 1, last));
    assert_eq!(epochs(&machine.rows, "s"), [(0, min), (1, min)]);
    let body = set("s", true, vec![update("v", int(0))]);
    let effects = machine.request(last + 1, "new", body);
    assert_eq!(
        effects.changes.cleared,
        BTreeSet::from([RowPrefix::RequestEpoch("s".into(), 0)])
    );
    assert_eq!(machine.session("s").answers, current_epoch(2, 1, last + 1));
    assert_eq!(epochs(&machine.rows, "s"), [(1, min), (2, 1)]);
    assert!(
        !is_stored(&machine, min - 1, last + 1),
        "its answer was dropped"
    );
    assert!(is_stored(&machine, min, last + 1));
    machine.check_replay();
}

#[test]
fn answers_are_stored_for_a_day_and_1024_requests() {
    let mut machine = with_variable();
    let (mut number, mut time) = (0, T0);
    let mut times: Vec<u64> = Vec::new();
    // Alternate bursts and pauses. Only answers that are old and followed by enough others may be deleted.
    for (count, pause_hours) in [(700, 16), (400, 12), (1, 48), (1_500, 0)]
        .into_iter()
        .cycle()
        .take(9)
    {
        run_requests(&mut machine, number, count, time);
        times.extend((0..count).map(|_| time));
        number += count;
        let stored: u64 = epochs(&machine.rows, "s").iter().map(|(_, n)| n).sum();
        if let Some(last_deleted) = (number - stored).checked_sub(1) {
            assert!(stored >= REQUESTS_KEPT_MIN);
            let stored_at = times[usize::try_from(last_deleted).unwrap()];
            assert!(time - stored_at > REQUESTS_KEPT_MS);
        }
        time += pause_hours * 3_600_000;
    }
    assert!(machine.session("s").answers.epoch > 1);
}

#[test]
fn an_epoch_ends_at_half_the_maximum_regardless_of_its_age() {
    let half = REQUESTS_KEPT_MAX / 2;
    let mut machine = with_variable();
    run_requests(&mut machine, 0, 1, T0);
    // Half a million requests would take too long, so the test sets the counter in the row.
    let full = |machine: &mut Machine, epoch: u64, count: u64| {
        let row = SessionRow {
            answers: current_epoch(epoch, count, T0),
            ..machine.session("s")
        };
        machine.rows.put(session_key("s"), Row::Session(row.into()));
    };
    full(&mut machine, 0, half - 1);
    run_requests(&mut machine, 1, 1, T0);
    assert_eq!(machine.session("s").answers, current_epoch(0, half, T0));
    run_requests(&mut machine, 2, 1, T0 + 1);
    assert_eq!(machine.session("s").answers, current_epoch(1, 1, T0 + 1));
    assert!(is_stored(&machine, 0, T0 + 1));
    full(&mut machine, 1, half);
    run_requests(&mut machine, 3, 1, T0 + 2);
    assert_eq!(machine.session("s").answers, current_epoch(2, 1, T0 + 2));
    assert_eq!(epochs(&machine.rows, "s"), [(1, 1), (2, 1)]);
    assert!(!is_stored(&machine, 0, T0 + 2));
}

#[test]
fn answers_that_outlive_sessions_use_the_same_epochs() {
    let mut machine = Machine::default();
    let end = |machine: &mut Machine, number: u64, time_ms: u64| {
        let session = format!("s{number}");
        machine
            .run(time_ms, create(&session, TTL_MS))
            .outcome
            .unwrap();
        let effects = machine.request(time_ms, "r", delete(&session));
        assert_eq!(effects.events.len(), 1);
        effects
    };
    for number in 0..REQUESTS_KEPT_MIN {
        end(&mut machine, number, T0);
    }
    end(&mut machine, REQUESTS_KEPT_MIN, T0 + REQUESTS_KEPT_MS);
    let full = current_epoch(0, REQUESTS_KEPT_MIN + 1, T0);
    assert_eq!(machine.head().answers, full);
    let later = T0 + REQUESTS_KEPT_MS + 1;
    for number in 0..REQUESTS_KEPT_MIN {
        end(&mut machine, 2_000 + number, later);
    }
    assert_eq!(
        machine.head().answers,
        current_epoch(1, REQUESTS_KEPT_MIN, later)
    );
    let last = later + REQUESTS_KEPT_MS + 1;
    let effects = end(&mut machine, 9_000, last);
    assert_eq!(machine.head().answers, current_epoch(2, 1, last));
    let mut prefixes = cleared_prefixes("s9000");
    prefixes.insert(RowPrefix::RequestEpoch(String::new(), 0));
    assert_eq!(effects.changes.cleared, prefixes);
    assert_eq!(epochs(&machine.rows, ""), [(1, REQUESTS_KEPT_MIN), (2, 1)]);
    assert_eq!(machine.head().sessions, 0);
    machine.check_replay();
}

#[test]
fn answers_that_outlive_sessions_are_not_found_through_an_empty_id() {
    let mut machine = Machine::with_session("s");
    machine
        .request(T0, "r", register("s", "v", "integer", int(1)))
        .outcome
        .unwrap();
    // No session has an empty id, so a request cannot read the answers stored under it.
    machine
        .request(T0, "1:sr", touch(""))
        .assert_answer(Answer::SessionTouched { valid: false });
    machine.request(T0, "q", delete("s")).outcome.unwrap();
    machine
        .request(T0, "1:sq", delete(""))
        .assert_answer(Answer::SessionDeleted {
            existed: false,
            resources: 0,
        });
}

/// The answer was deleted with the session, so it is unknown whether the first attempt took effect.
#[test]
fn a_retry_does_not_change_a_later_session_with_the_same_id() {
    let repeat = |machine: &mut Machine, time_ms, request_id: &str| {
        let mut command = command(request_id, register("s", "v", "integer", int(1)));
        command.origin.is_repeat = true;
        machine.step(time_ms, &command)
    };
    let lost = |effects: Effects| {
        assert!(effects.events.is_empty());
        assert_eq!(effects.outcome.unwrap_err().kind, RejectionKind::Lost);
    };
    for expires in [false, true] {
        let mut machine = Machine::with_session("s");
        machine
            .request(T0, "r", register("s", "v", "integer", int(1)))
            .outcome
            .unwrap();
        let (end, time_ms) = match expires {
            true => (expire("s"), T0 + TTL_MS),
            false => (delete("s"), T0 + 1),
        };
        assert_eq!(machine.run(time_ms, end).events.len(), 1);
        lost(repeat(&mut machine, T0 + TTL_MS, "r"));
        machine
            .run(T0 + TTL_MS, create("s", TTL_MS))
            .outcome
            .unwrap();
        lost(repeat(&mut machine, T0 + TTL_MS, "r"));
        // A first attempt takes effect.
        let first = machine.request(T0 + TTL_MS, "q", register("s", "v", "integer", int(1)));
        assert_eq!(first.events.len(), 1);
    }
    // A session without stored answers leaves no mark when it ends.
    let mut machine = Machine::with_session("s");
    machine.run(T0, delete("s")).outcome.unwrap();
    machine.run(T0, create("s", TTL_MS)).outcome.unwrap();
    assert_eq!(repeat(&mut machine, T0, "r").events.len(), 1);
}

#[test]
fn a_session_that_ends_twice_is_marked_once() {
    let mut machine = Machine::default();
    for (time_ms, requests) in [(T0, ["a", "b", "c"]), (T0 + 10, ["d", "e", "f"])] {
        let [create_id, register_id, delete_id] = requests;
        machine.request(time_ms, create_id, create("s", TTL_MS));
        machine.request(time_ms, register_id, register("s", "v", "integer", int(1)));
        let deleted = machine.request(
            time_ms,
            delete_id,
            Body::DeleteSession(DeleteSession {
                session_id: "s".into(),
                force: false,
            }),
        );
        deleted.outcome.unwrap();
    }
    // Two creations, two deletions, and the mark.
    assert_eq!(machine.head().answers.count, 5);
}

#[test]
fn a_personal_id_is_found_after_the_answer_to_the_plain_id_has_ended() {
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "x", 0).outcome.unwrap();
    let write = || set("s", true, vec![update("x", int(1))]);
    let personal = command("r", write()).origin.personal_request_id();
    let mut session = machine.session("s");
    session.answers.epoch = 2;
    let row = snakepit_machine::Row::Session(session.into());
    snakepit_machine::RowsMut::put(&mut machine.rows, RowKey::Session("s".into()), row);
    let first = machine.request(T0, &personal, write());
    let again = machine.request(T0, "r", write());
    assert_eq!((again.outcome, again.events.len()), (first.outcome, 0));
}
