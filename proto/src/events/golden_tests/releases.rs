//! The events of a rollout.

use snakepit_machine::{Payload, stored};

pub(super) fn full() -> [Payload; 3] {
    let pool = || "deployed".to_owned();
    [
        Payload::ReleaseStaged(stored::ReleaseStaged {
            pool: pool(),
            rollout: "r-1".into(),
            digest: vec![7; 32],
            size: 300,
            definition_json: r#"{"size":1}"#.into(),
            git_commit: "abc".into(),
            git_dirty: true,
        }),
        Payload::ReleasePartPut(stored::ReleasePartPut {
            pool: pool(),
            offset: 298,
            data: vec![1, 255],
            previous: 5,
        }),
        Payload::RolloutEnded(stored::RolloutEnded {
            pool: pool(),
            outcome: "failed".into(),
            reason: "why".into(),
            staged: 4,
            last_part: 6,
            previous: 3,
        }),
    ]
}

pub(super) fn least() -> [Payload; 3] {
    [
        Payload::ReleaseStaged(Default::default()),
        Payload::ReleasePartPut(Default::default()),
        Payload::RolloutEnded(Default::default()),
    ]
}
