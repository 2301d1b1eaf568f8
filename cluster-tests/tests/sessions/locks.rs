//! Optimizations: only the owner can write a locked variable, on every node, until the lock is released or expires.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use snakepit_cluster_tests::calls::{
    Calls, clean_up, create, delete, get, on_any_node, register, roll_back, set, set_all,
    start_optimization, stop_optimization,
};
use snakepit_cluster_tests::raw::{assert_refused, with_metadata};
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_machine::{Payload, stored};
use snakepit_proto::bridge::*;
use snakepit_proto::headers::{OPTIMIZATION_ID, PRINCIPAL};
use tonic::Code;

const LOCKED: &str = "variable_locked_for_optimization";
const ALICE: (&str, &str) = (PRINCIPAL, "alice");
const BOB: (&str, &str) = (PRINCIPAL, "bob");

async fn register_variables(nodes: &[Calls]) {
    let mut bridge = nodes[0].bridge.clone();
    bridge.initialize_session(create("s")).await.unwrap();
    for name in ["x", "y"] {
        bridge
            .register_variable(register("s", name, "integer", "0"))
            .await
            .unwrap();
    }
}

/// Start the optimization `opt` of `x` as alice, and return its id.
async fn start_as_alice(node: &Calls, lease_ms: i64) -> String {
    let request = StartOptimizationRequest {
        lease_ms,
        ..start_optimization("s", "x", "opt")
    };
    let response = node
        .bridge
        .clone()
        .start_optimization(with_metadata(request, &[ALICE]))
        .await
        .unwrap();
    response.into_inner().optimization_id
}

/// Check that a node refuses all changes of `x` without the id of the optimization.
async fn check_locked(node: &Calls) {
    let mut bridge = node.bridge.clone();
    assert_refused(
        bridge
            .set_variable(with_metadata(set("s", "x", 9), &[BOB]))
            .await,
        Code::FailedPrecondition,
        LOCKED,
    );
    assert_refused(
        bridge
            .register_variable(register("s", "x", "integer", "9"))
            .await,
        Code::FailedPrecondition,
        LOCKED,
    );
    assert_refused(
        bridge.rollback_variable(roll_back("s", "x", 1)).await,
        Code::FailedPrecondition,
        LOCKED,
    );
    assert_refused(
        bridge.delete_variable(delete("s", "x")).await,
        Code::FailedPrecondition,
        LOCKED,
    );
    let atomic = bridge
        .set_variables(set_all("s", &[("x", 9), ("y", 9)], true))
        .await
        .unwrap()
        .into_inner();
    assert!(
        !atomic.success && atomic.new_versions.is_empty() && atomic.errors["x"].contains(LOCKED),
        "{atomic:?}"
    );
    let start = with_metadata(start_optimization("s", "x", "opt"), &[BOB]);
    let response = bridge.start_optimization(start).await;
    assert_refused(response, Code::FailedPrecondition, LOCKED);
    let stop = with_metadata(stop_optimization("s", "x", ""), &[BOB]);
    let response = bridge.stop_optimization(stop).await;
    assert_refused(response, Code::FailedPrecondition, LOCKED);
    let response = bridge
        .cleanup_session(with_metadata(clean_up("s", false), &[BOB]))
        .await;
    assert_refused(
        response,
        Code::FailedPrecondition,
        "locked by optimizer opt",
    );
    let x = bridge
        .get_variable(get("s", "x"))
        .await
        .unwrap()
        .into_inner()
        .variable
        .unwrap();
    let status = x.optimization_status.unwrap();
    assert_eq!(
        (status.optimizing, status.optimizer_id.as_str()),
        (true, "opt")
    );
    assert!(status.started_at.is_some() && status.expires_at.is_some());
    let session = GetSessionRequest {
        session_id: "s".into(),
    };
    assert_eq!(
        bridge
            .get_session(session)
            .await
            .unwrap()
            .into_inner()
            .lock_count,
        1
    );
}

