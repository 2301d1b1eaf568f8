//! After an outage of all nodes, the deadlines of sessions and global programs move. See also `laws/expiry.rs`.

use snakepit_machine::{
    Answer, Body, EndOutage, Payload, RejectionKind, Row, RowKey, Rows as _, RowsExt as _, stored,
};

use crate::support::*;

/// Time to live of the global program.
const PROGRAM_TTL_MS: u64 = 2_000;
/// End of the outage, long after all deadlines.
const END: u64 = T0 + 100 * TTL_MS;

fn end_outage(time_ms: u64) -> Body {
    Body::EndOutage(EndOutage { time_ms })
}

/// Session "s" and global program "p" were created at [`T0`], and an outage has lasted from 5 ms later until [`END`].
fn after_outage(version: Option<u32>) -> Machine {
    let mut machine = Machine::with_session("s");
    machine.version = version;
    let put = put_program("", "p", int(1), PROGRAM_TTL_MS);
    machine.run(T0, put).outcome.unwrap();
    // The leader's time continues from before the outage until this command is applied.
    let effects = machine.run(T0 + 5, end_outage(END));
    let ended = stored::OutageEnded {
        grace_max_ms: 0,
        downtime_ms: version.map_or(END - T0 - 5, |_| 0),
    };
    assert_eq!(effects.payloads(), [&Payload::OutageEnded(ended)]);
    assert_eq!(effects.events[0].time_ms, END);
    assert_eq!(machine.head().time_ms, END);
    machine
}

#[test]
fn the_rest_of_the_time_to_live_remains() {
    let machine = after_outage(None);
    let last = END + TTL_MS - 5 - 1;
    let effects = machine.clone().run(last, touch("s"));
    assert_eq!(effects.outcome, Ok(Answer::SessionTouched { valid: true }));
    let mut ended = machine.clone();
    ended
        .run(last + 1, touch("s"))
        .assert_answer(Answer::SessionTouched { valid: false });
    let expired = stored::SessionExpired {
        deadline_ms: last + 1,
    };
    let effects = ended.run(last + 1, expire("s"));
    assert_eq!(effects.payloads(), [&Payload::SessionExpired(expired)]);

    let last = END + PROGRAM_TTL_MS - 5 - 1;
    let effects = machine.clone().run(last, delete_program("", "p"));
    assert_eq!(effects.outcome, Ok(Answer::Done { existed: true }));
    let expired = stored::ProgramExpired {
        program_id: "p".into(),
        deadline_ms: last + 1,
    };
    let effects = ended.run(last + 1, expire_program("p"));
    assert_eq!(effects.payloads(), [&Payload::ProgramExpired(expired)]);
    ended.check_replay();
}

#[test]
fn a_session_that_outlives_an_outage_is_not_replaced() {
    let machine = after_outage(None);
    machine
        .clone()
        .run(END, create("s", TTL_MS))
        .assert_answer(Answer::SessionCreated { created: false });
    let refused = machine
        .clone()
        .run(END, Body::ImportSession(import("s", vec![], vec![])));
    let kind = refused.outcome.unwrap_err().kind;
    assert_eq!(kind, RejectionKind::AlreadyExists);
}

/// The leader proposes the expiry of everything that is listed as due. What still exists must not stay at the front of the
/// list.
#[test]
fn earlier_versions_move_a_deadline_with_a_use() {
    let mut machine = after_outage(Some(14));
    let now = END + 10;
    let effects = machine.run(now, expire("s"));
    let not_expired = Answer::SessionDeleted {
        existed: false,
        resources: 0,
    };
    assert_eq!(effects.outcome, Ok(not_expired));
    assert_eq!(
        effects.payloads(),
        [&Payload::SessionTouched(stored::SessionTouched {})]
    );
    let effects = machine.run(now, expire_program("p"));
    assert_eq!(effects.outcome, Ok(Answer::Done { existed: false }));
    let renewed = stored::ProgramRenewed {
        program_id: "p".into(),
    };
    assert_eq!(effects.payloads(), [&Payload::ProgramRenewed(renewed)]);
    let deadlines: Vec<_> = machine
        .keys()
        .into_iter()
        .filter(|key| matches!(key, RowKey::Deadline(..) | RowKey::ProgramDeadline(..)))
        .collect();
    assert_eq!(
        deadlines,
        [
            RowKey::Deadline(now + TTL_MS, "s".into()),
            RowKey::ProgramDeadline(now + PROGRAM_TTL_MS, "p".into()),
        ]
    );
    assert!(machine.run(now, expire("s")).events.is_empty());
    assert!(machine.run(now, expire_program("p")).events.is_empty());
    machine.check_replay();
}

#[test]
fn an_outage_without_sessions_and_programs_is_not_recorded() {
    let mut machine = Machine::default();
    machine
        .run(T0, end_outage(END))
        .assert_answer(Answer::Done { existed: true });
    assert_eq!(machine.rows.outages().unwrap(), Default::default());
}

#[test]
fn earlier_versions_ignore_the_cap_and_keep_their_row() {
    let mut machine = Machine::with_session("s");
    (machine.version, machine.limits.outage_grace_max_ms) = (Some(14), 1);
    machine.accept(T0, end_outage(END));
    let row = machine.rows.get(&RowKey::OutageEnd).unwrap();
    assert_eq!(row, Some(Row::OutageEnd(END)));
}

#[test]
fn the_end_of_an_outage_counts_once_if_it_is_proposed_twice() {
    let mut machine = after_outage(None);
    assert_eq!(machine.run(T0 + 6, end_outage(END)).events, []);
}
