//! Converts answers between their stored form and the type of the state machine.

use std::collections::BTreeMap;

use snakepit_machine::{
    Answer, ChangedList, EndedCall, ListItems, Rejection, RejectionKind, VariableVersion,
};

use super::DecodeError;
use crate::stored;
use crate::stored::answer::Kind;

/// Converts the answers whose stored messages have the same fields. Arms for both directions convert the others.
macro_rules! answers {
    (
        alike { $($name:ident($message:ident) { $($field:ident),* })* }
        to_stored { $($to:tt)* }
        from_stored { $($from:tt)* }
    ) => {
        fn to_kind(answer: Answer) -> Kind {
            match answer {
                $(Answer::$name { $($field),* } => Kind::$name(stored::$message { $($field),* }),)*
                $($to)*
            }
        }

        fn from_kind(kind: Kind) -> Result<Answer, DecodeError> {
            Ok(match kind {
                $(Kind::$name(stored::$message { $($field),* }) => Answer::$name { $($field),* },)*
                $($from)*
            })
        }
    };
}

answers! {
    alike {
        SessionCreated(SessionCreatedAnswer) { created }
        SessionDeleted(SessionDeletedAnswer) { existed, resources }
        SessionTouched(SessionTouchedAnswer) { valid }
        VariableRegistered(VariableRegisteredAnswer) { id, version }
        Done(DoneAnswer) { existed }
        OptimizationStarted(OptimizationStartedAnswer) { optimization_id, expires_ms }
        VariableRolledBack(VariableRolledBackAnswer) { version, position }
        OptimizationStopped(OptimizationStoppedAnswer) { existed, position }
        ProgramPut(ProgramPutAnswer) { version }
        SessionImported(SessionImportedAnswer) { variables, programs }
        PoolPut(PoolPutAnswer) { version }
        WorkerBound(WorkerBoundAnswer) { node, worker, bound }
        CallStarted(CallStartedAnswer) { call_id, node, position }
        CallEnded(CallEndedAnswer) { outcome, result, position }
        CallChunksPut(CallChunksPutAnswer) { position, first, count }
        UserPut(UserPutAnswer) { expires_ms }
        JobsStopped(JobsStoppedAnswer) { names }
        VariableDeleted(VariableDeletedAnswer) {}
    }

    to_stored {
        Answer::Repeated(answer) => to_kind(*answer),
        Answer::VariablesSet { versions, refused } => Kind::VariablesSet(stored::VariablesSetAnswer {
            versions,
            refused: convert(refused, |rejection| stored::Rejection {
                kind: rejection.kind.name().to_owned(),
                message: rejection.message,
            }),
        }),
        Answer::Committed { changed, sums, lists, attempt, call } => Kind::Committed(stored::CommittedAnswer {
            changed: convert(changed, |variable| stored::VariableVersion {
                id: variable.id,
                version: variable.version,
            }),
            sums,
            lists: convert(lists, |list| stored::ChangedList {
                length: list.length,
                removed_json: list.removed.json,
                removed_sealed: list.removed.sealed,
            }),
            attempt,
            call: call.map(|call| stored::CallEndedAnswer {
                outcome: call.outcome,
                result: call.result,
                position: call.position,
            }),
        }),
    }

    from_stored {
        Kind::VariablesSet(body) => {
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
        Kind::Committed(body) => Answer::Committed {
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
    }
}

pub(super) fn to_stored(answer: Answer) -> stored::Answer {
    let kind = Some(to_kind(answer));
    stored::Answer { kind }
}

pub(super) fn from_stored(stored: stored::Answer) -> Result<Answer, DecodeError> {
    from_kind(stored.kind.ok_or(DecodeError::Unknown("answer"))?)
}

fn convert<A, B>(by_name: BTreeMap<String, A>, each: impl Fn(A) -> B) -> BTreeMap<String, B> {
    let entries = by_name.into_iter();
    entries.map(|(name, item)| (name, each(item))).collect()
}
