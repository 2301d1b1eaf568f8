//! Importing an exported session: completely or not at all.

use std::collections::BTreeMap;

use snakepit_machine::{
    Answer, Body, ImportPart, ImportSession, ImportedVariable, Limits, Payload, ProgramRow,
    RejectionKind, RowsExt, SessionConfig, SessionRow, Value, VariableRow, stored,
};

use crate::support::*;

const CONFIG: SessionConfig = SessionConfig {
    enable_caching: true,
    cache_ttl_ms: 7,
    enable_telemetry: false,
};

fn registered(name: &str, position: u64, value: i64) -> Payload {
    Payload::VariableRegistered(stored::VariableRegistered {
        id: format!("var_{name}_{position}"),
        name: name.into(),
        r#type: "integer".into(),
        value: Some(int(value)),
        constraints_json: String::new(),
        metadata: BTreeMap::new(),
        version: 1,
        access_json: String::new(),
        past: past(0, 0),
    })
}

fn run(body: ImportSession) -> Effects {
    Machine::default().run(T0, Body::ImportSession(body))
}

#[test]
fn an_import_creates_the_complete_session() {
    let mut machine = Machine::default();
    let rich = ImportedVariable {
        constraints_json: r#"{"max":9}"#.into(),
        metadata: map(&[("k", "v")]),
        access_json: r#"{"write":{}}"#.into(),
        // The value is converted to the variable's type.
        value: Value::Float(5.0),
        ..exported_integer(0, &[("b", "requires")])
    };
    let body = ImportSession {
        metadata: map(&[("m", "1")]),
        config: CONFIG,
        ..import(
            "s",
            vec![("a", rich), ("b", exported_integer(2, &[]))],
            vec![("p", int(3))],
        )
    };
    let answer = Answer::SessionImported {
        variables: 2,
        programs: 1,
    };
    let effects = machine.request(T0, "r", Body::ImportSession(body.clone()));
    assert_eq!(effects.outcome, Ok(answer.clone()));
    let payloads = [
        Payload::SessionCreated(stored::SessionCreated {
            metadata: map(&[("m", "1")]),
            ttl_ms: TTL_MS,
            enable_caching: true,
            cache_ttl_ms: CONFIG.cache_ttl_ms,
            enable_telemetry: false,
            imported_from: "old".into(),
            subject: String::new(),
        }),
        Payload::VariableRegistered(stored::VariableRegistered {
            id: "var_a_2".into(),
            name: "a".into(),
            r#type: "integer".into(),
            value: Some(int(5)),
            constraints_json: r#"{"max":9}"#.into(),
            metadata: map(&[("k", "v")]),
            version: 1,
            access_json: r#"{"write":{}}"#.into(),
            past: past(0, 0),
        }),
        registered("b", 3, 2),
        Payload::DependencyAdded(stored::DependencyAdded {
            from: "a".into(),
            to: "b".into(),
            kind: "requires".into(),
        }),
        Payload::ProgramPut(stored::ProgramPut {
            program_id: "p".into(),
            value: Some(int(3)),
            metadata: BTreeMap::new(),
            version: 1,
            ttl_ms: 0,
        }),
    ];
    let events: Vec<_> = (1..)
        .zip(payloads)
        .map(|(number, payload)| {
            let mut event = event(
                (number, number, 1),
                "s",
                T0,
                Some(("r", answer.clone())),
                payload,
            );
            event.answer.take_if(|_| number != 5);
            event
        })
        .collect();
    assert_eq!(effects.events, events);
    assert_eq!(
        machine.session("s"),
        SessionRow {
            metadata: map(&[("m", "1")]),
            config: CONFIG,
            imported_from: "old".into(),
            revision: 5,
            variables: 2,
            updates: 2,
            programs: 1,
            ..new_session("s", T0)
        }
    );
    let a = VariableRow {
        constraints_json: r#"{"max":9}"#.into(),
        metadata: map(&[("k", "v")]),
        access_json: r#"{"write":{}}"#.into(),
        depends_on: map(&[("b", "requires")]),
        ..new_variable("a", 2, T0, 5)
    };
    let b = VariableRow {
        dependents: map(&[("a", "requires")]),
        ..new_variable("b", 3, T0, 2)
    };
    assert_eq!(machine.variable("s", "a"), a);
    assert_eq!(machine.variable("s", "b"), b);
    let program = ProgramRow {
        id: "p".into(),
        value: int(3),
        metadata: BTreeMap::new(),
        version: 1,
        created_ms: T0,
        updated_ms: T0,
        ttl_ms: 0,
    };
    assert_eq!(
        machine.rows.program("s", "p").unwrap(),
        Some(program.into())
    );
    machine
        .request(T0 + 1, "r", Body::ImportSession(body))
        .assert_answer(answer);
    machine.check_replay();
}

