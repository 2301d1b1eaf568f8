//! Journaling tool calls.

use snakepit_machine::evolve::{REQUESTS_KEPT_MIN, REQUESTS_KEPT_MS};
use snakepit_machine::{
    Answer, Body, CALL_EXTRA_BYTES_MAX, CALL_OUTCOMES, CALL_READS_MAX, CHUNKS_PER_BATCH_MAX,
    CallReads, CallRecord, EndCall, HeadRow, HoldCallKey, Payload, PutChunks, RECORDED_CALLS_MAX,
    RECORDED_READS_MAX, RejectionKind, Row, RowKey, SessionRow, StartCall, stored,
};

use crate::support::*;

fn start_answer(position: u64) -> Answer {
    Answer::CallStarted {
        call_id: "c".into(),
        node: 3,
        position,
    }
}

fn end_answer(position: u64) -> Answer {
    Answer::CallEnded {
        outcome: "ok".into(),
        result: b"result".to_vec(),
        position,
    }
}

fn chunks_answer(position: u64) -> Answer {
    Answer::CallChunksPut {
        position,
        first: 3,
        count: 2,
    }
}

fn start_payload() -> Payload {
    Payload::CallStarted(stored::CallStarted {
        of_session: "s".into(),
        call_id: "c".into(),
        pool: "p".into(),
        tool: "train".into(),
        tool_version: "1.2".into(),
        idempotency_key: "key".into(),
        arguments: b"arguments".to_vec(),
        arguments_digest: vec![1; 32],
        deadline_ms: 30_000,
        attempt: 1,
    })
}

fn end_payload() -> Payload {
    Payload::CallEnded(stored::CallEnded {
        of_session: "s".into(),
        call_id: "c".into(),
        pool: "p".into(),
        tool: "train".into(),
        worker: "w".into(),
        node: 2,
        outcome: "ok".into(),
        error_type: String::new(),
        result: b"result".to_vec(),
        result_digest: vec![2; 32],
        duration_us: 70_000,
        queued_us: 300,
        chunks: 5,
        attempts: 1,
        idempotency_key: "key".into(),
        reads: call_reads(2).noted,
        reads_left_out: call_reads(2).left_out,
        ..Default::default()
    })
}

fn chunks_payload() -> Payload {
    Payload::CallChunksPut(stored::CallChunksPut {
        of_session: "s".into(),
        call_id: "c".into(),
        batch: 1,
        first: 3,
        chunks: vec![b"three".to_vec(), Vec::new()],
    })
}

/// The commands of one call, with their answers and events. The first event has this position.
fn call_commands(session_id: &str, position: u64) -> [(Body, Answer, Payload); 3] {
    [
        (
            Body::StartCall(call_start(session_id, "c")),
            start_answer(position),
            start_payload(),
        ),
        (
            Body::PutChunks(call_chunks(session_id, "c")),
            chunks_answer(position + 1),
            chunks_payload(),
        ),
        (
            Body::EndCall(call_end(session_id, "c")),
            end_answer(position + 2),
            end_payload(),
        ),
    ]
}

#[test]
fn a_call_adds_only_events_to_its_session() {
    let mut machine = Machine::with_session("s");
    for (number, (body, answer, payload)) in (2..).zip(call_commands("s", 2)) {
        let effects = machine.run(T0 + 5, body);
        assert_eq!(
            effects,
            Effects {
                outcome: Ok(answer),
                events: vec![event((number, number, number), "s", T0 + 5, None, payload)],
                changes: row_changes(vec![
                    head(number, T0 + 5, 1),
                    session_row(SessionRow {
                        revision: number,
                        ..new_session("s", T0)
                    }),
                ]),
            }
        );
    }
    machine.check_replay();
}

