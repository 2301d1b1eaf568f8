//! The history of a variable: complete and correct, also after rollbacks and a crash of the leader.

use std::collections::BTreeMap;

use snakepit_cluster_tests::calls::{
    Calls, create, get, history, on_any_node, register, roll_back, set,
};
use snakepit_cluster_tests::raw::{any, assert_refused, with_metadata};
use snakepit_cluster_tests::{Cluster, Spec, seed};
use snakepit_proto::bridge::*;
use snakepit_proto::headers::{PRINCIPAL, REQUEST_ID};
use tonic::Code;

const WRITERS: usize = 25;
/// Enough for more than 1,024 versions, and for two pages of the largest size.
const WRITES: usize = 44;
const VERSIONS: usize = 1 + WRITERS * WRITES;

/// A change that a writer has made.
#[derive(Clone, Debug, PartialEq)]
enum Change {
    Set(i64),
    Registered(i64),
    RolledBack(i32),
}

/// Changes by request id.
type Record = BTreeMap<String, Change>;

fn principal(request_id: &str) -> String {
    format!("driver-{}", request_id.split('-').next().unwrap())
}

/// Make `WRITES` random changes through alternating nodes, and return them.
async fn write_versions(
    nodes: Vec<Calls>,
    writer: usize,
    mut random: rand::rngs::StdRng,
) -> Record {
    use rand::RngExt as _;
    let (mut record, mut known) = (Record::new(), 1);
    for number in 0..WRITES {
        let request_id = format!("{writer}-{number}");
        let value = i64::try_from(writer * 1_000_000 + number).unwrap();
        let metadata = BTreeMap::from([("number".to_owned(), request_id.clone())]);
        let principal = principal(&request_id);
        let headers = [
            (REQUEST_ID, request_id.as_str()),
            (PRINCIPAL, principal.as_str()),
        ];
        let change = match random.random_range(0..12) {
            0 => Change::RolledBack(random.random_range(1..=known)),
            1 => Change::Registered(value),
            _ => Change::Set(value),
        };
        let (current, nodes) = (&change, &nodes);
        let version = on_any_node(nodes, writer + number, |mut node| {
            let (headers, metadata) = (&headers, metadata.clone());
            async move {
                match *current {
                    Change::Set(value) => {
                        let message = SetVariableRequest {
                            metadata,
                            ..set("s", "x", value)
                        };
                        let response = node
                            .bridge
                            .set_variable(with_metadata(message, headers))
                            .await?;
                        Ok(response.map(|response| response.new_version))
                    }
                    Change::Registered(value) => {
                        let message = RegisterVariableRequest {
                            metadata,
                            ..register("s", "x", "integer", &value.to_string())
                        };
                        let response = node
                            .bridge
                            .register_variable(with_metadata(message, headers))
                            .await?;
                        Ok(response.map(|response| response.version))
                    }
                    Change::RolledBack(version) => {
                        let message = RollbackVariableRequest {
                            metadata,
                            ..roll_back("s", "x", version)
                        };
                        let response = node
                            .bridge
                            .rollback_variable(with_metadata(message, headers))
                            .await?;
                        Ok(response.map(|response| response.variable.unwrap().version))
                    }
                }
            }
        })
        .await;
        let version = version
            .unwrap_or_else(|status| panic!("{request_id}: {status:?}"))
            .into_inner();
        assert!(
            version > known,
            "{request_id}: version {version} after {known}"
        );
        known = version;
        record.insert(request_id, change);
    }
    record
}

/// Read the whole history from one node, in pages of this size, newest first.
async fn whole_history(node: &Calls, page: i32) -> Vec<VariableHistoryEntry> {
    let (mut entries, mut before) = (Vec::new(), 0);
    loop {
        let response = node
            .bridge
            .clone()
            .get_variable_history(history("s", "x", page, before))
            .await;
        let response = response.unwrap().into_inner();
        assert!(response.entries.len() <= usize::try_from(page).unwrap());
        entries.extend(response.entries);
        before = response.next_before_version;
        if before == 0 {
            return entries;
        }
    }
}