/// Each call once. The rules are tested in `raft/machine/tests`.
#[tokio::test]
async fn only_the_owner_writes() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let nodes = cluster.all_calls();
    register_variables(&nodes).await;
    let (node, mut bridge) = (&nodes[0], nodes[0].bridge.clone());
    let id = start_as_alice(node, 60_000).await;
    check_locked(node).await;
    assert_eq!(start_as_alice(node, 60_000).await, id, "it is renewed");

    let expires = async || {
        let response = node.bridge.clone().get_variable(get("s", "x")).await;
        let x = response.unwrap().into_inner().variable.unwrap();
        let at = x.optimization_status.unwrap().expires_at.unwrap();
        (at.seconds, at.nanos)
    };
    let before = expires().await;
    // Times are in milliseconds.
    tokio::time::sleep(Duration::from_millis(5)).await;
    let owner = [ALICE, (OPTIMIZATION_ID, id.as_str())];
    let write = with_metadata(set("s", "x", 9), &owner);
    bridge.set_variable(write).await.unwrap();
    assert!(expires().await > before, "a write renews the lease");
    let batch = with_metadata(set_all("s", &[("x", 10), ("y", 10)], true), &owner);
    let response = bridge.set_variables(batch).await.unwrap();
    assert!(response.into_inner().success);

    // Stop the optimization by its owner, then by its id, then by force.
    let stop = async |principal: (&'static str, &'static str), id: &str, force: bool| {
        let request = StopOptimizationRequest {
            force,
            ..stop_optimization("s", "x", id)
        };
        let request = with_metadata(request, &[principal]);
        let response = node.bridge.clone().stop_optimization(request).await;
        response.unwrap().into_inner()
    };
    let stopped = stop(ALICE, "", false).await;
    assert!(stopped.success);
    assert_eq!(stopped.final_value.unwrap().value, b"10");
    assert!(!stop(ALICE, "", false).await.success, "nothing is left");
    let new_id = start_as_alice(node, 60_000).await;
    assert_ne!(new_id, id);
    assert!(stop(BOB, &new_id, false).await.success);
    start_as_alice(node, 60_000).await;
    assert!(stop(BOB, "", true).await.success);
    bridge.set_variable(set("s", "x", 12)).await.unwrap();

    for (lease_ms, reason) in [(-1, "lease_ms is -1"), (i64::MAX, "lease_ms is")] {
        let request = StartOptimizationRequest {
            lease_ms,
            ..start_optimization("s", "x", "opt")
        };
        let response = bridge.start_optimization(request).await;
        assert_refused(response, Code::InvalidArgument, reason);
    }
    start_as_alice(node, 60_000).await;
    let force = with_metadata(clean_up("s", true), &[BOB]);
    let response = bridge.cleanup_session(force).await.unwrap();
    assert_eq!(response.into_inner().resources_cleaned, 3);
    cluster.verify().await;
}

/// Other clients try to write all the time. The log shows when they succeeded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_ends_only_after_its_last_renewal() {
    const LEASE_MS: i64 = 2_000;
    let mut cluster = Cluster::start(Spec::nodes(3)).await;
    let nodes = cluster.all_calls();
    register_variables(&nodes).await;
    start_as_alice(&nodes[0], LEASE_MS).await;
    let stop_trying = Arc::new(AtomicBool::new(false));
    let others: Vec<_> = (0..3)
        .map(|first| {
            let (nodes, stop) = (nodes.clone(), stop_trying.clone());
            tokio::spawn(async move {
                let mut accepted = 0;
                while !stop.load(Ordering::Relaxed) {
                    let response = on_any_node(&nodes, first, |mut node| async move {
                        node.bridge
                            .set_variable(with_metadata(set("s", "x", -1), &[BOB]))
                            .await
                    });
                    match response.await {
                        Ok(_) => accepted += 1,
                        Err(status) => drop(assert_refused(
                            Err::<(), _>(status),
                            Code::FailedPrecondition,
                            LOCKED,
                        )),
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                accepted
            })
        })
        .collect();
    let leader = cluster.leader().await;
    for renewal in 0..16 {
        // On a busy machine, the lease can expire. Then this starts a new one, and the log shows writes of others in
        // between.
        let response = on_any_node(&nodes, renewal, |mut node| async move {
            let request = StartOptimizationRequest {
                lease_ms: LEASE_MS,
                ..start_optimization("s", "x", "opt")
            };
            node.bridge
                .start_optimization(with_metadata(request, &[ALICE]))
                .await
        });
        response.await.unwrap();
        if renewal == 6 {
            cluster.kill(&[leader]);
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    let variable = eventually("the other clients can write", || async {
        let response = nodes[usize::try_from(leader).unwrap() % 3]
            .bridge
            .clone()
            .get_variable(get("s", "x"))
            .await;
        let x = response
            .map_err(|status| status.to_string())?
            .into_inner()
            .variable
            .unwrap();
        if x.optimization_status.is_none() && x.value.as_ref().unwrap().value == b"-1" {
            Ok(x)
        } else {
            Err(format!("{x:?}"))
        }
    });
    assert!(variable.await.version > 1);
    stop_trying.store(true, Ordering::Relaxed);
    let mut accepted = 0;
    for other in others {
        accepted += other.await.unwrap();
    }
    assert!(accepted > 0);
    cluster.restart(&[leader]).await;
    let (mut expires_ms, mut starts, mut writes) = (0, 0, 0);
    for event in cluster.verify().await {
        match event.payload {
            Payload::OptimizationStarted(stored::OptimizationStarted {
                renewed, lease_ms, ..
            }) => {
                assert_eq!(
                    renewed,
                    starts > 0 && event.time_ms < expires_ms,
                    "{expires_ms}"
                );
                (expires_ms, starts) = (event.time_ms + lease_ms, starts + 1);
            }
            Payload::VariableSet(_) => {
                assert!(
                    event.time_ms >= expires_ms,
                    "{} is before {expires_ms}",
                    event.time_ms
                );
                writes += 1;
            }
            _ => {}
        }
    }
    assert!(
        starts > 16 && writes >= accepted,
        "{starts} starts, {writes} of {accepted} writes"
    );
}