#[test]
fn an_import_needs_a_new_or_expired_session() {
    let body = || Body::ImportSession(import("s", vec![("a", exported_integer(1, &[]))], vec![]));
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "old", 1).outcome.unwrap();
    machine.run(T0 + TTL_MS - 1, body()).assert_rejected(
        RejectionKind::AlreadyExists,
        "session s exists; hint: import under a different id, or delete it first",
    );
    machine.limits.sessions_max = 1;
    let end = T0 + TTL_MS;
    let effects = machine.run(end, body());
    assert_eq!(
        effects.payloads(),
        [
            &Payload::SessionExpired(stored::SessionExpired { deadline_ms: end }),
            &Payload::SessionCreated(stored::SessionCreated {
                metadata: BTreeMap::new(),
                ttl_ms: TTL_MS,
                enable_caching: false,
                cache_ttl_ms: 0,
                enable_telemetry: false,
                imported_from: "old".into(),
                subject: String::new()
            }),
            &registered("a", 5, 1),
        ]
    );
    let revisions: Vec<u64> = effects.events.iter().map(|event| event.revision).collect();
    assert_eq!(revisions, [3, 1, 2]);
    assert_eq!(machine.rows.variable("s", "old").unwrap(), None);
    assert_eq!(machine.head().sessions, 1);
    let other = Body::ImportSession(import("t", vec![], vec![]));
    machine.run(end, other).assert_rejected(
        RejectionKind::Exhausted,
        &format!(
            "there are 1 sessions, the limit sessions_max is 1; hint: {}, or raise the limit",
            snakepit_machine::wording::FEWER_SESSIONS
        ),
    );
    machine.check_replay();
}

#[test]
fn one_invalid_part_rejects_the_import() {
    let import_with = |bad: ImportedVariable| {
        import(
            "s",
            vec![("a", exported_integer(1, &[])), ("b", bad)],
            vec![],
        )
    };
    let good = || exported_integer(1, &[]);
    for (bad, message) in [
        (
            ImportedVariable {
                value: text("x"),
                ..good()
            },
            "variable b has type integer: must be an integer; hint: register it with type any",
        ),
        (
            ImportedVariable {
                constraints_json: r#"{"max":0}"#.into(),
                ..good()
            },
            "variable b: value 1 is above maximum 0",
        ),
        (
            ImportedVariable {
                constraints_json: "[]".into(),
                ..good()
            },
            r#"variable b: Invalid constraints: not a JSON object; hint: send {} or {"min": 0}"#,
        ),
        (
            ImportedVariable {
                type_name: "int".into(),
                ..good()
            },
            "variable b: Unknown type: int; hint: use one of float, integer, string, boolean, choice, module, embedding, tensor, map, list, null, bytes, any",
        ),
        (
            exported_integer(1, &[("a", "needs")]),
            r#"dependency_type is "needs"; hint: use one of derives, requires, relates"#,
        ),
        (
            exported_integer(1, &[("c", "derives")]),
            "variable b depends on c, which is not in the export; hint: export the session again",
        ),
    ] {
        run(import_with(bad)).assert_rejected(RejectionKind::Invalid, message);
    }
    let effects = run(import_with(ImportedVariable {
        access_json: "[]".into(),
        ..good()
    }));
    let rejection = effects.outcome.unwrap_err();
    assert_eq!(rejection.kind, RejectionKind::Invalid);
    assert!(
        rejection
            .message
            .starts_with("variable b: access_control_json is not a set of rules: ")
    );
    for (body, message) in [
        (
            import("", vec![], vec![]),
            "session_id is empty; hint: give 1 to 256 bytes",
        ),
        (
            import("s", vec![("", good())], vec![]),
            "name is empty; hint: give 1 to 256 bytes",
        ),
        (
            import("s", vec![], vec![("", int(1))]),
            "program_id is empty; hint: give 1 to 256 bytes",
        ),
        (
            ImportSession {
                imported_from: "o".repeat(257),
                ..import("s", vec![], vec![])
            },
            "imported_from has 257 bytes, the limit is 256; hint: shorten it",
        ),
        (
            ImportSession {
                ttl_ms: 999,
                ..import("s", vec![], vec![])
            },
            "the ttl is 999 ms, it must be 1000 to 31622400000 ms; hint: change ttl_seconds, or use 0 for the default",
        ),
    ] {
        run(body).assert_rejected(RejectionKind::Invalid, message);
    }
    let empty = ImportSession {
        imported_from: String::new(),
        ..import("s", vec![], vec![])
    };
    assert_eq!(run(empty).events.len(), 1);
}

