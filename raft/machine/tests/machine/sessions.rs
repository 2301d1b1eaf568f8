//! Creating, deleting, touching and expiring sessions.

use snakepit_machine::{
    Answer, Body, CreateSession, ID_BYTES_MAX, Lifetime, Limits, Payload, RejectionKind, RowsExt,
    SessionConfig, SessionRow, stored,
};

use crate::support::*;

fn too_many_sessions() -> String {
    let hint = snakepit_machine::wording::FEWER_SESSIONS;
    format!("there are 2 sessions, the limit sessions_max is 2; hint: {hint}, or raise the limit")
}

#[test]
fn a_read_counts_daily_however_long_the_ttl_is() {
    const DAY_MS: u64 = 24 * 3_600_000;
    for (version, touched_ms) in [(None, T0 + DAY_MS), (Some(17), T0)] {
        let mut machine = Machine::default();
        machine.version = version;
        machine.accept(T0, create("s", 300 * DAY_MS));
        for time_ms in [T0 + DAY_MS - 1, T0 + DAY_MS, T0 + 2 * DAY_MS - 1] {
            machine.accept(time_ms, touch("s"));
        }
        assert_eq!(machine.session("s").touched_ms, touched_ms);
        assert_eq!(machine.events.len(), if version.is_none() { 2 } else { 1 });
        machine.check_replay();
    }
}

const CONFIG: SessionConfig = SessionConfig {
    enable_caching: true,
    cache_ttl_ms: 5,
    enable_telemetry: true,
};

fn created(ttl_ms: u64) -> Payload {
    Payload::SessionCreated(stored::SessionCreated {
        metadata: map(&[]),
        ttl_ms,
        enable_caching: false,
        cache_ttl_ms: 0,
        enable_telemetry: false,
        imported_from: String::new(),
        subject: String::new(),
    })
}

#[test]
fn a_new_session_makes_one_event_and_three_rows() {
    let mut machine = Machine::default();
    let body = Body::CreateSession(CreateSession {
        session_id: "s".into(),
        metadata: map(&[("k", "v")]),
        ttl_ms: TTL_MS,
        config: CONFIG,
        subject: String::new(),
    });
    let effects = machine.run(T0, body);
    assert_eq!(
        effects,
        Effects {
            outcome: Ok(Answer::SessionCreated { created: true }),
            events: vec![event(
                (1, 1, 1),
                "s",
                T0,
                None,
                Payload::SessionCreated(stored::SessionCreated {
                    metadata: map(&[("k", "v")]),
                    ttl_ms: TTL_MS,
                    enable_caching: true,
                    cache_ttl_ms: CONFIG.cache_ttl_ms,
                    enable_telemetry: true,
                    imported_from: String::new(),
                    subject: String::new()
                }),
            )],
            changes: row_changes(vec![
                head(1, T0, 1),
                session_row(SessionRow {
                    metadata: map(&[("k", "v")]),
                    config: CONFIG,
                    ..new_session("s", T0)
                }),
                deadline(T0 + TTL_MS, "s"),
            ]),
        }
    );
}

#[test]
fn creating_an_existing_session_changes_nothing() {
    let mut machine = Machine::with_session("s");
    let effects = machine.run(T0 + TTL_MS - 1, create("s", 2 * TTL_MS));
    effects.assert_answer(Answer::SessionCreated { created: false });
    assert_eq!(machine.session("s"), new_session("s", T0));
}

#[test]
fn recreating_an_expired_session_ends_the_old_one_first() {
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "v", 1);
    let time = T0 + TTL_MS;
    let effects = machine.run(time, create("s", TTL_MS));
    let mut changes = row_changes(vec![
        head(4, time, 1),
        session_row(new_session("s", time)),
        no_deadline(T0 + TTL_MS, "s"),
        deadline(time + TTL_MS, "s"),
    ]);
    changes.cleared = cleared_prefixes("s");
    assert_eq!(
        effects,
        Effects {
            outcome: Ok(Answer::SessionCreated { created: true }),
            events: vec![
                event(
                    (3, 3, 3),
                    "s",
                    time,
                    None,
                    Payload::SessionExpired(stored::SessionExpired {
                        deadline_ms: T0 + TTL_MS
                    })
                ),
                event((4, 1, 3), "s", time, None, created(TTL_MS)),
            ],
            changes,
        }
    );
    assert_eq!(machine.rows.variable("s", "v").unwrap(), None);
}