fn number(value: Option<&prost_types::Any>) -> i64 {
    serde_json::from_slice(&value.unwrap().value).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_has_all_versions_as_they_were_written() {
    let mut cluster = Cluster::start(Spec::nodes(3)).await;
    let nodes = cluster.all_calls();
    nodes[0]
        .bridge
        .clone()
        .initialize_session(create("s"))
        .await
        .unwrap();
    let first = nodes[0]
        .bridge
        .clone()
        .register_variable(register("s", "x", "integer", "-1"))
        .await;
    let id = first.unwrap().into_inner().variable_id;
    let seed = seed::choose();
    let writers = (0..WRITERS).map(|writer| {
        let random = seed::random(seed, u64::try_from(writer).unwrap());
        tokio::spawn(write_versions(nodes.clone(), writer, random))
    });
    let writers: Vec<_> = writers.collect();
    snakepit_cluster_tests::eventually("a third is written", || async {
        match cluster.client_of(1).get_variable("s", "x").await {
            Ok(response) if response.value.version as usize > VERSIONS / 3 => Ok(()),
            response => Err(format!("{response:?}")),
        }
    })
    .await;
    let leader = cluster.leader().await;
    cluster.kill(&[leader]);
    cluster.restart(&[leader]).await;
    let mut record = Record::new();
    for writer in writers {
        record.append(&mut writer.await.unwrap());
    }
    assert_eq!(record.len(), WRITERS * WRITES);

    let entries = whole_history(&nodes[0], 1_000).await;
    assert_eq!(entries.len(), VERSIONS, "seed {seed}");
    let by_version: BTreeMap<i32, &VariableHistoryEntry> =
        entries.iter().map(|entry| (entry.version, entry)).collect();
    let mut written = Record::new();
    for (index, entry) in entries.iter().enumerate() {
        let version = i32::try_from(VERSIONS - index).unwrap();
        assert_eq!(
            entry.version, version,
            "versions have no gaps, newest first"
        );
        let cause = entry.cause.as_ref().unwrap();
        let value = number(entry.value.as_ref());
        if version == 1 {
            assert_eq!((value, entry.update_type.as_str()), (-1, "registered"));
            continue;
        }
        let change = match entry.update_type.as_str() {
            "value_change" => Change::Set(value),
            "registered" => Change::Registered(value),
            "rollback" => {
                assert!(entry.rolled_back_to < version);
                assert_eq!(
                    value,
                    number(by_version[&entry.rolled_back_to].value.as_ref()),
                    "{entry:?}"
                );
                Change::RolledBack(entry.rolled_back_to)
            }
            other => panic!("{other}: {entry:?}"),
        };
        assert_eq!(entry.changed_by, principal(&cause.request_id), "{entry:?}");
        assert_eq!(cause.principal, entry.changed_by);
        assert!(
            (1..=3).contains(&cause.node) && !cause.principal_verified,
            "{entry:?}"
        );
        assert_eq!(
            entry.metadata,
            BTreeMap::from([("number".into(), cause.request_id.clone())])
        );
        assert!(entry.timestamp.is_some() && entry.binary_value.is_empty());
        assert_eq!(
            written.insert(cause.request_id.clone(), change),
            None,
            "twice: {entry:?}"
        );
    }
    assert_eq!(written, record, "seed {seed}");
    assert!(entries.is_sorted_by(|newer, older| newer.position > older.position));
    for (node, page) in nodes.iter().zip([100, 333, 1]) {
        if page == 1 {
            // Pages of one entry would take too long. Read only one from the middle, and the last one.
            let response = node
                .bridge
                .clone()
                .get_variable_history(history("s", "x", 1, 1_000))
                .await;
            let response = response.unwrap().into_inner();
            assert_eq!(
                (response.entries, response.next_before_version),
                (vec![by_version[&999].clone()], 999)
            );
            let response = node
                .bridge
                .clone()
                .get_variable_history(history("s", &id, 5, 2))
                .await;
            let response = response.unwrap().into_inner();
            assert_eq!(
                (response.entries, response.next_before_version),
                (vec![by_version[&1].clone()], 0)
            );
            continue;
        }
        assert!(
            whole_history(node, page).await == entries,
            "node {}",
            node.node
        );
    }

    // Roll back to recent and old versions, through each node.
    let mut newest = i32::try_from(VERSIONS).unwrap();
    for (step, target) in [1, 2, newest, newest / 2, 1_024, newest - 1]
        .into_iter()
        .enumerate()
    {
        let (to, from) = (&nodes[step % 3], &nodes[(step + 1) % 3]);
        let response = to
            .bridge
            .clone()
            .rollback_variable(roll_back("s", "x", target))
            .await;
        let response = response.unwrap().into_inner().variable.unwrap();
        newest += 1;
        let value = number(by_version[&target].value.as_ref());
        assert_eq!(
            (
                response.version,
                number(response.value.as_ref()),
                &response.id
            ),
            (newest, value, &id)
        );
        let read = from
            .bridge
            .clone()
            .get_variable(get("s", "x"))
            .await
            .unwrap();
        let read = read.into_inner().variable.unwrap();
        assert_eq!((read.version, number(read.value.as_ref())), (newest, value));
    }
    for (target, reason) in [
        (0, "versions begin at 1"),
        (-1, "versions begin at 1"),
        (newest + 1, "has versions 1 to"),
    ] {
        let response = nodes[1]
            .bridge
            .clone()
            .rollback_variable(roll_back("s", "x", target))
            .await;
        assert_refused(response, Code::InvalidArgument, reason);
    }
    let outdated = RollbackVariableRequest {
        expected_version: 1,
        ..roll_back("s", "x", 1)
    };
    assert_refused(
        nodes[2].bridge.clone().rollback_variable(outdated).await,
        Code::Aborted,
        "not 1",
    );
    // The old value must meet the current constraints.
    let with_minimum = RegisterVariableRequest {
        constraints_json: r#"{"min": 0}"#.into(),
        ..register("s", "x", "integer", "5")
    };
    nodes[0]
        .bridge
        .clone()
        .register_variable(with_minimum)
        .await
        .unwrap();
    let response = nodes[1]
        .bridge
        .clone()
        .rollback_variable(roll_back("s", "x", 1))
        .await;
    assert_refused(
        response,
        Code::InvalidArgument,
        "value -1 is below minimum 0",
    );
    for (change, code, reason) in [
        (
            history("s", "x", 1_001, 0),
            Code::InvalidArgument,
            "limit is 1001",
        ),
        (
            history("s", "x", -1, 0),
            Code::InvalidArgument,
            "limit is -1",
        ),
        (
            history("s", "x", 1, -1),
            Code::InvalidArgument,
            "before_version is -1",
        ),
        (
            history("s", "y", 1, 0),
            Code::NotFound,
            "Variable not found: y",
        ),
        (
            history("t", "x", 1, 0),
            Code::NotFound,
            "Session not found: t",
        ),
    ] {
        assert_refused(
            nodes[2].bridge.clone().get_variable_history(change).await,
            code,
            reason,
        );
    }
    cluster.verify().await;
}

#[tokio::test]
async fn versions_of_arrays_are_restored_exactly() {
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    let mut bridge = cluster.calls(1).bridge;
    bridge.initialize_session(create("s")).await.unwrap();
    let description = r#"{"binary_format":"raw","dtype":"float32","shape":[1],"type":"tensor"}"#;
    let tensor = |bits: u32| RegisterVariableRequest {
        initial_value: Some(any("tensor.binary", description)),
        initial_binary_value: bits.to_le_bytes().to_vec().into(),
        ..register("s", "x", "tensor", "")
    };
    let bits = [0xffa0_1234, 0x7f80_0001, 0x8000_0000];
    for bits in bits {
        bridge.register_variable(tensor(bits)).await.unwrap();
    }
    cluster.kill(&[1]);
    cluster.restart(&[1]).await;
    let mut bridge = cluster.calls(1).bridge;
    let raw = [(snakepit_proto::headers::ARRAYS, "raw")];
    for version in 1..=3_i32 {
        let response = bridge.rollback_variable(with_metadata(roll_back("s", "x", version), &raw));
        let response = response.await.unwrap().into_inner().variable.unwrap();
        let expected = bits[usize::try_from(version).unwrap() - 1].to_le_bytes();
        assert_eq!(response.binary_value, expected.to_vec());
        assert_eq!(response.version, 3 + version);
    }
    let response = bridge
        .get_variable_history(with_metadata(history("s", "x", 10, 0), &raw))
        .await;
    let response = response.unwrap().into_inner();
    let payloads: Vec<_> = response
        .entries
        .iter()
        .map(|entry| entry.binary_value.to_vec())
        .collect();
    let expected: Vec<_> = bits
        .iter()
        .chain(&bits)
        .rev()
        .map(|bits| bits.to_le_bytes().to_vec())
        .collect();
    assert_eq!(payloads, expected);
    cluster.verify().await;
}
