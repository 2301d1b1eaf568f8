//! Properties that hold for every sequence of commands. If a sequence violates one, proptest prints its seed.

mod acts;
mod checks;
mod commits;
mod expiry;
mod job_checks;
mod jobs;

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use snakepit_machine::{
    Answer, Body, Command, Limits, MemoryRows, Payload, Row, RowKey, RowsExt, replay,
};

use self::acts::{SESSIONS, TimedCommand, any_text, arbitrary_body, timed_command};
use self::checks::{Answers, check_events, check_rows, check_step};
use self::commits::{check_commit, check_condition, commit_body, condition};
use crate::support::*;

fn small() -> Machine {
    let limits = Limits {
        sessions_max: 2,
        variables_per_session_max: 3,
        dependencies_per_variable_max: 2,
        programs_per_session_max: 2,
        global_programs_max: 2,
        tools_per_session_max: 2,
        pools_max: 2,
        ..Limits::default()
    };
    Machine::with_limits(limits)
}

/// The id of any optimization in this session.
fn lock_id(rows: &MemoryRows, session_id: &str) -> Option<String> {
    rows.iter().find_map(|(key, row)| match (key, row) {
        (RowKey::Variable(id, _), Row::Variable(row)) if id == session_id => {
            row.lock.as_ref().map(|lock| lock.optimization_id.clone())
        }
        _ => None,
    })
}

fn run(
    steps: &[TimedCommand],
    mut check: impl FnMut(&Machine, u64, &Command, &Effects, &Machine),
) -> Machine {
    let mut machine = small();
    let mut clock = 1_000_000i64;
    // Start with one session and two variables.
    let setup = [
        create("a", 60_000),
        register("a", "x", "integer", int(1)),
        register("a", "y", "integer", int(1)),
    ];
    let setup = setup.map(|body| TimedCommand {
        delay_ms: 0,
        with_lock_id: false,
        command: command("", body),
    });
    for timed_command in setup.iter().chain(steps) {
        clock += timed_command.delay_ms;
        let time_ms = u64::try_from(clock.max(0)).unwrap();
        let before = machine.clone();
        let mut command = timed_command.command.clone();
        if timed_command.with_lock_id {
            let lock_id = lock_id(&machine.rows, command.body.session_id());
            command.origin.optimization_id = lock_id.unwrap_or_default();
        }
        if let Body::RollbackVariable(body) = &mut command.body
            && let Some(row) = machine.rows.variable(&body.session_id, &body.id).unwrap()
        {
            body.id = row.id.clone();
        }
        if let Body::EndOutage(outage) = &mut command.body {
            outage.time_ms = time_ms.max(machine.head().time_ms) + 100;
        }
        let effects = machine.step(time_ms, &command);
        check(&before, time_ms, &command, &effects, &machine);
    }
    machine
}