#[test]
fn cycles_are_rejected() {
    for (edges, message) in [
        (&[("a", "a")][..], "a -> a"),
        (&[("a", "b"), ("b", "a")], "b -> a"),
        (&[("a", "b"), ("b", "c"), ("c", "b")], "c -> b"),
    ] {
        let mut variables: BTreeMap<&str, ImportedVariable> = ["a", "b", "c"]
            .map(|name| (name, exported_integer(1, &[])))
            .into();
        for (from, to) in edges {
            let from = variables.get_mut(from).unwrap();
            from.depends_on.insert((*to).into(), "relates".into());
        }
        run(import("s", variables.into_iter().collect(), vec![])).assert_rejected(
            RejectionKind::Refused,
            &format!(
                "the dependency would close a cycle: {message}; hint: remove one of these first"
            ),
        );
    }
    // Several paths to one variable, and long paths, are not cycles.
    let diamond = vec![
        (
            "a",
            exported_integer(1, &[("b", "derives"), ("c", "derives"), ("d", "derives")]),
        ),
        (
            "b",
            exported_integer(1, &[("c", "derives"), ("d", "derives")]),
        ),
        ("c", exported_integer(1, &[("d", "derives")])),
        ("d", exported_integer(1, &[])),
    ];
    assert_eq!(run(import("s", diamond, vec![])).events.len(), 11);
    let names: Vec<String> = (0..2_000).map(|number| format!("n{number:05}")).collect();
    let mut chain: Vec<(&str, ImportedVariable)> = names
        .windows(2)
        .map(|pair| {
            (
                pair[0].as_str(),
                exported_integer(1, &[(&pair[1], "derives")]),
            )
        })
        .collect();
    chain.push((&names[1_999], exported_integer(1, &[])));
    assert_eq!(run(import("s", chain, vec![])).events.len(), 4_000);
}

#[test]
fn counts_and_sizes_are_exact() {
    let mut machine = Machine::default();
    machine.limits.variables_per_session_max = 3;
    machine.limits.programs_per_session_max = 1;
    machine.limits.dependencies_per_variable_max = 1;
    machine.limits.value_bytes_max = 2;
    machine.limits.metadata_bytes_max = 2;
    let good = || exported_integer(1, &[]);
    let many = |count: usize| {
        ["a", "b", "c", "d"][..count]
            .iter()
            .map(|name| (*name, good()))
            .collect()
    };
    let over = |count: u64, what: &str, limit_name: &str, limit: u64| {
        format!(
            "the export has {count} {what}, the limit {limit_name} is {limit}; hint: raise the limit"
        )
    };
    let two = [("a", "derives"), ("b", "derives")];
    let on_both = vec![
        ("a", good()),
        ("b", good()),
        ("c", exported_integer(1, &two)),
    ];
    let on_one = vec![
        ("a", good()),
        ("b", exported_integer(1, &two[..1])),
        ("c", exported_integer(1, &two[..1])),
    ];
    let dependencies = "dependencies of one variable";
    for (body, message) in [
        (
            import("s", many(4), vec![]),
            over(4, "variables", "variables_per_session_max", 3),
        ),
        (
            import("s", vec![], vec![("p", int(1)), ("q", int(1))]),
            over(2, "programs", "programs_per_session_max", 1),
        ),
        (
            import("s", on_both, vec![]),
            over(2, dependencies, "dependencies_per_variable_max", 1),
        ),
        (
            import("s", on_one, vec![]),
            over(2, dependencies, "dependencies_per_variable_max", 1),
        ),
    ] {
        machine
            .run(T0, Body::ImportSession(body))
            .assert_rejected(RejectionKind::Exhausted, &message);
    }
    let large = |name: &str| {
        format!(
            "the value of {name} has 3 bytes, the limit value_bytes_max is 2; hint: split it or raise the limit"
        )
    };
    let tags = "metadata has 3 bytes, the limit metadata_bytes_max is 2; hint: store large data in variables";
    let wide = ImportedVariable {
        value: int(1 << 16),
        ..good()
    };
    let tagged = ImportedVariable {
        metadata: map(&[("k", "vv")]),
        ..good()
    };
    let mut tagged_program = import("s", vec![], vec![("p", int(1))]);
    tagged_program.programs.get_mut("p").unwrap().metadata = map(&[("k", "vv")]);
    for (body, message) in [
        (import("s", vec![("a", wide)], vec![]), large("a")),
        (import("s", vec![], vec![("p", int(1 << 16))]), large("p")),
        (
            import("s", vec![("a", tagged)], vec![]),
            format!("variable a: {tags}"),
        ),
        (tagged_program, tags.to_owned()),
    ] {
        machine
            .run(T0, Body::ImportSession(body))
            .assert_rejected(RejectionKind::Invalid, &message);
    }
    let chain = vec![
        ("a", exported_integer(1 << 8, &[("b", "derives")])),
        ("b", exported_integer(1, &[("c", "derives")])),
        ("c", good()),
    ];
    let effects = machine.run(
        T0,
        Body::ImportSession(import("s", chain, vec![("p", int(1))])),
    );
    let answer = Answer::SessionImported {
        variables: 3,
        programs: 1,
    };
    assert_eq!(effects.outcome, Ok(answer));
}