#[test]
fn a_call_without_a_session_changes_none() {
    let mut machine = Machine::default();
    for (number, (body, answer, payload)) in (1..).zip(call_commands("", 1)) {
        let effects = machine.run(T0, body);
        let row = HeadRow {
            position: number,
            time_ms: T0,
            revision: number,
            ..HeadRow::default()
        };
        assert_eq!(
            effects,
            Effects {
                outcome: Ok(answer),
                events: vec![event((number, number, number), "", T0, None, payload)],
                changes: row_changes(vec![(RowKey::Head, Some(Row::Head(row)))]),
            }
        );
    }
    machine.check_replay();
}

#[test]
fn recorded_calls_make_one_event_without_a_session() {
    let mut machine = Machine::with_session("s");
    let calls = vec![call_record("c"), call_record("d")];
    let effects = machine.run(T0 + 5, record(calls.clone()));
    let row = HeadRow {
        position: 2,
        time_ms: T0 + 5,
        sessions: 1,
        revision: 1,
        ..HeadRow::default()
    };
    assert_eq!(
        effects,
        Effects {
            outcome: Ok(Answer::Done { existed: true }),
            events: vec![event(
                (2, 1, 2),
                "",
                T0 + 5,
                None,
                Payload::CallsRecorded(stored::CallsRecorded { calls })
            )],
            changes: row_changes(vec![(RowKey::Head, Some(Row::Head(row)))]),
        }
    );
    machine
        .run(T0 + 5, record(vec![]))
        .assert_answer(Answer::Done { existed: true });
    machine.check_replay();
}

#[test]
fn a_repeated_call_gets_the_first_answer() {
    for session_id in ["s", ""] {
        let mut machine = Machine::with_session("s");
        for (number, (body, answer, _)) in call_commands(session_id, 2).into_iter().enumerate() {
            let request_id = format!("r{number}");
            let effects = machine.request(T0, &request_id, body.clone());
            assert_eq!(effects.outcome, Ok(answer.clone()));
            assert_eq!(effects.events[0].answer, Some(answer.clone()));
            machine
                .request(T0 + 1, &request_id, body)
                .assert_answer(answer);
        }
        // A retry from another node and with another call id gets the answer to the first attempt.
        let mut retry = command("r0", Body::StartCall(call_start(session_id, "other")));
        retry.origin.node = 9;
        machine.step(T0 + 2, &retry).assert_answer(start_answer(2));
        let mut other = call_end(session_id, "other");
        other.outcome = "lost".into();
        machine
            .request(T0 + 2, "r2", Body::EndCall(other))
            .assert_answer(end_answer(4));
        machine
            .request(T0, "r", record(vec![call_record("c")]))
            .outcome
            .unwrap();
        machine
            .request(T0, "r", record(vec![call_record("d")]))
            .assert_answer(Answer::Done { existed: true });
        machine.check_replay();
    }
}

#[test]
fn a_call_extends_its_session() {
    let mut machine = Machine::with_session("s");
    let later = T0 + TTL_MS / 2;
    machine
        .run(later, Body::StartCall(call_start("s", "c")))
        .outcome
        .unwrap();
    assert_eq!(machine.session("s").touched_ms, later);
    // An event without a session extends none, even if the call names one.
    machine
        .run(T0 + TTL_MS, Body::EndCall(call_end("", "c")))
        .outcome
        .unwrap();
    assert_eq!(machine.session("s").touched_ms, later);
    machine.check_replay();
}

#[test]
fn calls_need_an_existing_session() {
    for (body, _, _) in call_commands("t", 2) {
        Machine::with_session("s")
            .run(T0, body)
            .assert_rejected(RejectionKind::NotFound, "Session not found: t");
    }
    for (body, _, _) in call_commands("s", 2) {
        Machine::with_session("s")
            .run(T0 + TTL_MS, body)
            .assert_rejected(RejectionKind::NotFound, "Session not found: s");
    }
}