proptest! {
    #[test]
    fn rows_and_events_stay_consistent(steps in prop::collection::vec(timed_command(), 1..60)) {
        let mut answers = Answers::default();
        let machine = run(&steps, |before, time_ms, command, effects, after| {
            if before.would_propose(command)
                && let Some(answer) = answers.expected(before, time_ms, command)
            {
                effects.assert_answer(answer.clone());
            }
            check_step(command, effects);
            check_commit(before, command, effects);
            check_rows(&after.rows);
            effects.events.iter().for_each(|event| answers.learn(event));
        });
        check_events(&machine.events);
    }

    #[test]
    fn conditions_only_refuse_commits(
        bodies in prop::collection::vec(commit_body(), 1..10),
        condition in condition(),
    ) {
        let steps = bodies.into_iter().map(|body| TimedCommand {
            delay_ms: 0,
            with_lock_id: false,
            command: command("", body),
        });
        run(&steps.collect::<Vec<_>>(), |before, time_ms, command, effects, _| {
            check_commit(before, command, effects);
            check_condition(before, time_ms, command, effects, &condition);
        });
    }

    #[test]
    fn a_replay_gives_the_same_rows(steps in prop::collection::vec(timed_command(), 1..60)) {
        let mut replayed = MemoryRows::default();
        run(&steps, |_, _, _, effects, after| {
            for event in &effects.events {
                replay(&mut replayed, event).unwrap();
            }
            assert_eq!(replayed, after.rows);
        });
    }

    #[test]
    fn equal_commands_have_equal_effects(steps in prop::collection::vec(timed_command(), 1..60)) {
        let log = || {
            let mut log = String::new();
            let machine = run(&steps, |_, _, _, effects, _| log += &format!("{effects:?}\n"));
            format!("{log}{:?}", machine.rows)
        };
        prop_assert_eq!(log(), log());
    }

    #[test]
    fn an_ended_session_leaves_no_rows(steps in prop::collection::vec(timed_command(), 1..60)) {
        let mut machine = run(&steps, |_, _, _, _, _| {});
        for session in SESSIONS.into_iter().chain(["sealed:ada", "sealed:bo"]) {
            let end = machine.head().time_ms + 1_000_000;
            machine.run(end, expire(session)).outcome.unwrap();
        }
        let left = machine.keys().into_iter().filter(|key| match key {
            RowKey::Head
            | RowKey::OutageEnd
            | RowKey::Users
            | RowKey::TokenLifetimes
            | RowKey::Nodes
            | RowKey::Backup => false,
            RowKey::Request(session, ..) | RowKey::Program(session, _) => !session.is_empty(),
            RowKey::ProgramDeadline(..)
            | RowKey::Pool(_)
            | RowKey::Segment(_)
            | RowKey::Subject(_) => false,
            _ => true,
        });
        prop_assert_eq!(left.collect::<Vec<_>>(), vec![]);
        prop_assert_eq!(machine.head().sessions, 0);
    }

    #[test]
    fn values_are_counted(steps in prop::collection::vec(timed_command(), 1..60)) {
        let mut updates: BTreeMap<String, u64> = BTreeMap::new();
        run(&steps, |_, _, _, effects, after| {
            for event in &effects.events {
                match &event.payload {
                    Payload::SessionCreated(_) => {
                        updates.insert(event.session_id.clone(), 0);
                    }
                    Payload::VariableRegistered(_)
                    | Payload::VariableSet(_)
                    | Payload::VariableRolledBack(_)
                    | Payload::ListChanged(_) => {
                        *updates.get_mut(&event.session_id).unwrap() += 1;
                    }
                    _ => {}
                }
                if let Some(row) = after.rows.session(&event.session_id).unwrap() {
                    assert_eq!(row.revision, effects.events.last().unwrap().revision);
                }
            }
            for session in SESSIONS {
                if let Some(row) = after.rows.session(session).unwrap() {
                    assert_eq!(row.updates, updates[session]);
                }
            }
        });
    }

    #[test]
    fn no_input_panics(steps in prop::collection::vec((arbitrary_body(), any_text()), 1..20)) {
        let mut machine = Machine::with_session("s");
        machine.register(T0, "s", "v", 1).outcome.unwrap();
        for (body, who) in steps {
            let mut command = command(&who, body);
            command.origin.principal.name.clone_from(&who);
            command.origin.optimization_id = who;
            let effects = machine.step(T0, &command);
            check_step(&command, &effects);
        }
        check_rows(&machine.rows);
        machine.check_replay();
    }
}

#[test]
fn generated_commands_cover_every_event_and_rejection() {
    let mut runner = TestRunner::deterministic();
    let strategy = prop::collection::vec(timed_command(), 60);
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for _ in 0..500 {
        let steps = strategy.new_tree(&mut runner).unwrap().current();
        run(&steps, |_, _, _, effects, _| {
            for event in &effects.events {
                *counts.entry(event.payload.name()).or_default() += 1;
            }
            let refused = match &effects.outcome {
                Err(rejection) => vec![rejection],
                Ok(Answer::VariablesSet { refused, .. }) => refused.values().collect(),
                Ok(_) => vec![],
            };
            for rejection in refused {
                *counts.entry(rejection.kind.name()).or_default() += 1;
            }
        });
    }
    let expected = [
        "SessionCreated",
        "SessionTouched",
        "SessionDeleted",
        "SessionExpired",
        "VariableRegistered",
        "VariableSet",
        "VariableDeleted",
        "VariableRolledBack",
        "VariableAccessSet",
        "ListChanged",
        "DependencyAdded",
        "DependencyRemoved",
        "OptimizationStarted",
        "OptimizationStopped",
        "ProgramPut",
        "ProgramDeleted",
        "ProgramExpired",
        "ToolsRegistered",
        "PoolPut",
        "PoolRemoved",
        "WorkerBound",
        "WorkerUnbound",
        "CallStarted",
        "CallEnded",
        "CallChunksPut",
        "CallsRecorded",
        "EventsArchived",
        "SubjectPut",
        "SubjectErased",
        "OutageEnded",
        "UserPut",
        "UserRemoved",
        "NodePut",
        "NodeRemoved",
        "ClusterRestored",
        "BackupMade",
        "SessionTtlSet",
        "invalid",
        "not_found",
        "already_exists",
        "conflict",
        "refused",
        "exhausted",
        "denied",
    ];
    for name in expected {
        let count = counts.get(name).copied().unwrap_or_default();
        assert!(count >= 20, "{name}: {count} times, of {counts:?}");
    }
}
