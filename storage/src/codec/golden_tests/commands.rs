//! An example of each command.

use std::collections::BTreeMap;

use snakepit_machine::*;

use super::rows::{node, nodes};
use super::{commit, jobs, map};

pub(super) fn reads() -> CallReads {
    let read = |name: &str, version: u64| CallRead {
        session_id: "session-1".into(),
        name: name.into(),
        version,
    };
    CallReads {
        noted: vec![read("x", 3), read("y", 1)],
        left_out: 7,
    }
}

pub(super) fn commands() -> Vec<(&'static str, Command)> {
    let session_id = || "session-1".to_owned();
    let bodies = vec![
        (
            "create_session",
            Body::CreateSession(CreateSession {
                session_id: session_id(),
                metadata: map(&[("a", "b"), ("c", "")]),
                ttl_ms: 3_600_000,
                config: SessionConfig::default(),
                subject: String::new(),
            }),
        ),
        (
            "delete_session",
            Body::DeleteSession(DeleteSession {
                session_id: session_id(),
                force: true,
            }),
        ),
        (
            "touch_session",
            Body::TouchSession(TouchSession {
                session_id: session_id(),
            }),
        ),
        (
            "expire_session",
            Body::ExpireSession(ExpireSession {
                session_id: session_id(),
            }),
        ),
        (
            "register_variable",
            Body::RegisterVariable(RegisterVariable {
                session_id: session_id(),
                name: "x".into(),
                type_name: "integer".into(),
                value: Value::Integer("-123456789012345678901234567890".parse().unwrap()),
                constraints_json: r#"{"min":-1}"#.into(),
                metadata: map(&[("k", "v")]),
                access_json: "{}".into(),
            }),
        ),
        (
            "set_variables",
            Body::SetVariables(SetVariables {
                session_id: session_id(),
                atomic: true,
                updates: vec![
                    SetVariable {
                        identifier: "x".into(),
                        value: Ok(Value::Float(-0.5)),
                        rules_position: 4,
                        expected_version: 3,
                    },
                    SetVariable {
                        identifier: "var_y_1".into(),
                        value: Ok(Value::Boolean(true)),
                        rules_position: 4,
                        expected_version: 0,
                    },
                    SetVariable {
                        identifier: "z".into(),
                        value: Err(Rejection::invalid("not JSON")),
                        rules_position: 4,
                        expected_version: 0,
                    },
                ],
                metadata: map(&[]),
            }),
        ),
        (
            "delete_variable",
            Body::DeleteVariable(DeleteVariable {
                session_id: session_id(),
                identifier: "x".into(),
            }),
        ),
        (
            "rollback_variable",
            Body::RollbackVariable(RollbackVariable {
                session_id: session_id(),
                id: "var_x_1".into(),
                target_version: 2,
                value: Value::Array(
                    Array::new(Dtype::Float32, vec![2, 1], vec![0, 1, 2, 3, 4, 5, 6, 7]).unwrap(),
                ),
                rules_position: 1,
                expected_version: 5,
                metadata: map(&[]),
            }),
        ),
        (
            "set_access",
            Body::SetAccess(SetAccess {
                session_id: session_id(),
                identifier: "x".into(),
                access_json: "{}".into(),
            }),
        ),
        (
            "add_dependency",
            Body::AddDependency(AddDependency {
                session_id: session_id(),
                from: "x".into(),
                to: "y".into(),
                kind: "derives".into(),
            }),
        ),
        (
            "remove_dependency",
            Body::RemoveDependency(RemoveDependency {
                session_id: session_id(),
                from: "x".into(),
                to: "y".into(),
            }),
        ),
        (
            "start_optimization",
            Body::StartOptimization(StartOptimization {
                session_id: session_id(),
                identifier: "x".into(),
                optimizer_id: "mipro".into(),
                config: map(&[("trials", "5")]),
                lease_ms: 30_000,
            }),
        ),
        (
            "stop_optimization",
            Body::StopOptimization(StopOptimization {
                session_id: session_id(),
                identifier: "x".into(),
                optimization_id: "opt_x_9".into(),
                force: false,
            }),
        ),
        (
            "put_program",
            Body::PutProgram(PutProgram {
                session_id: String::new(),
                program_id: "program-1".into(),
                value: Value::List("[1]".into()),
                metadata: map(&[]),
                expected_version: 0,
                ttl_ms: 3_600_000,
            }),
        ),
        (
            "delete_program",
            Body::DeleteProgram(DeleteProgram {
                session_id: session_id(),
                program_id: "program-1".into(),
            }),
        ),
        (
            "expire_program",
            Body::ExpireProgram(ExpireProgram {
                program_id: "program-1".into(),
            }),
        ),
        (
            "register_tools",
            Body::RegisterTools(RegisterTools {
                session_id: session_id(),
                worker_id: "python-1".into(),
                tools: [("train".to_owned(), vec![1, 2, 3])].into(),
            }),
        ),
        (
            "import_session",
            Body::ImportSession(ImportSession {
                session_id: session_id(),
                imported_from: "session-0".into(),
                metadata: map(&[]),
                ttl_ms: 3_600_000,
                config: SessionConfig::default(),
                variables: imported_variables(),
                programs: imported_programs(),
                subject: String::new(),
            }),
        ),
    ];
    let later = pool_and_call_commands()
        .into_iter()
        .chain(commit::commands())
        .chain(jobs::commands());
    let bodies = bodies.into_iter().chain(later);
    let origin = Origin {
        request_id: "request-1".into(),
        is_repeat: true,
        principal: Principal {
            name: "alice".into(),
            verified: true,
        },
        call_id: "call-1".into(),
        tool: "tool".into(),
        worker: "worker-1".into(),
        node: 2,
        optimization_id: "opt_x_9".into(),
    };
    let with_origin = |body| Command {
        origin: origin.clone(),
        body,
    };
    bodies
        .map(|(name, body)| (name, with_origin(body)))
        .collect()
}