#[test]
fn names_are_bounded() {
    let longest = || "n".repeat(256);
    let longer = || "n".repeat(257);
    let mut machine = Machine::default();
    let full = Body::StartCall(StartCall {
        of_session: longest(),
        pool: longest(),
        tool: longest(),
        tool_version: longest(),
        idempotency_key: longest(),
        ..call_start("", &longest())
    });
    machine.run(T0, full).outcome.unwrap();
    let record_of = |call: CallRecord| record(vec![call_record("good"), call]);
    for (field, body) in [
        ("call_id", Body::StartCall(call_start("", ""))),
        ("call_id", Body::EndCall(call_end("", ""))),
        ("call_id", Body::PutChunks(call_chunks("", ""))),
        ("call_id", record_of(call_record(""))),
        (
            "tool",
            Body::StartCall(StartCall {
                tool: String::new(),
                ..call_start("", "c")
            }),
        ),
        (
            "tool",
            Body::EndCall(EndCall {
                tool: String::new(),
                ..call_end("", "c")
            }),
        ),
        (
            "tool",
            record_of(CallRecord {
                tool: String::new(),
                ..call_record("c")
            }),
        ),
    ] {
        let message = format!("{field} is empty; hint: give 1 to 256 bytes");
        machine
            .run(T0, body)
            .assert_rejected(RejectionKind::Invalid, &message);
    }
    for (field, body) in [
        ("call_id", Body::StartCall(call_start("", &longer()))),
        (
            "tool",
            Body::StartCall(StartCall {
                tool: longer(),
                ..call_start("", "c")
            }),
        ),
        (
            "of_session",
            Body::StartCall(StartCall {
                of_session: longer(),
                ..call_start("", "c")
            }),
        ),
        (
            "pool",
            Body::StartCall(StartCall {
                pool: longer(),
                ..call_start("", "c")
            }),
        ),
        (
            "tool_version",
            Body::StartCall(StartCall {
                tool_version: longer(),
                ..call_start("", "c")
            }),
        ),
        (
            "idempotency_key",
            Body::StartCall(StartCall {
                idempotency_key: longer(),
                ..call_start("", "c")
            }),
        ),
        (
            "worker",
            Body::EndCall(EndCall {
                worker: longer(),
                ..call_end("", "c")
            }),
        ),
        (
            "of_session",
            Body::PutChunks(PutChunks {
                of_session: longer(),
                ..call_chunks("", "c")
            }),
        ),
        (
            "session_id",
            record_of(CallRecord {
                session_id: longer(),
                ..call_record("c")
            }),
        ),
        (
            "principal",
            record_of(CallRecord {
                principal: longer(),
                ..call_record("c")
            }),
        ),
        (
            "request_id",
            record_of(CallRecord {
                request_id: longer(),
                ..call_record("c")
            }),
        ),
    ] {
        let message = format!("{field} has 257 bytes, the limit is 256; hint: shorten it");
        machine
            .run(T0, body)
            .assert_rejected(RejectionKind::Invalid, &message);
    }
}

#[test]
fn reads_are_bounded() {
    let record_with = |reads: CallReads| CallRecord {
        reads: reads.noted,
        reads_left_out: reads.left_out,
        ..call_record("c")
    };
    let mut machine = Machine::default();
    let max_reads = call_reads(CALL_READS_MAX as u64);
    let end = |reads: CallReads| {
        Body::EndCall(EndCall {
            reads,
            ..call_end("", "c")
        })
    };
    machine.run(T0, end(max_reads.clone())).outcome.unwrap();
    let full = RECORDED_READS_MAX / CALL_READS_MAX;
    let calls = vec![record_with(max_reads.clone()); full];
    machine.run(T0, record(calls.clone())).outcome.unwrap();
    let too_many_calls = [calls, vec![record_with(call_reads(1))]].concat();
    machine.run(T0, record(too_many_calls)).assert_rejected(
        RejectionKind::Invalid,
        "the record has 8193 reads, the limit is 8192; hint: record fewer calls at once",
    );
    let too_many_reads = call_reads(CALL_READS_MAX as u64 + 1);
    for body in [
        end(too_many_reads.clone()),
        record(vec![record_with(too_many_reads)]),
    ] {
        machine.run(T0, body).assert_rejected(
            RejectionKind::Invalid,
            "the call has 257 reads, the limit is 256; hint: count the others in left_out",
        );
    }
    let mut unnamed = call_reads(1);
    unnamed.noted[0].name.clear();
    for body in [end(unnamed.clone()), record(vec![record_with(unnamed)])] {
        machine.run(T0, body).assert_rejected(
            RejectionKind::Invalid,
            "reads.name is empty; hint: give 1 to 256 bytes",
        );
    }
}

