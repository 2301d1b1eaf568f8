//! Converts answers between their stored form and the type of the state machine.

use std::collections::BTreeMap;

use snakepit_machine::{
    Answer, ChangedList, EndedCall, ListItems, Rejection, RejectionKind, VariableVersion,
};

use super::DecodeError;
use crate::stored::{self, answer};

pub(super) fn to_stored(answer: Answer) -> stored::Answer {
    let kind = match answer {
        Answer::Repeated(answer) => return to_stored(*answer),
        Answer::SessionCreated { created } => {
            answer::Kind::SessionCreated(stored::SessionCreatedAnswer { created })
        }
        Answer::SessionDeleted { existed, resources } => {
            answer::Kind::SessionDeleted(stored::SessionDeletedAnswer { existed, resources })
        }
        Answer::SessionTouched { valid } => {
            answer::Kind::SessionTouched(stored::SessionTouchedAnswer { valid })
        }
        Answer::VariableRegistered { id, version } => {
            answer::Kind::VariableRegistered(stored::VariableRegisteredAnswer { id, version })
        }
        Answer::VariablesSet { versions, refused } => {
            let refused = refused.into_iter().map(|(identifier, rejection)| {
                let kind = rejection.kind.name().to_owned();
                (
                    identifier,
                    stored::Rejection {
                        kind,
                        message: rejection.message,
                    },
                )
            });
            answer::Kind::VariablesSet(stored::VariablesSetAnswer {
                versions,
                refused: refused.collect(),
            })
        }
        Answer::VariableDeleted => answer::Kind::VariableDeleted(stored::VariableDeletedAnswer {}),
        Answer::Done { existed } => answer::Kind::Done(stored::DoneAnswer { existed }),
        Answer::OptimizationStarted {
            optimization_id,
            expires_ms,
        } => answer::Kind::OptimizationStarted(stored::OptimizationStartedAnswer {
            optimization_id,
            expires_ms,
        }),
        Answer::VariableRolledBack { version, position } => {
            answer::Kind::VariableRolledBack(stored::VariableRolledBackAnswer { version, position })
        }
        Answer::OptimizationStopped { existed, position } => {
            answer::Kind::OptimizationStopped(stored::OptimizationStoppedAnswer {
                existed,
                position,
            })
        }
        Answer::ProgramPut { version } => {
            answer::Kind::ProgramPut(stored::ProgramPutAnswer { version })
        }
        Answer::SessionImported {
            variables,
            programs,
        } => answer::Kind::SessionImported(stored::SessionImportedAnswer {
            variables,
            programs,
        }),
        Answer::PoolPut { version } => answer::Kind::PoolPut(stored::PoolPutAnswer { version }),
        Answer::WorkerBound {
            node,
            worker,
            bound,
        } => answer::Kind::WorkerBound(stored::WorkerBoundAnswer {
            node,
            worker,
            bound,
        }),
        Answer::CallStarted {
            call_id,
            node,
            position,
        } => answer::Kind::CallStarted(stored::CallStartedAnswer {
            call_id,
            node,
            position,
        }),
        Answer::CallEnded {
            outcome,
            result,
            position,
        } => answer::Kind::CallEnded(stored::CallEndedAnswer {
            outcome,
            result,
            position,
        }),
        Answer::CallChunksPut {
            position,
            first,
            count,
        } => answer::Kind::CallChunksPut(stored::CallChunksPutAnswer {
            position,
            first,
            count,
        }),
        Answer::Committed {
            changed,
            sums,
            lists,
            attempt,
            call,
        } => answer::Kind::Committed(stored::CommittedAnswer {
            changed: convert(changed, |VariableVersion { id, version }| {
                stored::VariableVersion { id, version }
            }),
            sums,
            lists: convert(lists, |ChangedList { length, removed }| {
                stored::ChangedList {
                    length,
                    removed_json: removed.json,
                    removed_sealed: removed.sealed,
                }
            }),
            attempt,
            call: call.map(
                |EndedCall {
                     outcome,
                     result,
                     position,
                 }| stored::CallEndedAnswer {
                    outcome,
                    result,
                    position,
                },
            ),
        }),
        Answer::UserPut { expires_ms } => {
            answer::Kind::UserPut(stored::UserPutAnswer { expires_ms })
        }
    };
    stored::Answer { kind: Some(kind) }
}

