//! Reads from the cache of a node.

use std::time::{Duration, Instant};

use snakepit_cluster_tests::calls::{Calls, create, get, on_any_node, register, set};
use snakepit_cluster_tests::raw::{assert_refused, with_metadata};
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_proto::bridge::*;
use snakepit_proto::headers::CONSISTENCY;
use tonic::Code;

const CACHE_TTL: Duration = Duration::from_secs(1);

async fn read(node: &Calls) -> (i32, bool) {
    let response = node
        .bridge
        .clone()
        .get_variable(get("s", "x"))
        .await
        .unwrap()
        .into_inner();
    (response.variable.unwrap().version, response.from_cache)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_reads_are_not_older_than_the_sessions_limit() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let nodes = cluster.all_calls();
    let config = |enable_caching, cache_ttl_seconds| {
        Some(SessionConfig {
            enable_caching,
            cache_ttl_seconds,
            ..Default::default()
        })
    };
    let request = InitializeSessionRequest {
        config: config(true, 1),
        ..create("s")
    };
    nodes[0]
        .bridge
        .clone()
        .initialize_session(request)
        .await
        .unwrap();
    let request = InitializeSessionRequest {
        config: config(true, -1),
        ..create("t")
    };
    assert_refused(
        nodes[1].bridge.clone().initialize_session(request).await,
        Code::InvalidArgument,
        "cache_ttl_seconds is -1",
    );
    nodes[0]
        .bridge
        .clone()
        .register_variable(register("s", "x", "integer", "0"))
        .await
        .unwrap();
    nodes[0]
        .bridge
        .clone()
        .initialize_session(create("plain"))
        .await
        .unwrap();
    nodes[0]
        .bridge
        .clone()
        .register_variable(register("plain", "x", "integer", "0"))
        .await
        .unwrap();
    for node in &nodes {
        eventually("the variable is read from the cache", || async {
            match read(node).await {
                (_, true) => Ok(()),
                other => Err(other),
            }
        })
        .await;
        let mut bridge = node.bridge.clone();
        let bypass = GetVariableRequest {
            bypass_cache: true,
            ..get("s", "x")
        };
        assert!(
            !bridge
                .get_variable(bypass)
                .await
                .unwrap()
                .into_inner()
                .from_cache
        );
        for consistency in ["linearizable", "lease", "stale"] {
            let request = with_metadata(get("s", "x"), &[(CONSISTENCY, consistency)]);
            assert!(
                !bridge
                    .get_variable(request)
                    .await
                    .unwrap()
                    .into_inner()
                    .from_cache,
                "{consistency}"
            );
        }
        assert!(
            !bridge
                .get_variable(get("plain", "x"))
                .await
                .unwrap()
                .into_inner()
                .from_cache
        );
    }

    // A read must return every write that was acknowledged more than `CACHE_TTL` before it began.
    let follower = cluster.follower().await;
    let writers: Vec<_> = cluster
        .others(follower)
        .into_iter()
        .map(|id| cluster.calls(id))
        .collect();
    let reader = cluster.calls(follower);
    let mut written = vec![(Instant::now(), 1)];
    let mut cached = 0;
    for round in 0..4_i64 {
        for value in 0..20 {
            let response = on_any_node(&writers, 0, |mut node| async move {
                node.bridge.set_variable(set("s", "x", value)).await
            });
            written.push((
                Instant::now(),
                response.await.unwrap().into_inner().new_version,
            ));
            let began = Instant::now();
            let (version, from_cache) = read(&reader).await;
            let expected = written
                .iter()
                .filter(|(at, _)| began.duration_since(*at) > CACHE_TTL || !from_cache);
            let expected = expected.map(|(_, version)| *version).max().unwrap_or(0);
            assert!(
                version >= expected,
                "version {version} (from the cache: {from_cache}) instead of {expected}"
            );
            cached += usize::from(from_cache);
        }
        if round % 2 == 0 {
            // After a longer pause, the node must not use its cache until it is up to date.
            cluster.node(follower).pause();
            for value in 0..5 {
                let response = on_any_node(&writers, 0, |mut node| async move {
                    node.bridge.set_variable(set("s", "x", value)).await
                });
                written.push((
                    Instant::now(),
                    response.await.unwrap().into_inner().new_version,
                ));
            }
            tokio::time::sleep(CACHE_TTL + Duration::from_millis(200)).await;
            cluster.node(follower).resume();
        }
    }
    assert!(cached > 0, "nothing was read from the cache");

    // Without a majority, the node returns no cached values after `CACHE_TTL`.
    let others = cluster.others(follower);
    for id in &others {
        cluster.node(*id).pause();
    }
    tokio::time::sleep(CACHE_TTL + Duration::from_millis(200)).await;
    let request = with_metadata(get("s", "x"), &[("grpc-timeout", "1S")]);
    let response = reader.bridge.clone().get_variable(request).await;
    assert!(response.is_err(), "{response:?}");
    for id in &others {
        cluster.node(*id).resume();
    }
    cluster.leader().await;
    cluster.verify().await;
}