#[test]
fn only_known_call_outcomes_are_accepted() {
    let mut machine = Machine::default();
    for outcome in CALL_OUTCOMES {
        let body = EndCall {
            outcome: outcome.into(),
            error_type: "e".repeat(1_024),
            ..call_end("", "c")
        };
        machine.run(T0, Body::EndCall(body)).outcome.unwrap();
    }
    let unknown = || "done".to_owned();
    let bodies = [
        Body::EndCall(EndCall {
            outcome: unknown(),
            ..call_end("", "c")
        }),
        record(vec![CallRecord {
            outcome: unknown(),
            ..call_record("c")
        }]),
    ];
    for body in bodies {
        machine.run(T0, body).assert_rejected(
            RejectionKind::Invalid,
            "\"done\" is not a valid call outcome; hint: use one of ok, raised, lost, cancelled, deadline, refused",
        );
    }
    let body = EndCall {
        error_type: "e".repeat(1_025),
        ..call_end("", "c")
    };
    machine.run(T0, Body::EndCall(body)).assert_rejected(
        RejectionKind::Invalid,
        "error_type has 1025 bytes, the limit is 1024; hint: shorten it",
    );
}

#[test]
fn digests_have_32_bytes_or_none() {
    let mut machine = Machine::default();
    let start = |bytes| {
        Body::StartCall(StartCall {
            arguments_digest: vec![0; bytes],
            ..call_start("", "c")
        })
    };
    machine.run(T0, start(0)).outcome.unwrap();
    for bytes in [31, 33] {
        let end = EndCall {
            result_digest: vec![0; bytes],
            ..call_end("", "c")
        };
        let recorded = CallRecord {
            result_digest: vec![0; bytes],
            ..call_record("c")
        };
        for (field, body) in [
            ("arguments_digest", start(bytes)),
            ("result_digest", Body::EndCall(end)),
            ("result_digest", record(vec![recorded])),
        ] {
            let message = format!("{field} has {bytes} bytes; hint: give 32 or none");
            machine
                .run(T0, body)
                .assert_rejected(RejectionKind::Invalid, &message);
        }
    }
}

