//! Random changes of every kind, and a crash of the leader. Replaying the log gives the state of all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use snakepit_cluster_tests::calls::{
    Calls, Change, add_dependency, clean_up, commit, create, delete, delete_program, on_any_node,
    put_program, register, register_tools, remove_dependency, roll_back, set, set_access, set_all,
    start_optimization, stop_optimization,
};
use snakepit_cluster_tests::{Cluster, Spec, seed};
use snakepit_proto::bridge::*;
use snakepit_proto::headers::{OPTIMIZATION_ID, PRINCIPAL, REQUEST_ID};
use snakepit_proto::session::*;
use tonic::Code;

const CLIENTS: u64 = 8;
const CHANGES: usize = 200;
const SESSIONS: [&str; 3] = ["s0", "s1", "s2"];
/// Session ids for imports.
const COPIES: [&str; 5] = ["s0", "s1", "c0", "c1", "c2"];
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const PRINCIPALS: [&str; 3] = ["alice", "bob", ""];

fn pick<'a>(random: &mut StdRng, from: &[&'a str]) -> &'a str {
    from.choose(random).unwrap()
}

/// A random change. Many of them are refused, which must not change anything.
async fn random_change(random: &mut StdRng, nodes: &[Calls]) -> Change {
    let session = pick(random, &SESSIONS);
    let (name, other) = (pick(random, &NAMES), pick(random, &NAMES));
    let number = random.random_range(-50..50);
    let program = pick(random, &["p", "q"]);
    let scope = if random.random_bool(0.3) { "" } else { session };
    match random.random_range(0..100) {
        0..6 => create(session).into(),
        6 => clean_up(session, random.random()).into(),
        7..10 => HeartbeatRequest {
            session_id: session.into(),
            ..Default::default()
        }
        .into(),
        10..22 => {
            let constraints = pick(random, &["", r#"{"max": 20}"#]);
            RegisterVariableRequest {
                constraints_json: constraints.into(),
                ..register(session, name, "integer", &number.to_string())
            }
            .into()
        }
        22..35 => set(session, name, number).into(),
        35..41 => set_all(session, &[(name, number), (other, number)], random.random()).into(),
        41..45 => commit(session, &[(name, number), (other, number)]).into(),
        45..49 => delete(session, name).into(),
        49..57 => roll_back(session, name, random.random_range(1..5)).into(),
        57..64 => add_dependency(
            session,
            name,
            other,
            pick(random, &["", "requires", "relates"]),
        )
        .into(),
        64..68 => remove_dependency(session, name, other).into(),
        68..74 => StartOptimizationRequest {
            lease_ms: 1_000,
            ..start_optimization(session, name, pick(random, &["o1", "o2"]))
        }
        .into(),
        74..79 => StopOptimizationRequest {
            force: random.random(),
            ..stop_optimization(session, name, "")
        }
        .into(),
        79..83 => register_tools(session, pick(random, &["w1", "w2"]), &[name, program]).into(),
        83..86 => set_access(
            session,
            name,
            pick(random, &["", "", r#"{"write": {"principals": ["alice"]}}"#]),
        )
        .into(),
        86..92 => {
            let ttl_seconds = if scope.is_empty() { 1 } else { 0 };
            PutProgramRequest {
                ttl_seconds,
                ..put_program(scope, program, &number.to_string())
            }
            .into()
        }
        92..96 => delete_program(scope, program).into(),
        _ => {
            // Import a copy of the session, if it exists.
            let request = ExportSessionRequest {
                session_id: session.into(),
                ..Default::default()
            };
            let response = nodes[random.random_range(0..3)]
                .sessions
                .clone()
                .export_session(request)
                .await;
            let export = response.ok().map(tonic::Response::into_inner);
            ImportSessionRequest {
                session_id: pick(random, &COPIES).into(),
                export,
                subject: String::new(),
                ..Default::default()
            }
            .into()
        }
    }
}

/// How often each kind of change was accepted, and how often it was refused.
type Counts = BTreeMap<&'static str, (usize, usize)>;

async fn send_changes(nodes: Vec<Calls>, driver: u64, mut random: StdRng) -> Counts {
    let mut counts = Counts::new();
    for number in 0..CHANGES {
        let change = random_change(&mut random, &nodes).await;
        let principal = pick(&mut random, &PRINCIPALS);
        let id = format!("{driver}-{number}");
        let optimization_id = format!("opt_a_{}", random.random_range(0..500));
        let metadata = [
            (REQUEST_ID, id.as_str()),
            (PRINCIPAL, principal),
            (OPTIMIZATION_ID, optimization_id.as_str()),
        ];
        let first = random.random_range(0..3);
        let response = on_any_node(&nodes, first, |node| {
            let (change, metadata) = (&change, &metadata);
            async move { change.send(&node, metadata).await }
        })
        .await;
        let entry = counts.entry(change.name()).or_default();
        match response {
            Ok(_) => entry.0 += 1,
            Err(status) => {
                let expected = [
                    Code::NotFound,
                    Code::InvalidArgument,
                    Code::FailedPrecondition,
                    Code::PermissionDenied,
                    Code::AlreadyExists,
                    Code::Aborted,
                ];
                assert!(expected.contains(&status.code()), "{change:?}: {status:?}");
                entry.1 += 1;
            }
        }
    }
    counts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaying_all_kinds_of_changes_gives_the_rows_of_all_nodes() {
    let seed = seed::choose();
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let nodes = cluster.all_calls();
    let drivers = (0..CLIENTS).map(|driver| {
        tokio::spawn(send_changes(
            nodes.clone(),
            driver,
            seed::random(seed, driver),
        ))
    });
    let drivers: Vec<_> = drivers.collect();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let leader = cluster.leader().await;
    cluster.kill(&[leader]);
    cluster.restart(&[leader]).await;
    let mut counts = Counts::new();
    for driver in drivers {
        for (name, (accepted, refused)) in driver
            .await
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"))
        {
            let entry = counts.entry(name).or_default();
            *entry = (entry.0 + accepted, entry.1 + refused);
        }
    }
    println!("accepted and refused: {counts:?}");
    for name in Change::ALL {
        assert!(
            counts.get(name).is_some_and(|(accepted, _)| *accepted > 0),
            "seed {seed}: {name} was never accepted"
        );
    }
    let events = cluster.verify().await;
    println!("{} events", events.len());
    // The state is the same after a restart.
    let all = cluster.ids();
    cluster.kill(&all);
    cluster.restart(&all).await;
    assert!(cluster.verify().await.len() >= events.len());
}
