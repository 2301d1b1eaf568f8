//! Access rules: which commands check them, and what they allow.

use std::collections::BTreeMap;

use snakepit_machine::{
    ACCESS_BYTES_MAX, Answer, Body, Command, Payload, RegisterVariable, Rejection, RejectionKind,
    SessionRow, VariableRow, access, stored,
};

use crate::support::*;

const BOB: &str = r#"{"write":{"principals":["bob"],"tools":["tune*"]}}"#;
const DENIED: &str = "principal \"eve\" may not write variable v; hint: ask its owner for access, see access_control_json";

fn register_with(access_json: &str, value: i64) -> Body {
    let Body::RegisterVariable(body) = register("s", "v", "integer", int(value)) else {
        unreachable!()
    };
    Body::RegisterVariable(RegisterVariable {
        access_json: access_json.into(),
        ..body
    })
}

/// A session with v = 1, which bob and the tune tools may write, and w = 1, which everybody may write.
fn machine() -> Machine {
    let mut machine = Machine::with_session("s");
    machine.run(T0, register_with(BOB, 1)).outcome.unwrap();
    machine.register(T0, "s", "w", 1).outcome.unwrap();
    machine
}

fn done(existed: bool) -> Answer {
    Answer::Done { existed }
}

#[test]
fn every_change_of_a_variable_needs_write_access() {
    let commands = [
        register_with("", 2),
        register_with("{}", 2),
        delete_variable("s", "v"),
        rollback("s", "var_v_2", 1, int(1)),
        set_access("s", "v", ""),
        add_dependency("s", "v", "w", "derives"),
        start_optimization("s", "v", "o", 1_000),
        stop_optimization("s", "v", "", true),
        remove_dependency("s", "v", "w"),
    ];
    for body in commands {
        machine()
            .run_as("eve", "", T0, body.clone())
            .assert_rejected(RejectionKind::Denied, DENIED);
        assert!(machine().run_as("bob", "", T0, body).outcome.is_ok());
    }
    let denied = Answer::VariablesSet {
        versions: BTreeMap::new(),
        refused: BTreeMap::from([(
            "v".to_owned(),
            Rejection::new(RejectionKind::Denied, DENIED),
        )]),
    };
    let both = || vec![update("v", int(2)), update("w", int(2))];
    machine()
        .run_as("eve", "", T0, set("s", true, both()))
        .assert_answer(denied);
    let mut machine = machine();
    let effects = machine.run_as("eve", "", T0, set("s", false, both()));
    assert_eq!(effects.events.len(), 1);
    assert_eq!(machine.variable("s", "v").value, int(1));
    // A dependency changes only the dependent variable.
    let effects = machine.run_as("eve", "", T0, add_dependency("s", "w", "v", "derives"));
    assert_eq!(effects.outcome, Ok(done(false)));
    // Deleting a session does not check the rules of its variables.
    let effects = machine.run_as("eve", "", T0, delete("s"));
    assert_eq!(
        effects.payloads(),
        [&Payload::SessionDeleted(stored::SessionDeleted {})]
    );
}

#[test]
fn messages_name_the_principal_and_the_tool() {
    let set_access_as = |principal: &str, tool: &str| {
        let body = Body::SetAccess(snakepit_machine::SetAccess {
            session_id: "s".into(),
            identifier: "v".into(),
            access_json: String::new(),
        });
        let mut command: Command = command_from(principal, "", body);
        command.origin.tool = tool.into();
        machine().step(T0, &command)
    };
    for (principal, tool) in [("bob", ""), ("bob", "x"), ("eve", "tune-1"), ("", "tune")] {
        assert_eq!(
            set_access_as(principal, tool).outcome,
            Ok(done(true)),
            "{principal} {tool}"
        );
    }
    let hint = "may not write variable v; hint: ask its owner for access, see access_control_json";
    for (principal, tool, message) in [
        ("", "", "a caller without a principal"),
        ("eve", "", "principal \"eve\""),
        ("", "train", "tool train"),
        ("eve", "train", "principal \"eve\" through tool train"),
    ] {
        set_access_as(principal, tool)
            .assert_rejected(RejectionKind::Denied, &format!("{message} {hint}"));
    }
}

#[test]
fn changing_access_rules_makes_an_event() {
    let mut machine = machine();
    let without_rules = set_access("s", "var_v_2", "");
    let effects = machine.step(T0 + 5, &command_from("bob", "", without_rules.clone()));
    let [event] = &effects.events[..] else {
        panic!("{effects:?}")
    };
    assert_eq!((event.position, event.revision), (4, 4));
    assert_eq!(
        event.payload,
        Payload::VariableAccessSet(stored::VariableAccessSet {
            id: "var_v_2".into(),
            name: "v".into(),
            access_json: String::new()
        })
    );
    assert_eq!(effects.outcome, Ok(done(true)));
    assert_eq!(
        effects.changes,
        row_changes(vec![
            head(4, T0 + 5, 1),
            session_row(SessionRow {
                revision: 4,
                variables: 2,
                updates: 2,
                ..new_session("s", T0)
            }),
            variable_row(
                "s",
                VariableRow {
                    rules_position: 4,
                    ..new_variable("v", 2, T0, 1)
                }
            ),
        ])
    );
    // Setting the same rules again changes nothing.
    machine
        .step(T0 + 5, &command_from("eve", "", without_rules))
        .assert_answer(done(false));
    let effects = machine.run(T0 + 5, set_access("s", "v", BOB));
    assert_eq!(effects.outcome, Ok(done(false)));
    machine.check_replay();
}