#[test]
fn sizes_and_counts_are_exact() {
    let mut machine = Machine::default();
    machine.limits.value_bytes_max = 4;
    let max_bytes = usize::try_from(CALL_EXTRA_BYTES_MAX).unwrap() + 4;
    let commands_with = |bytes: usize| {
        let start = StartCall {
            arguments: vec![0; bytes],
            ..call_start("", "c")
        };
        let end = EndCall {
            result: vec![0; bytes],
            ..call_end("", "c")
        };
        let chunks = PutChunks {
            chunks: vec![vec![0; bytes - 3], vec![0; 3]],
            ..call_chunks("", "c")
        };
        [
            ("arguments", Body::StartCall(start)),
            ("result", Body::EndCall(end)),
            ("the batch of chunks", Body::PutChunks(chunks)),
        ]
    };
    for (_, body) in commands_with(max_bytes) {
        machine.run(T0, body).outcome.unwrap();
    }
    for (what, body) in commands_with(max_bytes + 1) {
        machine.run(T0, body).assert_rejected(
            RejectionKind::Invalid,
            &format!("{what} has 65541 bytes, the limit is 65540, which is value_bytes_max plus 65536; hint: send less, or raise the limit"),
        );
    }
    let chunks = |count| {
        Body::PutChunks(PutChunks {
            chunks: vec![Vec::new(); count],
            ..call_chunks("", "c")
        })
    };
    machine
        .run(T0, chunks(CHUNKS_PER_BATCH_MAX))
        .outcome
        .unwrap();
    for count in [0, CHUNKS_PER_BATCH_MAX + 1] {
        machine.run(T0, chunks(count)).assert_rejected(
            RejectionKind::Invalid,
            &format!("the batch has {count} chunks; hint: put 1 to 1024 at once"),
        );
    }
    let calls = |count| record(vec![call_record("c"); count]);
    machine.run(T0, calls(RECORDED_CALLS_MAX)).outcome.unwrap();
    machine
        .run(T0, calls(RECORDED_CALLS_MAX + 1))
        .assert_rejected(
            RejectionKind::Invalid,
            "the record has 1025 calls, the limit is 1024; hint: record fewer at once",
        );
}

/// The start of a call with an idempotency key. `key` is the request id that all calls with this key use.
fn start_with_key(machine: &mut Machine, time_ms: u64, session_id: &str, call_id: &str) -> Answer {
    let start = Body::StartCall(call_start(session_id, call_id));
    machine.request(time_ms, "key", start).outcome.unwrap()
}

fn owner(answer: &Answer) -> &str {
    match answer {
        Answer::CallStarted { call_id, .. } => call_id,
        other => panic!("{other:?}"),
    }
}

fn hold(session_id: &str, call_id: &str, released: bool) -> Body {
    Body::HoldCallKey(HoldCallKey {
        session_id: session_id.into(),
        of_session: "s".into(),
        call_id: call_id.into(),
        released,
    })
}

#[test]
fn a_running_call_holds_its_key() {
    for session_id in ["s", ""] {
        let mut machine = Machine::default();
        let create = create("s", 10 * REQUESTS_KEPT_MS);
        machine.run(T0, create).outcome.unwrap();
        let first = start_with_key(&mut machine, T0, session_id, "first");
        let mut time_ms = T0;
        let mut events = 0;
        for epoch in 0..4 {
            time_ms += REQUESTS_KEPT_MS + 1;
            for number in 0..REQUESTS_KEPT_MIN {
                let other = Body::StartCall(call_start(session_id, "other"));
                let request_id = format!("{epoch}-{number}");
                machine
                    .request(time_ms, &request_id, other)
                    .outcome
                    .unwrap();
            }
            // Only the first of these stores the answer again.
            for _ in 0..3 {
                let held = machine.request(time_ms, "key", hold(session_id, "first", false));
                assert_eq!(held.outcome, Ok(first.clone()));
                events += held.events.len();
            }
            let repeated = start_with_key(&mut machine, time_ms, session_id, "second");
            assert_eq!(repeated, first);
        }
        assert!((3..=4).contains(&events), "{events}");
        machine.check_replay();
    }
}

#[test]
fn a_released_key_is_free() {
    for session_id in ["s", ""] {
        let mut machine = Machine::with_session("s");
        start_with_key(&mut machine, T0, session_id, "first");
        let release = || hold(session_id, "first", true);
        let released = machine.request(T0, "key", release());
        assert_eq!(released.outcome, Ok(Answer::Done { existed: true }));
        let second = start_with_key(&mut machine, T0, session_id, "second");
        assert_eq!(owner(&second), "second");
        // The key of another call is not released.
        let repeated = machine.request(T0, "key", release());
        assert_eq!(repeated.outcome, Ok(Answer::Done { existed: false }));
        assert_eq!(repeated.events, []);
        let third = start_with_key(&mut machine, T0, session_id, "third");
        assert_eq!(owner(&third), "second");
        machine.check_replay();
    }
}
