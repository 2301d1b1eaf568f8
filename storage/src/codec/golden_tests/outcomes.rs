//! An example of each outcome.

use snakepit_machine::*;

use super::commit;

pub(in crate::codec) fn outcomes() -> Vec<(&'static str, Outcome)> {
    let refused = Rejection::exhausted("too many");
    vec![
        (
            "session_created",
            Ok(Answer::SessionCreated { created: true }),
        ),
        (
            "session_deleted",
            Ok(Answer::SessionDeleted {
                existed: true,
                resources: 300,
            }),
        ),
        (
            "session_touched",
            Ok(Answer::SessionTouched { valid: false }),
        ),
        (
            "variable_registered",
            Ok(Answer::VariableRegistered {
                id: "var_x_1".into(),
                version: 1,
            }),
        ),
        (
            "variables_set",
            Ok(Answer::VariablesSet {
                versions: [("x".to_owned(), 2)].into(),
                refused: [("y".to_owned(), refused.clone())].into(),
            }),
        ),
        ("variable_deleted", Ok(Answer::VariableDeleted)),
        ("done", Ok(Answer::Done { existed: true })),
        (
            "repeated",
            Ok(Answer::Repeated(Answer::VariableDeleted.into())),
        ),
        (
            "optimization_started",
            Ok(Answer::OptimizationStarted {
                optimization_id: "opt_x_9".into(),
                expires_ms: 1_700_000_030_000,
            }),
        ),
        (
            "variable_rolled_back",
            Ok(Answer::VariableRolledBack {
                version: 3,
                position: 9,
            }),
        ),
        (
            "optimization_stopped",
            Ok(Answer::OptimizationStopped {
                existed: true,
                position: 9,
            }),
        ),
        ("program_put", Ok(Answer::ProgramPut { version: 2 })),
        (
            "session_imported",
            Ok(Answer::SessionImported {
                variables: 2,
                programs: 1,
            }),
        ),
        ("pool_put", Ok(Answer::PoolPut { version: 2 })),
        (
            "worker_bound",
            Ok(Answer::WorkerBound {
                node: 2,
                worker: "worker-2".into(),
                bound: true,
            }),
        ),
        (
            "call_started",
            Ok(Answer::CallStarted {
                call_id: "call-2".into(),
                node: 2,
                position: 9,
            }),
        ),
        (
            "call_ended",
            Ok(Answer::CallEnded {
                outcome: "ok".into(),
                result: vec![3, 4],
                position: 9,
            }),
        ),
        (
            "call_chunks_put",
            Ok(Answer::CallChunksPut {
                position: 9,
                first: 3,
                count: 2,
            }),
        ),
        ("committed", Ok(commit::answer())),
        (
            "user_put",
            Ok(Answer::UserPut {
                expires_ms: 1_700_000_000_000,
            }),
        ),
        (
            "jobs_stopped",
            Ok(Answer::JobsStopped {
                names: vec!["first".into(), "second".into()],
            }),
        ),
        ("rejected", Err(refused)),
        (
            "fenced",
            Err(Rejection::new(RejectionKind::Fenced, "it has ended")),
        ),
    ]
}