pub(super) fn from_stored(stored: stored::Answer) -> Result<Answer, DecodeError> {
    Ok(match stored.kind.ok_or(DecodeError::Unknown("answer"))? {
        answer::Kind::SessionCreated(body) => Answer::SessionCreated {
            created: body.created,
        },
        answer::Kind::SessionDeleted(body) => Answer::SessionDeleted {
            existed: body.existed,
            resources: body.resources,
        },
        answer::Kind::SessionTouched(body) => Answer::SessionTouched { valid: body.valid },
        answer::Kind::VariableRegistered(body) => Answer::VariableRegistered {
            id: body.id,
            version: body.version,
        },
        answer::Kind::VariablesSet(body) => {
            let refused = body.refused.into_iter().map(|(identifier, rejection)| {
                let kind = RejectionKind::from_name(&rejection.kind)
                    .ok_or(DecodeError::Unknown("rejection"))?;
                Ok((identifier, Rejection::new(kind, rejection.message)))
            });
            Answer::VariablesSet {
                versions: body.versions,
                refused: refused.collect::<Result<_, DecodeError>>()?,
            }
        }
        answer::Kind::VariableDeleted(_) => Answer::VariableDeleted,
        answer::Kind::Done(body) => Answer::Done {
            existed: body.existed,
        },
        answer::Kind::OptimizationStarted(body) => Answer::OptimizationStarted {
            optimization_id: body.optimization_id,
            expires_ms: body.expires_ms,
        },
        answer::Kind::VariableRolledBack(body) => Answer::VariableRolledBack {
            version: body.version,
            position: body.position,
        },
        answer::Kind::OptimizationStopped(body) => Answer::OptimizationStopped {
            existed: body.existed,
            position: body.position,
        },
        answer::Kind::ProgramPut(body) => Answer::ProgramPut {
            version: body.version,
        },
        answer::Kind::SessionImported(body) => Answer::SessionImported {
            variables: body.variables,
            programs: body.programs,
        },
        answer::Kind::PoolPut(body) => Answer::PoolPut {
            version: body.version,
        },
        answer::Kind::WorkerBound(body) => Answer::WorkerBound {
            node: body.node,
            worker: body.worker,
            bound: body.bound,
        },
        answer::Kind::CallStarted(body) => Answer::CallStarted {
            call_id: body.call_id,
            node: body.node,
            position: body.position,
        },
        answer::Kind::CallEnded(body) => Answer::CallEnded {
            outcome: body.outcome,
            result: body.result,
            position: body.position,
        },
        answer::Kind::CallChunksPut(body) => Answer::CallChunksPut {
            position: body.position,
            first: body.first,
            count: body.count,
        },
        answer::Kind::Committed(body) => Answer::Committed {
            changed: convert(body.changed, |stored| VariableVersion {
                id: stored.id,
                version: stored.version,
            }),
            sums: body.sums,
            lists: convert(body.lists, |stored| ChangedList {
                length: stored.length,
                removed: ListItems {
                    json: stored.removed_json,
                    sealed: stored.removed_sealed,
                },
            }),
            attempt: body.attempt,
            call: body.call.map(|stored| EndedCall {
                outcome: stored.outcome,
                result: stored.result,
                position: stored.position,
            }),
        },
        answer::Kind::UserPut(body) => Answer::UserPut {
            expires_ms: body.expires_ms,
        },
    })
}

fn convert<A, B>(by_name: BTreeMap<String, A>, each: impl Fn(A) -> B) -> BTreeMap<String, B> {
    let entries = by_name.into_iter();
    entries.map(|(name, item)| (name, each(item))).collect()
}