#[test]
fn an_existing_session_does_not_need_room_in_the_limit() {
    let mut machine = Machine::default();
    machine.limits.sessions_max = 2;
    machine.run(T0, create("a", TTL_MS)).outcome.unwrap();
    machine.run(T0, create("b", 2 * TTL_MS)).outcome.unwrap();
    machine
        .run(T0, create("a", TTL_MS))
        .assert_answer(Answer::SessionCreated { created: false });
    machine
        .run(T0, create("c", TTL_MS))
        .assert_rejected(RejectionKind::Exhausted, &too_many_sessions());
    // An expired session makes room only for its own replacement.
    let time = T0 + TTL_MS;
    machine.run(time, create("c", TTL_MS)).outcome.unwrap_err();
    let effects = machine.run(time, create("a", TTL_MS));
    assert_eq!(
        effects.outcome,
        Ok(Answer::SessionCreated { created: true })
    );
    assert_eq!(
        effects.payloads(),
        [
            &Payload::SessionExpired(stored::SessionExpired { deadline_ms: time }),
            &created(TTL_MS)
        ]
    );
    assert_eq!(machine.head().sessions, 2);
}

#[test]
fn a_lowered_limit_also_rejects_recreating_an_expired_session() {
    let mut machine = Machine::default();
    for id in ["a", "b", "c"] {
        machine.run(T0, create(id, TTL_MS)).outcome.unwrap();
    }
    machine.limits.sessions_max = 2;
    machine
        .run(T0 + TTL_MS, create("a", TTL_MS))
        .assert_rejected(RejectionKind::Exhausted, &too_many_sessions());
    assert_eq!(machine.head().sessions, 3);
}

#[test]
fn the_ttl_is_limited() {
    let limits = Limits::default();
    let (min, max) = (limits.ttl_min_ms, limits.ttl_max_ms);
    for ttl in [0, min - 1, max + 1, u64::MAX] {
        Machine::default()
            .run(T0, create("s", ttl))
            .assert_rejected(
                RejectionKind::Invalid,
                &format!(
                    "the ttl is {ttl} ms, it must be {min} to {max} ms; hint: change \
                 ttl_seconds, or use 0 for the default"
                ),
            );
    }
    for ttl in [min, max] {
        let mut machine = Machine::default();
        machine.run(T0, create("s", ttl)).outcome.unwrap();
        assert_eq!(machine.session("s").own_deadline_ms(), T0 + ttl);
    }
}

#[test]
fn ids_have_1_to_256_bytes() {
    Machine::default()
        .run(T0, create("", TTL_MS))
        .assert_rejected(
            RejectionKind::Invalid,
            "session_id is empty; hint: give 1 to 256 bytes",
        );
    Machine::default()
        .run(T0, create(&"x".repeat(257), TTL_MS))
        .assert_rejected(
            RejectionKind::Invalid,
            "session_id has 257 bytes, the limit is 256; hint: shorten it",
        );
    // The limit counts bytes, not characters.
    Machine::default()
        .run(T0, create(&"é".repeat(129), TTL_MS))
        .assert_rejected(
            RejectionKind::Invalid,
            "session_id has 258 bytes, the limit is 256; hint: shorten it",
        );
    let longest = "é".repeat(ID_BYTES_MAX / 2);
    Machine::default()
        .run(T0, create(&longest, TTL_MS))
        .outcome
        .unwrap();
    Machine::default()
        .run(T0, create("s", TTL_MS))
        .outcome
        .unwrap();
}

#[test]
fn texts_of_the_origin_are_limited() {
    let mut long = command(&"r".repeat(257), create("s", TTL_MS));
    Machine::default().step(T0, &long).assert_rejected(
        RejectionKind::Invalid,
        "the request id has 257 bytes, the limit is 256; hint: shorten it",
    );
    long.origin.request_id.truncate(256);
    long.origin.principal.name = "p".repeat(257);
    Machine::default().step(T0, &long).assert_rejected(
        RejectionKind::Invalid,
        "the principal has 257 bytes, the limit is 256; hint: shorten it",
    );
    long.origin.principal.name.truncate(256);
    long.origin.optimization_id = "o".repeat(257);
    Machine::default().step(T0, &long).assert_rejected(
        RejectionKind::Invalid,
        "the optimization id has 257 bytes, the limit is 256; hint: shorten it",
    );
    long.origin.optimization_id.truncate(256);
    Machine::default().step(T0, &long).outcome.unwrap();
}

#[test]
fn session_metadata_is_limited() {
    let with_metadata_bytes = |bytes: usize| {
        let metadata = map(&[("key", &"x".repeat(bytes - 3))]);
        Body::CreateSession(CreateSession {
            session_id: "s".into(),
            metadata,
            ttl_ms: TTL_MS,
            config: SessionConfig::default(),
            subject: String::new(),
        })
    };
    let limit = usize::try_from(Limits::default().metadata_bytes_max).unwrap();
    Machine::default()
        .run(T0, with_metadata_bytes(limit))
        .outcome
        .unwrap();
    Machine::default().run(T0, with_metadata_bytes(limit + 1)).assert_rejected(
        RejectionKind::Invalid,
        "metadata has 65537 bytes, the limit metadata_bytes_max is 65536; hint: store large data in variables",
    );
}