pub(super) fn pool_and_call_commands() -> Vec<(&'static str, Body)> {
    let session_id = || "session-1".to_owned();
    vec![
        (
            "put_pool",
            Body::PutPool(PutPool {
                name: "pool-1".into(),
                definition_json: r#"{"size":2}"#.into(),
                expected_version: 3,
                create_only: true,
            }),
        ),
        (
            "remove_pool",
            Body::RemovePool(RemovePool {
                name: "pool-1".into(),
            }),
        ),
        (
            "archive_events",
            Body::ArchiveEvents(ArchiveEvents {
                first: 1,
                last: 300,
                root: vec![7; 32],
                hash: vec![8; 32],
            }),
        ),
        (
            "put_subject",
            Body::PutSubject(PutSubject {
                name: "ada".into(),
                key_id: "0".repeat(32),
            }),
        ),
        (
            "erase_subject",
            Body::EraseSubject(EraseSubject { name: "ada".into() }),
        ),
        (
            "set_sealed",
            Body::SetVariables(SetVariables {
                session_id: "sealed:ada".into(),
                atomic: true,
                updates: vec![SetVariable {
                    identifier: "x".into(),
                    value: Ok(Value::Sealed(Sealed {
                        key_id: "0".repeat(32),
                        data: vec![1, 2, 3],
                    })),
                    rules_position: 4,
                    expected_version: 2,
                }],
                metadata: map(&[]),
            }),
        ),
        (
            "bind_worker",
            Body::BindWorker(BindWorker {
                session_id: session_id(),
                pool: "pool-1".into(),
                node: 2,
                worker: "worker-2".into(),
                replaces: "worker-1".into(),
            }),
        ),
        (
            "unbind_worker",
            Body::UnbindWorker(UnbindWorker {
                session_id: session_id(),
                pool: "pool-1".into(),
                worker: "worker-2".into(),
            }),
        ),
        (
            "start_call",
            Body::StartCall(StartCall {
                session_id: session_id(),
                of_session: session_id(),
                call_id: "call-2".into(),
                pool: "pool-1".into(),
                tool: "train".into(),
                tool_version: "1.2".into(),
                idempotency_key: "key-1".into(),
                arguments: vec![1, 2],
                arguments_digest: vec![8; 32],
                deadline_ms: 30_000,
                attempt: 1,
            }),
        ),
        (
            "end_call",
            Body::EndCall(EndCall {
                session_id: session_id(),
                of_session: session_id(),
                call_id: "call-2".into(),
                pool: "pool-1".into(),
                tool: "train".into(),
                worker: "worker-2".into(),
                node: 2,
                outcome: "raised".into(),
                error_type: "ValueError".into(),
                result: vec![3, 4],
                result_digest: vec![9; 32],
                duration_us: 70_000,
                queued_us: 300,
                chunks: 5,
                attempts: 2,
                idempotency_key: "key-1".into(),
                reads: reads(),
            }),
        ),
        (
            "put_chunks",
            Body::PutChunks(PutChunks {
                session_id: session_id(),
                of_session: session_id(),
                call_id: "call-2".into(),
                batch: 1,
                first: 3,
                chunks: vec![vec![5, 6], vec![]],
            }),
        ),
        (
            "hold_call_key",
            Body::HoldCallKey(HoldCallKey {
                session_id: session_id(),
                of_session: session_id(),
                call_id: "call-2".into(),
                released: true,
            }),
        ),
        (
            "record_calls",
            Body::RecordCalls(RecordCalls {
                calls: vec![CallRecord {
                    call_id: "call-3".into(),
                    session_id: session_id(),
                    pool: "pool-1".into(),
                    tool: "train".into(),
                    tool_version: "1.2".into(),
                    worker: "worker-2".into(),
                    node: 2,
                    principal: "alice".into(),
                    request_id: "request-2".into(),
                    outcome: "ok".into(),
                    error_type: String::new(),
                    arguments_digest: vec![8; 32],
                    result_digest: vec![9; 32],
                    started_ms: 1_700_000_000_000,
                    duration_us: 70_000,
                    queued_us: 300,
                    reads: reads().noted,
                    reads_left_out: reads().left_out,
                    code: String::new(),
                }],
            }),
        ),
        (
            "end_outage",
            Body::EndOutage(EndOutage {
                time_ms: 1_700_000_000_000,
            }),
        ),
        (
            "import_part",
            Body::ImportPart(ImportPart {
                session_id: session_id(),
                variables: imported_variables(),
                programs: imported_programs(),
            }),
        ),
        (
            "put_user",
            Body::PutUser(PutUser {
                name: "ann".into(),
                roles: vec!["client".into()],
                sessions: vec!["team-a/*".into()],
                token_hash: vec![7; 32],
                lifetime_ms: 7_776_000_000,
            }),
        ),
        (
            "remove_user",
            Body::RemoveUser(RemoveUser { name: "ann".into() }),
        ),
        (
            "change_nodes",
            Body::ChangeNodes(ChangeNodes {
                members: nodes().nodes,
                put: [(5, node("d-5"))].into(),
                keep_votes: true,
                remove: [3].into(),
            }),
        ),
        (
            "restore_cluster",
            Body::RestoreCluster(RestoreCluster {
                source: "c-1".into(),
                left_out: 300,
            }),
        ),
        ("log_backup", Body::LogBackup(LogBackup { position: 300 })),
        (
            "stage_release",
            Body::StageRelease(StageRelease {
                pool: "pool-1".into(),
                rollout: "r-1".into(),
                digest: vec![7; 32],
                size: 300,
                definition_json: r#"{"size":1}"#.into(),
                git_commit: "abc".into(),
                git_dirty: true,
            }),
        ),
        (
            "put_release_part",
            Body::PutReleasePart(PutReleasePart {
                pool: "pool-1".into(),
                rollout: "r-1".into(),
                offset: 300,
                data: vec![1, 255],
            }),
        ),
        (
            "end_rollout",
            Body::EndRollout(EndRollout {
                pool: "pool-1".into(),
                rollout: "r-1".into(),
                outcome: RolloutOutcome::Cancelled,
                reason: "why".into(),
            }),
        ),
        (
            "set_ttl",
            Body::SetTtl(SetTtl {
                session_id: session_id(),
                ttl_ms: 300,
            }),
        ),
        (
            "log_worker_control",
            Body::LogWorkerControl(LogWorkerControl {
                action: "restart".into(),
                workers: vec!["w-1".into(), "w-2".into()],
            }),
        ),
    ]
}

fn imported_variables() -> BTreeMap<String, ImportedVariable> {
    let variable = ImportedVariable {
        type_name: "bytes".into(),
        value: Value::Bytes(vec![0, 255]),
        constraints_json: String::new(),
        metadata: map(&[]),
        access_json: String::new(),
        depends_on: map(&[("y", "relates")]),
    };
    [("x".to_owned(), variable)].into()
}

fn imported_programs() -> BTreeMap<String, ImportedProgram> {
    let program = ImportedProgram {
        value: Value::Null,
        metadata: map(&[]),
    };
    [("program-1".to_owned(), program)].into()
}

pub(in crate::codec) fn proposal() -> Proposal {
    let commands = commands().into_iter().map(|(_, command)| command).collect();
    Proposal {
        time_ms: 1_700_000_000_000,
        version: 1,
        limits: Limits::default(),
        commands,
    }
}
