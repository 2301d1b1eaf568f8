//! An example of each row.

use std::collections::BTreeMap;

use snakepit_machine::*;

use super::map;

fn outages() -> OutagesRow {
    let mut outages = OutagesRow::uncapped(1_700_000_000_000);
    outages.add(1_700_000_001_000, 86_400_000);
    (outages.extended_sessions, outages.extended_programs) = (300, 2);
    outages
}

fn answers() -> Kept {
    Kept {
        epoch: 1,
        count: 2,
        began_ms: 1_700_000_000_000,
    }
}

pub(in crate::codec) fn rows() -> Vec<(&'static str, Row)> {
    vec![
        (
            "head",
            Row::Head(HeadRow {
                position: 70_000,
                time_ms: 1_700_000_000_000,
                sessions: 3,
                answers: answers(),
                revision: 9,
                programs: 4,
                pools: 2,
                pools_position: 69_000,
                archived: 300,
                subjects: 3,
                subjects_position: 200,
            }),
        ),
        (
            "session",
            Row::Session(
                SessionRow {
                    id: "session-1".into(),
                    metadata: map(&[("a", "b")]),
                    created_ms: 1_700_000_000_000,
                    ttl_ms: 3_600_000,
                    touched_ms: 1_700_000_000_001,
                    revision: 7,
                    variables: 2,
                    answers: answers(),
                    config: SessionConfig {
                        enable_caching: true,
                        cache_ttl_ms: 5_000,
                        enable_telemetry: true,
                    },
                    imported_from: "session-0".into(),
                    updates: 6,
                    programs: 1,
                    tools: 2,
                    locked: ["x".to_owned()].into(),
                    bindings: [(
                        "pool-1".to_owned(),
                        Binding {
                            node: 2,
                            worker: "worker-2".into(),
                        },
                    )]
                    .into(),
                    subject: String::new(),
                }
                .into(),
            ),
        ),
        (
            "variable",
            Row::Variable(
                VariableRow {
                    id: "var_x_1".into(),
                    name: "x".into(),
                    type_name: "string".into(),
                    value: Value::String("text".into()),
                    constraints_json: String::new(),
                    metadata: map(&[]),
                    version: 2,
                    created_ms: 1,
                    updated_ms: 2,
                    by_tool: true,
                    chain: vec![3, 2],
                    access_json: r#"{"write":{"principals":["ada"]}}"#.into(),
                    rules_position: 2,
                    depends_on: map(&[("y", "derives")]),
                    dependents: map(&[("z", "requires")]),
                    lock: Some(Lock {
                        optimization_id: "opt_x_9".into(),
                        optimizer_id: "mipro".into(),
                        principal: "ada".into(),
                        config: map(&[("trials", "5")]),
                        started_ms: 3,
                        renewed_ms: 4,
                        lease_ms: 30_000,
                    }),
                }
                .into(),
            ),
        ),
        ("request", Row::Request(Answer::VariableDeleted)),
        ("deadline", Row::Deadline),
        (
            "program",
            Row::Program(
                ProgramRow {
                    id: "program-1".into(),
                    value: Value::Map(r#"{"a":1}"#.into()),
                    metadata: map(&[("a", "b")]),
                    version: 2,
                    created_ms: 1,
                    updated_ms: 2,
                    ttl_ms: 3_600_000,
                }
                .into(),
            ),
        ),
        (
            "tool",
            Row::Tool(ToolRow {
                name: "train".into(),
                worker_id: "python-1".into(),
                spec: vec![1, 2, 3],
            }),
        ),
        (
            "subject",
            Row::Subject(SubjectRow {
                name: "ada".into(),
                key_id: "0".repeat(32),
                created_ms: 1,
                erased_ms: 2,
            }),
        ),
        ("outage_end", Row::OutageEnd(1_700_000_000_000)),
        ("outages", Row::Outages(outages())),
        (
            "downtimes",
            Row::Downtimes(
                outages(),
                vec![Downtime {
                    end_ms: 1_700_000_090_000,
                    duration_ms: 60_000,
                }],
            ),
        ),
        ("extension", Row::Extension(1_700_000_000_000)),
        (
            "segment",
            Row::Segment(SegmentRow {
                first: 1,
                last: 300,
                root: vec![7; 32],
                hash: vec![8; 32],
                archived_ms: 3,
            }),
        ),
        (
            "pool",
            Row::Pool(PoolRow {
                name: "pool-1".into(),
                definition_json: r#"{"size":2}"#.into(),
                version: 2,
                created_ms: 1,
                updated_ms: 2,
            }),
        ),
        ("users", Row::Users(users().into())),
        (
            "token_lifetimes",
            Row::TokenLifetimes([("ann".into(), 86_400_000)].into()),
        ),
        ("nodes", Row::Nodes(nodes().into())),
        ("releases", Row::Releases(releases().into())),
        ("release_part", Row::ReleasePart(vec![1, 255])),
        (
            "backup",
            Row::Backup(BackupRow {
                position: 300,
                time_ms: 400,
            }),
        ),
    ]
}

fn releases() -> ReleasesRow {
    let release = |staged| Release {
        rollout: "r-1".into(),
        digest: vec![7; 32],
        size: 300,
        definition_json: r#"{"size":1}"#.into(),
        git_commit: "abc".into(),
        git_dirty: true,
        staged,
        updated_ms: 400,
        parts: vec![staged + 1],
    };
    let releases = PoolReleases {
        current: Some(release(20)),
        previous: Some(release(10)),
        candidate: Some(release(30)),
    };
    ReleasesRow {
        pools: [("pool-1".to_owned(), releases)].into(),
        last_ended: 23,
    }
}

fn users() -> BTreeMap<String, UserRow> {
    let row = UserRow {
        roles: vec!["client".into()],
        sessions: vec!["team-a/*".into()],
        tokens: vec![stored::Token {
            hash: vec![7; 32],
            expires_ms: 1_700_000_000_000,
        }],
    };
    [("ann".to_owned(), row)].into()
}

pub(super) fn nodes() -> NodesRow {
    NodesRow {
        highest: 4,
        nodes: [(3, node("d-3"))].into(),
        removed: [(2, node("d-2"))].into(),
    }
}

pub(super) fn node(incarnation: &str) -> NodeRow {
    NodeRow {
        incarnation: incarnation.into(),
        client: "10.0.0.3:7001".into(),
        peer: "10.0.0.3:7101".into(),
        http: "10.0.0.3:7201".into(),
        web: "10.0.0.3:7301".into(),
        voter: true,
    }
}