#[test]
fn a_deleted_session_leaves_no_rows() {
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "v", 1);
    machine.register(T0, "s", "w", 1);
    let effects = machine.run(T0 + 5, delete("s"));
    let mut changes = row_changes(vec![
        head(4, T0 + 5, 0),
        (session_key("s"), None),
        no_deadline(T0 + TTL_MS, "s"),
    ]);
    changes.cleared = cleared_prefixes("s");
    assert_eq!(
        effects,
        Effects {
            outcome: Ok(Answer::SessionDeleted {
                existed: true,
                resources: 2
            }),
            events: vec![event(
                (4, 4, 4),
                "s",
                T0 + 5,
                None,
                Payload::SessionDeleted(stored::SessionDeleted {})
            )],
            changes,
        }
    );
    assert_eq!(machine.keys(), [snakepit_machine::RowKey::Head]);
}

#[test]
fn deleting_a_missing_session_changes_nothing() {
    let no_session = Answer::SessionDeleted {
        existed: false,
        resources: 0,
    };
    Machine::default()
        .run(T0, delete("s"))
        .assert_answer(no_session.clone());
    Machine::with_session("s")
        .run(T0 + TTL_MS, delete("s"))
        .assert_answer(no_session);
}

#[test]
fn a_session_expires_exactly_at_its_deadline() {
    let last = T0 + TTL_MS - 1;
    let no_session = Answer::SessionDeleted {
        existed: false,
        resources: 0,
    };
    Machine::with_session("s")
        .run(last, expire("s"))
        .assert_answer(no_session.clone());
    Machine::default()
        .run(last, expire("s"))
        .assert_answer(no_session);

    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "v", 1);
    let effects = machine.run(last + 1, expire("s"));
    let mut changes = row_changes(vec![
        head(3, last + 1, 0),
        (session_key("s"), None),
        no_deadline(last + 1, "s"),
    ]);
    changes.cleared = cleared_prefixes("s");
    assert_eq!(
        effects,
        Effects {
            outcome: Ok(Answer::SessionDeleted {
                existed: true,
                resources: 1
            }),
            events: vec![event(
                (3, 3, 3),
                "s",
                last + 1,
                None,
                Payload::SessionExpired(stored::SessionExpired {
                    deadline_ms: last + 1
                }),
            )],
            changes,
        }
    );
}

#[test]
fn every_command_rejects_an_expired_session() {
    let commands = [
        register("s", "v", "integer", int(1)),
        set("s", false, vec![update("v", int(1))]),
        set("s", true, vec![]),
        delete_variable("s", "v"),
        rollback("s", "var_v_2", 1, int(1)),
        set_access("s", "v", ""),
        add_dependency("s", "v", "v", "relates"),
        remove_dependency("s", "v", "v"),
        start_optimization("s", "v", "o", 1_000),
        stop_optimization("s", "v", "", true),
        put_program("s", "p", int(1), 0),
        delete_program("s", "p"),
        register_tools("s", "w", &[]),
        set_ttl("s", 1_000),
    ];
    for body in commands {
        let mut machine = Machine::with_session("s");
        machine.register(T0, "s", "v", 1);
        let refusal = "Session not found: s";
        machine
            .run(T0 + TTL_MS, body.clone())
            .assert_rejected(RejectionKind::NotFound, refusal);
        Machine::default()
            .run(T0, body)
            .assert_rejected(RejectionKind::NotFound, refusal);
    }
    let invalid = Answer::SessionTouched { valid: false };
    Machine::with_session("s")
        .run(T0 + TTL_MS, touch("s"))
        .assert_answer(invalid.clone());
    Machine::default()
        .run(T0, touch("s"))
        .assert_answer(invalid);
}

#[test]
fn a_touch_is_recorded_after_a_tenth_of_the_ttl() {
    let mut machine = Machine::with_session("s");
    let valid = Answer::SessionTouched { valid: true };
    machine
        .run(T0 + TTL_MS / 10 - 1, touch("s"))
        .assert_answer(valid.clone());

    let time = T0 + TTL_MS / 10;
    let effects = machine.run(time, touch("s"));
    assert_eq!(
        effects,
        Effects {
            outcome: Ok(valid.clone()),
            events: vec![event(
                (2, 2, 3),
                "s",
                time,
                None,
                Payload::SessionTouched(stored::SessionTouched {})
            )],
            changes: row_changes(vec![
                head(2, time, 1),
                session_row(SessionRow {
                    touched_ms: time,
                    revision: 2,
                    ..new_session("s", T0)
                }),
                no_deadline(T0 + TTL_MS, "s"),
                deadline(time + TTL_MS, "s"),
            ]),
        }
    );
    machine.run(time, touch("s")).assert_answer(valid.clone());
    machine
        .run(time + TTL_MS / 10 - 1, touch("s"))
        .assert_answer(valid);
}