#[test]
fn embedding_size_is_limited_after_conversion() {
    let mut machine = Machine::default();
    machine.limits.value_bytes_max = 24;
    let import_with = |list: &str| {
        let variable = ImportedVariable {
            type_name: "embedding".into(),
            value: Value::List(list.into()),
            ..exported_integer(0, &[])
        };
        Body::ImportSession(import("s", vec![("e", variable)], vec![]))
    };
    machine.run(T0, import_with("[1,2,3]")).assert_rejected(
        RejectionKind::Invalid,
        "the value of e has 32 bytes, the limit value_bytes_max is 24; hint: split it or raise the limit",
    );
    machine.run(T0, import_with("[1,2]")).outcome.unwrap();
}

#[test]
fn a_large_session_is_imported_in_parts() {
    let limits = Limits {
        change_bytes_max: 30_000,
        ..Limits::default()
    };
    let large = |depends_on: &[(&str, &str)]| ImportedVariable {
        type_name: "string".into(),
        value: text(&"x".repeat(9_000)),
        ..exported_integer(0, depends_on)
    };
    // Variables depend on later ones, and the parts must have the opposite order.
    let variables = vec![
        ("a", large(&[("b", "requires"), ("d", "relates")])),
        ("b", large(&[("c", "derives")])),
        ("c", exported_integer(3, &[("e", "requires")])),
        ("d", large(&[("e", "requires")])),
        ("e", large(&[])),
    ];
    let programs = vec![("p", text(&"x".repeat(9_000))), ("q", int(1))];
    let whole = || import("s", variables.clone(), programs.clone());
    let (same, parts) = whole().split(&Limits::default()).unwrap();
    assert_eq!((same, parts), (whole(), vec![]), "it fits into one command");

    let mut machine = Machine::with_limits(limits);
    machine
        .run(T0, Body::ImportSession(whole()))
        .outcome
        .unwrap_err();
    let (first, parts) = whole().split(&limits).unwrap();
    assert!(parts.len() >= 3, "{parts:?}");
    let early = Body::ImportPart(parts[0].clone());
    machine
        .run(T0, early)
        .assert_rejected(RejectionKind::NotFound, "Session not found: s");
    machine.run(T0, Body::ImportSession(first)).outcome.unwrap();
    for part in &parts {
        let body = Body::ImportPart(part.clone());
        machine.run(T0, body).outcome.unwrap();
    }
    for (name, variable) in &variables {
        let row = machine.variable("s", name);
        assert_eq!(row.value, variable.value, "{name}");
        assert_eq!(row.depends_on, variable.depends_on, "{name}");
    }
    let dependents = map(&[("c", "requires"), ("d", "requires")]);
    assert_eq!(machine.variable("s", "e").dependents, dependents);
    for (id, value) in &programs {
        let program = machine.rows.program("s", id).unwrap().unwrap();
        assert_eq!(program.value, *value);
    }
    let session = machine.session("s");
    assert_eq!((session.variables, session.programs), (5, 2));

    // A part only adds.
    let part = |name: &str, depends_on: &[(&str, &str)]| {
        Body::ImportPart(ImportPart {
            session_id: "s".into(),
            variables: [(name.to_owned(), exported_integer(1, depends_on))].into(),
            ..ImportPart::default()
        })
    };
    machine.run(T0, part("a", &[])).assert_rejected(
        RejectionKind::AlreadyExists,
        "variable a was created during the import; hint: import under a different id",
    );
    machine
        .run(T0, part("f", &[("g", "derives")]))
        .assert_rejected(RejectionKind::NotFound, "Variable not found: g");
    machine
        .run(T0, part("f", &[("a", "derives")]))
        .outcome
        .unwrap();

    // What is wrong with the whole session is found before the first part is imported.
    let mut cyclic = whole();
    let e = cyclic.variables.get_mut("e").unwrap();
    e.depends_on = map(&[("a", "relates")]);
    assert!(cyclic.split(&limits).unwrap_err().message.contains("cycle"));
}
