use std::collections::BTreeMap;

use proptest::prelude::*;
use snakepit_machine::{
    Answer, Array, Cause, Dtype, Event, Payload, Principal, Rejection, Sealed, Value, stored,
};

use super::{decode, encode};

fn texts() -> impl Strategy<Value = BTreeMap<String, String>> {
    proptest::collection::btree_map(".{0,8}", ".{0,8}", 0..3)
}

fn value() -> impl Strategy<Value = Value> {
    let dtype = prop::sample::select(Dtype::ALL.to_vec());
    prop_oneof![
        any::<f64>().prop_map(Value::Float),
        any::<i128>().prop_map(|number| Value::Integer(number.into())),
        ".{0,16}".prop_map(Value::String),
        any::<bool>().prop_map(Value::Boolean),
        Just(Value::Null),
        any::<Vec<u8>>().prop_map(Value::Bytes),
        ".{0,16}".prop_map(Value::Map),
        ".{0,16}".prop_map(Value::List),
        (".{0,8}", any::<Vec<u8>>())
            .prop_map(|(key_id, data)| { Value::Sealed(Sealed { key_id, data }) }),
        (dtype, any::<[u8; 16]>()).prop_map(|(dtype, data)| {
            let shape = vec![2, 8 / dtype.size_bytes() as u64];
            Value::Array(Array::new(dtype, shape, data.to_vec()).unwrap())
        }),
    ]
}

fn payload() -> impl Strategy<Value = Payload> {
    (value(), texts()).prop_map(|(value, metadata)| {
        Payload::ProgramPut(stored::ProgramPut {
            program_id: "p".into(),
            value: Some(value),
            metadata,
            version: 1,
            ttl_ms: 0,
        })
    })
}

fn answer() -> impl Strategy<Value = Answer> {
    prop_oneof![
        any::<bool>().prop_map(|created| Answer::SessionCreated { created }),
        any::<(bool, u64)>()
            .prop_map(|(existed, resources)| Answer::SessionDeleted { existed, resources }),
        any::<bool>().prop_map(|valid| Answer::SessionTouched { valid }),
        (".{0,8}", any::<u64>())
            .prop_map(|(id, version)| Answer::VariableRegistered { id, version }),
        (
            proptest::collection::btree_map(".{0,4}", any::<u64>(), 0..3),
            ".{0,4}"
        )
            .prop_map(|(versions, name)| {
                let refused = BTreeMap::from([(name.clone(), Rejection::no_variable(&name))]);
                Answer::VariablesSet { versions, refused }
            }),
        Just(Answer::VariableDeleted),
        proptest::collection::vec(".{0,8}", 0..3).prop_map(|names| Answer::JobsStopped { names }),
        any::<bool>().prop_map(|existed| Answer::Done { existed }),
        (".{0,8}", any::<u64>()).prop_map(|(optimization_id, expires_ms)| {
            Answer::OptimizationStarted {
                optimization_id,
                expires_ms,
            }
        }),
        any::<u64>().prop_map(|version| Answer::ProgramPut { version }),
        any::<(u64, u64)>()
            .prop_map(|(version, position)| Answer::VariableRolledBack { version, position }),
        any::<(bool, u64)>()
            .prop_map(|(existed, position)| Answer::OptimizationStopped { existed, position }),
        any::<(u64, u64)>().prop_map(|(variables, programs)| Answer::SessionImported {
            variables,
            programs
        }),
        any::<u64>().prop_map(|version| Answer::PoolPut { version }),
        (any::<u64>(), ".{0,8}", any::<bool>()).prop_map(|(node, worker, bound)| {
            Answer::WorkerBound {
                node,
                worker,
                bound,
            }
        }),
        (".{0,8}", any::<(u64, u64)>()).prop_map(|(call_id, (node, position))| {
            Answer::CallStarted {
                call_id,
                node,
                position,
            }
        }),
        (".{0,8}", any::<Vec<u8>>(), any::<u64>()).prop_map(|(outcome, result, position)| {
            Answer::CallEnded {
                outcome,
                result,
                position,
            }
        }),
        any::<(u64, u64, u64)>().prop_map(|(position, first, count)| Answer::CallChunksPut {
            position,
            first,
            count,
        }),
    ]
}

proptest! {
    #[test]
    fn events_round_trip(
        numbers in any::<(u64, u64, u64, u64, u64, u64)>(),
        session_id in ".{0,8}",
        request_id in ".{0,8}",
        verified in any::<bool>(),
        answer in proptest::option::of(answer()),
        payload in payload(),
    ) {
        let event = Event {
            position: numbers.0,
            session_id,
            revision: numbers.1,
            raft_index: numbers.2,
            raft_term: numbers.3,
            time_ms: numbers.4,
            principal: Principal { name: "someone".into(), verified },
            cause: Cause { request_id, tool: "tool".into(), node: numbers.5, ..Cause::default() },
            answer,
            payload,
        };
        let bytes = encode(event.clone());
        prop_assert_eq!(&encode(event.clone()), &bytes);
        prop_assert_eq!(decode(&bytes).unwrap(), event);
    }

    #[test]
    fn decoding_never_panics(bytes in any::<Vec<u8>>()) {
        let _ = decode(&bytes);
    }
}