#[test]
fn registering_again_without_rules_keeps_them() {
    let mut machine = machine();
    let effects = machine.run_as("bob", "", T0, register_with("", 2));
    let Payload::VariableRegistered(stored::VariableRegistered { access_json, .. }) =
        &effects.events[0].payload
    else {
        panic!("{effects:?}")
    };
    assert_eq!(access_json, BOB);
    let effects = machine.run_as("bob", "", T0, register_with("{}", 3));
    assert_eq!(effects.events.len(), 1);
    let row = VariableRow {
        version: 3,
        value: int(3),
        by_tool: false,
        chain: vec![5, 4],
        access_json: "{}".into(),
        rules_position: 5,
        ..new_variable("v", 2, T0, 1)
    };
    assert_eq!(machine.variable("s", "v"), row);
    machine.check_replay();
}

#[test]
fn every_command_checks_new_access_rules() {
    let mut machine = machine();
    let wrong = |why: &str| {
        format!(
            "access_control_json is not a set of rules: {why}; hint: send {{\"write\": {{\"principals\": [\"alice\"]}}}}"
        )
    };
    let message =
        wrong("unknown field `wirte`, expected one of `read`, `write`, `watch` at line 1 column 8");
    for body in [
        set_access("s", "w", r#"{"wirte":{}}"#),
        register_with(r#"{"wirte":{}}"#, 1),
    ] {
        machine
            .run(T0, body)
            .assert_rejected(RejectionKind::Invalid, &message);
    }
    let longest = format!("{{{}}}", " ".repeat(ACCESS_BYTES_MAX - 2));
    machine
        .run(T0, set_access("s", "w", &longest))
        .outcome
        .unwrap();
    machine
        .run(T0, set_access("s", "w", &format!("{longest} ")))
        .assert_rejected(
            RejectionKind::Invalid,
            "access_control_json has 16385 bytes, the limit is 16384; hint: name groups by globs",
        );
    machine
        .run(T0, set_access("s", "x", "{}"))
        .assert_rejected(RejectionKind::NotFound, "Variable not found: x");
}

#[test]
fn each_action_has_its_rule() {
    use access::{Action, Actor, check};
    let rules = r#"{"read":{"principals":["r"]},"write":{"principals":["w"]},"watch":{"principals":["t"]}}"#;
    let may = |rules: &str, action, principal| {
        check(
            rules,
            "v",
            action,
            Actor {
                principal,
                tool: "",
            },
        )
        .is_ok()
    };
    for (principal, allowed) in [
        ("r", [true, false, false]),
        ("w", [false, true, false]),
        ("t", [false, false, true]),
        ("", [false, false, false]),
    ] {
        let got = [Action::Read, Action::Write, Action::Watch]
            .map(|action| may(rules, action, principal));
        assert_eq!(got, allowed, "{principal}");
    }
    let denied = check(
        rules,
        "v",
        Action::Watch,
        Actor {
            principal: "",
            tool: "t",
        },
    );
    assert_eq!(
        denied,
        Err(Rejection::new(
            RejectionKind::Denied,
            "tool t may not watch variable v; hint: ask its owner for access, see access_control_json"
        ))
    );
}

#[test]
fn changing_rules_needs_the_right_to_read_from_version_18() {
    let rules = r#"{"read":{"principals":["bob"]}}"#;
    let is_accepted = |principal: &str, version: u32, body: &Body| {
        let mut machine = Machine::with_session("s");
        machine.version = Some(version);
        machine.run(T0, register_with(rules, 1)).outcome.unwrap();
        let effects = machine.run_as(principal, "", T0, body.clone());
        effects.outcome.is_ok()
    };
    for change in [set_access("s", "v", ""), register_with("{}", 2)] {
        assert!(is_accepted("bob", 18, &change) && is_accepted("eve", 17, &change));
        assert!(!is_accepted("eve", 18, &change));
    }
    for no_change in [set_access("s", "v", rules), register_with("", 2)] {
        assert!(is_accepted("eve", 18, &no_change));
    }
}

#[test]
fn rules_that_name_nobody_can_be_replaced() {
    let long = "x".repeat(257);
    let set_by_eve = |rules: &str, version: u32| {
        let mut machine = Machine::with_session("s");
        machine.version = Some(version);
        machine.run(T0, register_with(rules, 1)).outcome.unwrap();
        machine
            .run_as("eve", "", T0, set_access("s", "v", ""))
            .outcome
    };
    let nobody = format!(r#"{{"write":{{"principals":["{long}"]}}}}"#);
    assert_eq!(set_by_eve(&nobody, 3), Ok(done(true)));
    assert!(set_by_eve(&nobody, 2).is_err());
    for rules in [
        r#"{"write":{}}"#.to_owned(),
        r#"{"write":{"principals":["Zoë"]}}"#.to_owned(),
        format!(r#"{{"write":{{"principals":["{long}"],"tools":["t"]}}}}"#),
        format!(r#"{{"write":{{"principals":["{}a"]}}}}"#, "*".repeat(257)),
    ] {
        assert!(set_by_eve(&rules, 3).is_err(), "{rules}");
    }
}
