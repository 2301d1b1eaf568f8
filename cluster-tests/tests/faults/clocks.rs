//! Wrong clocks: sessions still end at the right time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use snakepit_client::Client;
use snakepit_cluster_tests::{Cluster, Spec, eventually};

const HOUR_S: i64 = 3_600;

async fn create(client: &Client, id: &str, ttl: Duration) {
    let created = client.create_session(id, Some(ttl), BTreeMap::new()).await;
    assert!(created.unwrap().value, "{id}");
}

/// Check that a session with a TTL of two seconds ends after about two seconds.
async fn session_ends_in_time(client: &Client, id: &str) {
    let began = Instant::now();
    create(client, id, Duration::from_secs(2)).await;
    client.get_session(id).await.unwrap();
    eventually("the session ends", || async {
        let sessions = client
            .find_sessions(&Default::default(), 0, "")
            .await
            .unwrap()
            .value
            .items;
        match sessions.iter().any(|session| session.id == id) {
            true => Err("it still exists"),
            false => Ok(()),
        }
    })
    .await;
    let lifetime = began.elapsed();
    assert!(lifetime >= Duration::from_millis(1_800), "{lifetime:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_clock_of_the_leader_does_not_change_the_time() {
    let mut cluster = Cluster::start(Spec::nodes(3).faulty()).await;
    let client = cluster.client();
    create(&client, "long", Duration::from_secs(3_600)).await;
    for ahead in [2 * HOUR_S, -2 * HOUR_S] {
        let leader = cluster.leader().await;
        cluster.node(leader).faults().clock_ahead_s(ahead);
        tokio::time::sleep(Duration::from_secs(3)).await;
        client.get_session("long").await.unwrap();
        session_ends_in_time(&client, &format!("short{ahead}")).await;
        let offset_ms = cluster
            .client_of(leader)
            .status()
            .await
            .unwrap()
            .clock_offset_ms;
        assert!((offset_ms / 1_000 - ahead).abs() <= 2, "{offset_ms}");

        // The next leader continues with the same time, also if its clock was wrong when it started.
        let follower = cluster.follower().await;
        client.transfer_leader(follower).await.unwrap();
        cluster.node(leader).kill();
        cluster.restart(&[leader]).await;
        client.transfer_leader(leader).await.unwrap();
        client.get_session("long").await.unwrap();
        session_ends_in_time(&client, &format!("later{ahead}")).await;
        cluster.node(leader).faults().clock_ahead_s(0);
    }
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_survives_a_jump() {
    let mut cluster = Cluster::start(Spec::nodes(1).faulty()).await;
    let client = cluster.client();
    create(&client, "long", Duration::from_secs(3_600)).await;
    cluster.node(1).faults().clock_ahead_s(2 * HOUR_S);
    tokio::time::sleep(Duration::from_secs(3)).await;
    client.get_session("long").await.unwrap();
    session_ends_in_time(&client, "short").await;
    cluster.node(1).faults().clock_ahead_s(0);
    session_ends_in_time(&client, "later").await;
}
