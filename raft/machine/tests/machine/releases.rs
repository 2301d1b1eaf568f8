//! Rollouts of releases.

use snakepit_machine::RolloutOutcome::{self, Cancelled, Deployed, Failed};
use snakepit_machine::{
    Answer, Body, EndRollout, Payload, PoolReleases, PutPool, PutReleasePart, RELEASE_BYTES_MAX,
    RELEASE_PART_BYTES, RejectionKind, RemovePool, RowKey, RowsExt as _, StageRelease,
};

use crate::support::*;

/// The rollout `N` has a release whose digest and bytes are all `N`.
fn stage(number: u8, size: u64) -> Body {
    Body::StageRelease(StageRelease {
        pool: "p".into(),
        rollout: number.to_string(),
        digest: vec![number; 32],
        size,
        definition_json: format!(r#"{{"size":{number}}}"#),
        ..StageRelease::default()
    })
}

fn part(number: u8, offset: u64, length: u64) -> Body {
    Body::PutReleasePart(PutReleasePart {
        pool: "p".into(),
        rollout: number.to_string(),
        offset,
        data: vec![number; length as usize],
    })
}

fn end(number: u8, outcome: RolloutOutcome) -> Body {
    Body::EndRollout(EndRollout {
        pool: "p".into(),
        rollout: number.to_string(),
        outcome,
        reason: String::new(),
    })
}

fn put_pool() -> Body {
    Body::PutPool(PutPool {
        name: "p".into(),
        definition_json: "{}".into(),
        expected_version: 0,
        create_only: false,
    })
}

fn remove_pool() -> Body {
    Body::RemovePool(RemovePool { name: "p".into() })
}

fn roll_out(machine: &mut Machine, number: u8, outcome: RolloutOutcome) {
    for body in [stage(number, 1), part(number, 0, 1), end(number, outcome)] {
        machine.run(1, body).outcome.unwrap();
    }
}

fn releases(machine: &Machine) -> PoolReleases {
    let row = machine.rows.releases().unwrap();
    row.pools.get("p").cloned().unwrap_or_default()
}

/// The first bytes of the current and previous bundle, and the number of stored parts.
fn stored(machine: &Machine) -> (Vec<u8>, usize) {
    let releases = releases(machine);
    let bundle = |release| machine.rows.bundle(release).unwrap().unwrap()[0];
    let keys = machine.keys().into_iter();
    let parts = keys.filter(|key| matches!(key, RowKey::ReleasePart(_)));
    (releases.all().map(bundle).collect(), parts.count())
}

fn rejection(machine: &mut Machine, body: Body) -> RejectionKind {
    machine.run(1, body).outcome.unwrap_err().kind
}

#[test]
fn rows_keep_the_current_and_the_previous_release() {
    let mut machine = Machine::default();
    for (number, outcome, expected) in [
        (9, Failed, vec![]),
        (1, Deployed, vec![1]),
        (2, Deployed, vec![2, 1]),
        (3, Failed, vec![2, 1]),
        (2, Deployed, vec![2, 1]),
        (1, Cancelled, vec![2, 1]),
        (1, Deployed, vec![1, 2]),
        (4, Deployed, vec![4, 1]),
    ] {
        roll_out(&mut machine, number, outcome);
        assert_eq!(stored(&machine), (expected.clone(), expected.len()));
        let pool = machine.rows.pool("p").unwrap();
        let definition = expected.first().map(|it| format!(r#"{{"size":{it}}}"#));
        assert_eq!(pool.map(|pool| pool.definition_json), definition);
    }
    machine.run(1, stage(5, 1));
    let removal = machine.run(1, remove_pool());
    let names = Vec::from_iter(removal.payloads().into_iter().map(Payload::name));
    assert_eq!(names, ["RolloutEnded", "PoolRemoved"]);
    assert_eq!(stored(&machine), (vec![], 0));
    assert!(
        machine.rows.releases().unwrap().last_ended > 0,
        "the history stays"
    );
    machine.check_replay();
}

#[test]
fn a_bundle_is_uploaded_in_order_and_once() {
    let (mut machine, size) = (Machine::default(), RELEASE_PART_BYTES);
    assert_eq!(
        rejection(&mut machine, stage(1, RELEASE_BYTES_MAX + 1)),
        RejectionKind::Invalid
    );
    machine.run(1, stage(1, size + 2));
    assert_eq!(
        rejection(&mut machine, stage(2, 1)),
        RejectionKind::Conflict
    );
    for early in [part(1, size, 2), part(1, 0, 2), end(1, Deployed)] {
        assert_eq!(rejection(&mut machine, early), RejectionKind::Invalid);
    }
    for (body, events) in [
        (part(1, 0, size), 1),
        (part(1, 0, size), 0),
        (part(1, size, 2), 1),
    ] {
        assert_eq!(machine.run(1, body).payloads().len(), events);
    }
    assert_eq!(
        rejection(&mut machine, part(1, size + 2, 0)),
        RejectionKind::Invalid
    );
    for of_another in [part(2, 0, 1), end(2, Cancelled)] {
        machine
            .run(1, of_another)
            .assert_answer(Answer::Done { existed: false });
    }
    machine.run(1, end(1, Deployed));
    let bundle = machine.rows.bundle(&releases(&machine).current.unwrap());
    assert_eq!(bundle.unwrap(), Some(vec![1; size as usize + 2]));
}

#[test]
fn a_rollout_never_takes_over_another_pool() {
    let mut machine = Machine::default();
    for body in [stage(1, 1), part(1, 0, 1), put_pool()] {
        machine.run(1, body).outcome.unwrap();
    }
    let effects = machine.run(1, end(1, Deployed));
    let [Payload::RolloutEnded(ended)] = effects.payloads()[..] else {
        panic!("the pool was changed");
    };
    assert_eq!(ended.outcome, "failed");
    assert_eq!(
        rejection(&mut machine, stage(1, 1)),
        RejectionKind::AlreadyExists
    );
    machine.run(1, remove_pool());
    roll_out(&mut machine, 1, Deployed);
    machine.run(1, put_pool());
    assert_eq!(
        stored(&machine),
        (vec![1], 1),
        "a change of settings keeps the release"
    );
}
