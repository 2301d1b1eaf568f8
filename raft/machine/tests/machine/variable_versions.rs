//! The links between a variable's versions, which make any version reachable in a few steps.

use std::collections::BTreeMap;

use snakepit_machine::{Event, Past, Payload, VariableRow, stored};

use crate::support::*;

fn past_of(event: &Event) -> Option<(u64, Option<Past>)> {
    match &event.payload {
        Payload::VariableRegistered(stored::VariableRegistered { version, past, .. })
        | Payload::VariableSet(stored::VariableSet { version, past, .. })
        | Payload::VariableRolledBack(stored::VariableRolledBack { version, past, .. }) => {
            Some((*version, *past))
        }
        _ => None,
    }
}

/// Follow the links from one version to an earlier one, and return the number of steps.
fn walk(events: &[Event], from: u64, to: u64, newest: u64) -> u32 {
    let event_at = |position: u64| &events[usize::try_from(position).unwrap() - 1];
    let (mut position, mut version, mut steps) = (newest, from, 0);
    while version > to {
        let (event_version, past) = past_of(event_at(position)).unwrap();
        assert_eq!(event_version, version);
        let skip = version & (version - 1);
        (position, version) = if skip >= to {
            (past.unwrap_or_default().skip, skip)
        } else {
            (past.unwrap_or_default().previous, version - 1)
        };
        steps += 1;
    }
    assert_eq!(past_of(event_at(position)).unwrap().0, to);
    steps
}

#[test]
fn any_version_is_reached_in_a_few_steps() {
    let mut machine = Machine::with_session("s");
    machine.limits.batch_variables_max = 1;
    machine.register(T0, "s", "v", 1).outcome.unwrap();
    machine.register(T0, "s", "other", 1).outcome.unwrap();
    let id = machine.variable("s", "v").id;
    // Positions of the versions of `v`. Events of other variables lie between them.
    let mut positions = vec![2];
    for version in 2..=2_000 {
        let effects = match version % 5 {
            0 => machine.register(T0, "s", "v", 2),
            1 => machine.run(T0, rollback("s", &id, version / 2, int(3))),
            _ => machine.run(T0, set("s", true, vec![update("v", int(4))])),
        };
        positions.push(effects.events[0].position);
        if version % 3 == 0 {
            machine.register(T0, "s", "other", 1).outcome.unwrap();
        }
        let position_of = |version: u64| match version {
            0 => 0,
            version => positions[usize::try_from(version).unwrap() - 1],
        };
        let without_lowest_bit = |version: u64| version & (version - 1);
        let expected = past(
            position_of(version - 1),
            position_of(without_lowest_bit(version)),
        );
        assert_eq!(past_of(&effects.events[0]), Some((version, expected)));
        let mut chain = Vec::new();
        let mut remaining = version;
        while remaining > 0 {
            chain.push(position_of(remaining));
            remaining = without_lowest_bit(remaining);
        }
        assert_eq!(machine.variable("s", "v").chain, chain);
    }
    for newest in [1, 2, 3, 1_023, 1_024, 1_025, 2_000u64] {
        let bits = newest.ilog2() + 1;
        let max_steps = (1..=newest)
            .map(|to| {
                walk(
                    &machine.events,
                    newest,
                    to,
                    positions[usize::try_from(newest).unwrap() - 1],
                )
            })
            .max();
        assert!(
            max_steps.unwrap() <= bits * (bits + 1) / 2,
            "{newest}: {max_steps:?}"
        );
    }
    machine.check_replay();
}

#[test]
fn a_variable_registered_after_deletion_starts_a_new_chain() {
    let mut machine = Machine::with_session("s");
    for _ in 0..5 {
        machine.register(T0, "s", "v", 1).outcome.unwrap();
    }
    assert_eq!(machine.variable("s", "v").chain, [6, 5]);
    machine.run(T0, delete_variable("s", "v")).outcome.unwrap();
    let effects = machine.register(T0, "s", "v", 1);
    assert_eq!(past_of(&effects.events[0]), Some((1, past(0, 0))));
    assert_eq!(machine.variable("s", "v").chain, [8]);
}

#[test]
fn only_values_make_versions() {
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "v", 1).outcome.unwrap();
    machine.register(T0, "s", "w", 1).outcome.unwrap();
    let before = VariableRow {
        rules_position: 9,
        ..machine.variable("s", "v")
    };
    for body in [
        set_access("s", "v", "{}"),
        add_dependency("s", "v", "w", "derives"),
        remove_dependency("s", "v", "w"),
        start_optimization("s", "v", "o", 1_000),
        stop_optimization("s", "v", "", false),
        set_access("s", "v", ""),
    ] {
        let effects = machine.run(T0 + 5, body);
        assert_eq!(effects.events.len(), 1);
        assert_eq!(past_of(&effects.events[0]), None);
    }
    assert_eq!(machine.variable("s", "v"), before);
    assert_eq!(machine.session("s").updates, 2);
}

#[test]
fn the_author_of_a_value_is_recorded() {
    let mut machine = Machine::with_session("s");
    machine.register(T0, "s", "v", 1).outcome.unwrap();
    assert!(machine.variable("s", "v").by_tool);
    let effects = machine.run_as("bob", "", T0, set("s", true, vec![update("v", int(2))]));
    assert_eq!(effects.events[0].principal.name, "bob");
    assert!(!machine.variable("s", "v").by_tool);
    let versions: BTreeMap<u64, &str> = machine
        .events
        .iter()
        .filter_map(|event| Some((past_of(event)?.0, event.principal.name.as_str())))
        .collect();
    assert_eq!(versions, BTreeMap::from([(1, "ada"), (2, "bob")]));
}