#[test]
fn another_ttl_begins_with_its_event() {
    let mut machine = Machine::with_session("s");
    let time = T0 + 5;
    let ttl_set = Payload::SessionTtlSet(stored::SessionTtlSet { ttl_ms: 60_000 });
    assert_eq!(
        machine.run(time, set_ttl("s", 60_000)),
        Effects {
            outcome: Ok(Answer::Done { existed: true }),
            events: vec![event((2, 2, 2), "s", time, None, ttl_set)],
            changes: row_changes(vec![
                head(2, time, 1),
                session_row(SessionRow {
                    ttl_ms: 60_000,
                    touched_ms: time,
                    revision: 2,
                    ..new_session("s", T0)
                }),
                no_deadline(T0 + TTL_MS, "s"),
                deadline(time + 60_000, "s"),
            ]),
        }
    );
    machine.run(time, set_ttl("s", 999)).assert_rejected(
        RejectionKind::Invalid,
        "the ttl is 999 ms, it must be 1000 to 31622400000 ms; hint: change ttl_seconds, or use 0 for the default",
    );
    machine.check_replay();
}

#[test]
fn a_touch_just_before_the_deadline_extends_the_session() {
    let mut machine = Machine::with_session("s");
    let effects = machine.run(T0 + TTL_MS - 1, touch("s"));
    assert_eq!(
        effects.payloads(),
        [&Payload::SessionTouched(stored::SessionTouched {})]
    );
    assert_eq!(machine.session("s").own_deadline_ms(), T0 + 2 * TTL_MS - 1);
    let no_session = Answer::SessionDeleted {
        existed: false,
        resources: 0,
    };
    machine
        .run(T0 + TTL_MS, expire("s"))
        .assert_answer(no_session);
}

#[test]
fn time_never_goes_back() {
    let mut machine = Machine::with_session("s");
    machine
        .run(T0 + TTL_MS / 2, create("other", TTL_MS))
        .outcome
        .unwrap();
    let effects = machine.run(1, create("third", TTL_MS));
    assert_eq!(effects.events[0].time_ms, T0 + TTL_MS / 2);
    assert_eq!(
        machine.session("third"),
        new_session("third", T0 + TTL_MS / 2)
    );

    // An earlier time does not revive a session either: the last event was made at its deadline.
    machine
        .run(T0 + TTL_MS, create("fourth", TTL_MS))
        .outcome
        .unwrap();
    machine
        .run(T0, touch("s"))
        .assert_answer(Answer::SessionTouched { valid: false });
    assert_eq!(
        machine.run(T0, expire("s")).payloads(),
        [&Payload::SessionExpired(stored::SessionExpired {
            deadline_ms: T0 + TTL_MS
        })]
    );
}

#[test]
fn deleted_resources_are_counted() {
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "v", 1);
    machine.register(T0, "s", "w", 1);
    machine
        .run(T0, put_program("s", "p", int(1), 0))
        .outcome
        .unwrap();
    let tools = register_tools("s", "worker", &[("a", b"1"), ("b", b"2"), ("c", b"3")]);
    machine.run(T0, tools).outcome.unwrap();
    let row = SessionRow {
        revision: 5,
        variables: 2,
        updates: 2,
        programs: 1,
        tools: 3,
        ..new_session("s", T0)
    };
    assert_eq!(machine.session("s"), row);
    let mut expired = machine.clone();
    let all = Answer::SessionDeleted {
        existed: true,
        resources: 6,
    };
    let ends = expired.run(T0 + TTL_MS, expire("s"));
    assert_eq!(ends.outcome, Ok(all.clone()));
    assert_eq!(machine.run(T0, delete("s")).outcome, Ok(all));
    for machine in [machine, expired] {
        assert_eq!(machine.keys(), [snakepit_machine::RowKey::Head]);
        machine.check_replay();
    }
}

#[test]
fn old_versions_keep_their_decisions() {
    let decided = |version: u32| {
        let mut machine = Machine::default();
        machine.version = Some(version);
        machine.run(T0, create("a\u{1b}[2Jb", TTL_MS)).outcome
    };
    decided(1).unwrap();
    let refused = decided(2).unwrap_err().to_string();
    assert!(refused.contains("control characters"), "{refused}");
}
