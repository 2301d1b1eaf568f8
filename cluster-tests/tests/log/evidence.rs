//! The event log as evidence: proofs, exports, past states of sessions, and the authors of values.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value as Json, json};
use snakepit_client::{
    Client, ClientOptions, EventFilter, EventQuery, Moment, Registration, SetMany,
};
use snakepit_cluster_tests::command::{output_of, text};
use snakepit_cluster_tests::signing::signing_cluster;
use snakepit_cluster_tests::{Cluster, audit, programs, seed};
use snakepit_machine::{Payload, Row, RowKey, RowsExt as _, stored};
use snakepit_proto::values;
use snakepit_storage::tree::{verify_consistency, verify_inclusion};
use snakepit_storage::{Replay, StoredEvent};
use tokio::task::JoinSet;

/// The principals that write.
const PRINCIPALS: [&str; 4] = ["ada", "bob", "eve", "kim"];
/// Number of variables. Each request sets all of them.
const NAMES: usize = 40;

/// The principal and the value of each version, by name and version.
type Written = BTreeMap<(String, u64), (String, i64)>;

fn names() -> impl Iterator<Item = String> {
    (0..NAMES).map(|number| format!("v{number:02}"))
}

/// Send a number of requests as one principal. Each of them sets all variables to random values.
async fn write_as(client: Client, principal: &str, mut random: StdRng, requests: usize) -> Written {
    let mut written = Written::new();
    for _ in 0..requests {
        let values: BTreeMap<_, i64> = names()
            .map(|name| (name, random.random_range(0..1_000)))
            .collect();
        let values_json = values
            .iter()
            .map(|(name, value)| (name.clone(), json!(value)));
        let batch = SetMany {
            values: values_json.collect(),
            ..Default::default()
        };
        let answer = client.set_variables("s", batch).await.unwrap().value;
        assert_eq!(answer.refused, BTreeMap::new());
        for (name, version) in answer.versions {
            let value = values[&name];
            let duplicate = written.insert((name, version), (principal.to_owned(), value));
            assert_eq!(duplicate, None, "two writes have the same version");
        }
    }
    written
}

