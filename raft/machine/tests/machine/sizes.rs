//! Limits that keep every row small enough to be stored, and every command fast. Version 2 does not have them.

use std::collections::BTreeMap;

use snakepit_machine::{
    Body, Limits, Reason, RegisterVariable, RejectionKind, StartOptimization, SubmitJob,
};

use crate::support::*;

const MIB: usize = 1 << 20;

/// A state machine with the highest limits that a node accepts, and the session s.
fn with_highest_limits(version: u32) -> Machine {
    let mut machine = Machine::with_limits(Limits {
        value_bytes_max: 32 << 20,
        constraints_bytes_max: 16 << 20,
        metadata_bytes_max: 16 << 20,
        change_bytes_max: 1 << 30,
        ..Limits::default()
    });
    machine.version = Some(version);
    machine.run(T0, create("s", TTL_MS)).outcome.unwrap();
    machine
}

fn large(bytes: usize) -> BTreeMap<String, String> {
    [("k".to_owned(), "x".repeat(bytes))].into()
}

fn lock_with(config_bytes: usize) -> Body {
    Body::StartOptimization(StartOptimization {
        session_id: "s".into(),
        identifier: "v".into(),
        optimizer_id: "o".into(),
        config: large(config_bytes),
        lease_ms: 1_000,
    })
}

#[test]
fn the_parts_of_a_variable_must_fit_its_row() {
    let value = text(&"x".repeat(32 * MIB));
    let Body::RegisterVariable(body) = register("s", "v", "string", value) else {
        unreachable!()
    };
    // 51 MiB in total. The constraints are empty, because checking such a long text takes seconds.
    let body = Body::RegisterVariable(RegisterVariable {
        constraints_json: format!("{{{}}}", " ".repeat(4 * MIB)),
        metadata: large(15 * MIB),
        ..body
    });
    let mut old = with_highest_limits(2);
    old.run(T0, body.clone()).outcome.unwrap();
    old.run(T0, lock_with(14 * MIB)).outcome.unwrap();

    let mut machine = with_highest_limits(3);
    machine.run(T0, body).outcome.unwrap();
    let refused = machine.run(T0, lock_with(14 * MIB)).outcome.unwrap_err();
    assert_eq!(refused.kind, RejectionKind::Invalid);
    assert!(refused.message.starts_with("v would have 68"), "{refused}");
    machine.run(T0, lock_with(12 * MIB)).outcome.unwrap();
}

#[test]
fn a_batch_cannot_replace_any_amount_of_data() {
    let names: Vec<String> = (0..9).map(|number| format!("v{number}")).collect();
    for (version, is_refused) in [(2, false), (3, true)] {
        let mut machine = Machine::with_limits(Limits {
            change_bytes_max: 10_000,
            ..Limits::default()
        });
        machine.version = Some(version);
        machine.run(T0, create("s", TTL_MS)).outcome.unwrap();
        for name in &names {
            let value = text(&"x".repeat(9_000));
            machine
                .run(T0, register("s", name, "string", value))
                .outcome
                .unwrap();
        }
        let updates = |names: &[String]| names.iter().map(|name| update(name, text(""))).collect();
        let effects = machine.clone().run(T0, set("s", true, updates(&names)));
        assert_eq!(effects.outcome.is_err(), is_refused, "version {version}");
        if let Err(rejection) = effects.outcome {
            assert_eq!(rejection.kind, RejectionKind::Exhausted);
        }
        let effects = machine.run(T0, set("s", true, updates(&names[1..])));
        assert_eq!(effects.events.len(), 8);
    }
}

#[test]
fn a_command_fits_until_the_state_machine_finds_it_too_large() {
    fn named(count: usize) -> impl Iterator<Item = String> {
        (0..count).map(|number| format!("n{number}"))
    }
    fn filled(bytes: usize) -> String {
        "x".repeat(bytes)
    }
    let limits = Limits {
        value_bytes_max: 4_096,
        change_bytes_max: 16 << 10,
        batch_variables_max: 8,
        metadata_bytes_max: 100,
        pool_bytes_max: 100,
        ..Limits::default()
    };
    // The largest size that is accepted, and the command for a size.
    type Make = fn(usize) -> Body;
    let cases: [(usize, Make); 11] = [
        (256, |bytes| create(&filled(bytes), TTL_MS)),
        (256, |bytes| register("s", &filled(bytes), "any", int(1))),
        (4_096, |bytes| {
            put_program("s", "p", text(&filled(bytes)), 0)
        }),
        (99, lock_with),
        (100, |bytes| put_pool("p", &filled(bytes))),
        (4_096, |bytes| {
            Body::Commit(commit(vec![set_to("v", text(&filled(bytes)))]))
        }),
        (8, |count| {
            Body::Commit(commit(
                named(count).map(|name| set_to(&name, int(1))).collect(),
            ))
        }),
        (4, |count| {
            let changes = named(count).map(|name| set_to(&name, text(&filled(3_072))));
            Body::Commit(commit(changes.collect()))
        }),
        (7_680, |count| {
            Body::Commit(commit(vec![change_end("list", 0, &vec!["1"; count])]))
        }),
        (8, |count| {
            submit(named(count).map(|name| job(&name)).collect())
        }),
        (99, |bytes| {
            let metadata = large(bytes);
            submit(vec![SubmitJob {
                metadata,
                ..job("j")
            }])
        }),
    ];
    for (number, (largest, make)) in cases.into_iter().enumerate() {
        let mut machine = Machine::with_session("s");
        machine.limits = limits;
        machine
            .run(T0, register("s", "v", "any", int(0)))
            .outcome
            .unwrap();
        assert!(
            !make(largest + 1).fits(&limits) && make(largest).fits(&limits),
            "case {number}"
        );
        let rejection = machine.run(T0, make(largest + 1)).outcome.unwrap_err();
        let reason = rejection.known_details.unwrap().reason;
        assert_eq!(reason, Some(Reason::TooLarge), "case {number}");
        machine.run(T0, make(largest)).outcome.unwrap();
    }
}