/// Write at least this number of events, as four concurrent principals and through all nodes. Meanwhile, kill and
/// restart a random node `kills` times.
async fn write_events(cluster: &mut Cluster, events: usize, kills: usize) -> Written {
    let seed = seed::choose();
    let options = |principal: &str| ClientOptions {
        principal: principal.to_owned(),
        ..Default::default()
    };
    let first = cluster.client_from(1, options("ada"));
    first
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    let mut written = Written::new();
    for name in names() {
        let registration = Registration {
            name: name.clone(),
            type_name: "integer".into(),
            value: json!(0),
            ..Registration::default()
        };
        first.register_variable("s", registration).await.unwrap();
        written.insert((name, 1), ("ada".into(), 0));
    }
    let requests = events.div_ceil(NAMES * PRINCIPALS.len());
    let mut writers = JoinSet::new();
    for (stream, (principal, node)) in (1..).zip(PRINCIPALS.into_iter().zip([1, 2, 3, 1])) {
        let client = cluster.client_from(node, options(principal));
        let random = seed::random(seed, stream);
        writers.spawn(write_as(client, principal, random, requests));
    }
    let mut random = seed::random(seed, 0);
    let goal = (NAMES + requests * NAMES * PRINCIPALS.len()) as u64;
    for kill in 1..=kills as u64 {
        // Distribute the kills evenly over the writes.
        let target = goal * kill / (kills as u64 + 1);
        while first
            .status()
            .await
            .is_ok_and(|status| status.position < target)
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let leader = cluster.leader().await;
        let killed = match random.random_bool(0.5) {
            true => leader,
            false => cluster.follower().await,
        };
        cluster.kill(&[killed]);
        tokio::time::sleep(Duration::from_millis(random.random_range(0..500))).await;
        cluster.restart(&[killed]).await;
    }
    while let Some(versions) = writers.join_next().await {
        for (version, value) in versions.unwrap() {
            let duplicate = written.insert(version, value);
            assert_eq!(duplicate, None, "two writes have the same version");
        }
    }
    written
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_sign_the_same_tree_and_give_valid_proofs() {
    let (mut cluster, dir, public) = signing_cluster().await;
    write_events(&mut cluster, 480, 1).await;
    let size = cluster.agree().await.position;
    let mut notes = Vec::new();
    for id in cluster.ids() {
        let head = cluster.client_of(id).checkpoint(size).await.unwrap();
        assert_eq!((head.size, &head.key), (size, &public));
        notes.push(head.note);
    }
    assert!(notes.iter().all(|note| *note == notes[0]), "{notes:#?}");

    let client = cluster.client();
    let hash = |bytes: &[u8]| <[u8; 32]>::try_from(bytes).unwrap();
    for position in [1, 2, size / 2, size] {
        let response = client.prove_inclusion(position, size).await.unwrap();
        let proof: Vec<_> = response.proof.iter().map(|bytes| hash(bytes)).collect();
        let (leaf, root) = (hash(&response.leaf), hash(&response.root));
        verify_inclusion(position - 1, &leaf, size, &proof, &root).unwrap();
    }
    for old in [1, 7, size / 2, size] {
        let response = client.prove_consistency(old, size).await.unwrap();
        let proof: Vec<_> = response.proof.iter().map(|bytes| hash(bytes)).collect();
        let (from, to) = (hash(&response.old_root), hash(&response.new_root));
        verify_consistency(old, &from, size, &to, &proof).unwrap();
    }
    let error = client.prove_inclusion(size + 1, 0).await.unwrap_err();
    assert!(error.to_string().contains("hint: "), "{error}");
    let error = client.checkpoint(size + 1).await.unwrap_err();
    assert!(error.to_string().contains("hint: request sizes"), "{error}");
    output_of(cluster.command(&["log", "prove", "3"]));
    output_of(cluster.command(&["log", "prove", "--old", "5"]));

    // Verify the logs against an old checkpoint.
    let note = dir.path().join("note");
    output_of(cluster.command(&["log", "checkpoint", "--size", "40", "--out", text(&note)]));
    let arguments = [
        "log",
        "verify",
        "--checkpoint",
        text(&note),
        "--key",
        &public,
    ];
    let verdicts = cluster.succeed(&arguments).0;
    assert_eq!(verdicts.as_array().unwrap().len(), 3, "{verdicts:#}");
    let forged = std::fs::read_to_string(&note)
        .unwrap()
        .replace("\n40\n", "\n41\n");
    std::fs::write(&note, forged).unwrap();
    let (refused, message) = cluster.run(&arguments);
    assert!(
        !refused.status.success() && message.contains("forged"),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_are_verified_by_independent_code() {
    let (mut cluster, dir, public) = signing_cluster().await;
    write_events(&mut cluster, 480, 1).await;
    let verifies = |file: &Path| {
        let verifier = Command::new(programs::python())
            .args(["-m", "snakepit.verify", text(file), "--key", &public])
            .output()
            .unwrap();
        (verifier.status.success(), format!("{verifier:?}"))
    };
    for (name, options) in [
        ("all.jsonl", [].as_slice()),
        ("part.jsonl", ["--from", "20", "--to", "50"].as_slice()),
    ] {
        let file = dir.path().join(name);
        let arguments = [&["log", "export", "--out", text(&file)], options].concat();
        let summary = cluster.succeed(&arguments).0;
        assert_eq!(summary["signed"], true, "{summary:#}");
        let (valid, output) = verifies(&file);
        assert!(valid, "{output}");

        let content = std::fs::read(&file).unwrap();
        // An interrupted export continues, and has the same content in the end.
        std::fs::write(&file, &content[..content.len() / 2]).unwrap();
        assert!(!verifies(&file).0);
        output_of(cluster.command(&arguments));
        assert_eq!(std::fs::read(&file).unwrap(), content);
        assert!(verifies(&file).0);

        let mut forged = String::from_utf8(content).unwrap();
        forged = forged.replacen("\"ada\"", "\"eve\"", 1);
        std::fs::write(&file, forged).unwrap();
        assert!(!verifies(&file).0);
    }
    let filtered = cluster
        .run(&[
            "log",
            "export",
            "--out",
            text(&dir.path().join("f")),
            "--principal",
            "ada",
        ])
        .0;
    assert_eq!(filtered.status.code(), Some(2));
}

/// The events of an export.
fn exported(file: &Path) -> impl Iterator<Item = StoredEvent> {
    let lines = BufReader::new(std::fs::File::open(file).unwrap()).lines();
    lines.map(|line| {
        let line: Json = serde_json::from_str(&line.unwrap()).unwrap();
        let hash = line["hash"].as_str().unwrap();
        StoredEvent {
            position: line["position"].as_u64().unwrap(),
            bytes: STANDARD.decode(line["bytes"].as_str().unwrap()).unwrap(),
            hash: blake3::Hash::from_hex(hash).unwrap().into(),
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn past_states_equal_the_replayed_log() {
    /// Number of times that a node is killed meanwhile.
    const KILLS: usize = 2;
    // Minimum number of events: `SNAKEPIT_EVENTS`, or 3,000.
    let variable = std::env::var("SNAKEPIT_EVENTS").ok();
    let event_count = variable.map_or(3_000, |count| {
        count.parse().expect("SNAKEPIT_EVENTS is a number")
    });

    let (mut cluster, dir, _) = signing_cluster().await;
    let written = write_events(&mut cluster, event_count, KILLS).await;
    let client = cluster.client();
    let position = cluster.agree().await.position;
    assert!(position >= event_count as u64);
    let file = dir.path().join("events.jsonl");
    output_of(cluster.command(&["log", "export", "--out", text(&file)]));

    // At random positions, the past state of a session equals the result of replaying the exported events up to there.
    let mut random = seed::random(seed::choose(), 0);
    let mut events = exported(&file);
    let mut replay = Replay::new();
    let begin = NAMES as u64;
    let mut positions: Vec<u64> = (0..event_count / 100)
        .map(|_| random.random_range(begin..=position))
        .collect();
    positions.sort_unstable();
    for moment in positions {
        while replay.position() < moment {
            replay.feed(&events.next().unwrap()).unwrap();
        }
        let export = client
            .export_session_at("s", Moment::Position(moment))
            .await
            .unwrap()
            .value;
        let session = replay.rows().session("s").unwrap().unwrap();
        assert_eq!(export.revision, session.revision);
        let exported_values: BTreeMap<_, _> = export
            .variables
            .into_iter()
            .map(|variable| {
                let value = values::decode(&variable.value.unwrap(), &[]).unwrap();
                (variable.name, (variable.version as u64, value))
            })
            .collect();
        let replayed_values: BTreeMap<_, _> = replay
            .rows()
            .to_memory()
            .unwrap()
            .iter()
            .filter_map(|(key, row)| match (key, row) {
                (RowKey::Variable(_, name), Row::Variable(row)) => {
                    Some((name.clone(), (row.version, row.value.clone())))
                }
                _ => None,
            })
            .collect();
        assert_eq!(exported_values, replayed_values, "at {moment}");
    }

    // `blame` shows the principal that wrote each version.
    let mut blamed_versions = Written::new();
    for name in names() {
        let blamed = cluster
            .succeed(&["var", "blame", &name, "--session", "s"])
            .0;
        for line in blamed.as_array().unwrap() {
            let version = line["version"].as_u64().unwrap();
            let principal = line["principal"]["name"].as_str().unwrap().to_owned();
            let value = line["value"].as_i64().unwrap();
            blamed_versions.insert((name.clone(), version), (principal, value));
        }
    }
    let differs = |key: &&(String, u64)| blamed_versions.get(*key) != written.get(*key);
    let difference = blamed_versions.keys().chain(written.keys()).find(differs);
    assert_eq!(
        difference,
        None,
        "{:?} {:?}",
        difference.map(|key| blamed_versions.get(key)),
        difference.map(|key| written.get(key))
    );
    let last = cluster.succeed(&["log", "blame", "s"]).0;
    assert_eq!(last.as_array().unwrap().len(), NAMES);

    // Filters return exactly the matching events.
    let filter = EventFilter {
        events: vec!["VariableSet".into()],
        variable: "v01".into(),
        principal: "eve".into(),
        ..Default::default()
    };
    let query = EventQuery {
        filter,
        ..Default::default()
    };
    let events = audit::events(&client, query).await;
    let expected = written
        .iter()
        .filter(|((name, _), (principal, _))| name == "v01" && principal == "eve");
    assert_eq!(events.len(), expected.count());
    assert!(events.iter().all(|event| event.principal.name == "eve"
        && matches!(&event.payload, Payload::VariableSet(stored::VariableSet { name, .. }) if name == "v01")));
    let unknown = cluster
        .run(&["log", "replay", "--event", "VariableWritten"])
        .0;
    assert_eq!(unknown.status.code(), Some(2));

    // A fork of a session that has ended has its past values, and names its origin.
    let middle = position / 2;
    let (fork_moment, moment) = (Moment::Position(middle), middle.to_string());
    let past = client
        .export_session_at("s", fork_moment)
        .await
        .unwrap()
        .value;
    client.delete_session("s").await.unwrap();
    output_of(cluster.command(&["session", "fork", "s", "--at", &moment, "--as", "fork"]));
    let fork = client.export_session("fork").await.unwrap().value;
    let values = |export: snakepit_client::SessionExport| {
        let values = export
            .variables
            .into_iter()
            .map(|variable| (variable.name, variable.value));
        values.collect::<BTreeMap<_, _>>()
    };
    assert_eq!(values(fork), values(past));
    let (replay, _) = audit::replay(&client, cluster.agree().await.position).await;
    let row = replay.rows().session("fork").unwrap().unwrap();
    assert!(row.imported_from.starts_with("s@"), "{}", row.imported_from);
    let differences = cluster
        .succeed(&[
            "log",
            "diff",
            &moment,
            &(position).to_string(),
            "--session",
            "s",
        ])
        .0;
    assert!(!differences.as_array().unwrap().is_empty());
    // Without `--session`, the differences include the ended session and its fork.
    let end = cluster.agree().await.position.to_string();
    let differences = cluster
        .succeed(&["log", "diff", &position.to_string(), &end])
        .0;
    let changes: Vec<_> = differences
        .as_array()
        .unwrap()
        .iter()
        .filter(|change| change["variable"].is_null())
        .map(|change| (change["session"].as_str(), change["change"].as_str()))
        .collect();
    let expected_changes = [(Some("fork"), Some("added")), (Some("s"), Some("removed"))];
    assert_eq!(changes, expected_changes);
    assert_eq!(differences.as_array().unwrap().len(), 2 + 2 * NAMES);
    let state = cluster.succeed(&["log", "state", "--at", &moment]).0;
    assert_eq!(state.as_array().unwrap().len(), NAMES);
}
