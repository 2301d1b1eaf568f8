//! What stays of a job after somebody else has retried it, and after its session has expired.

use snakepit_cluster_tests::raw::assert_refused;
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_machine::Payload;
use snakepit_proto::bridge::HeartbeatRequest;
use snakepit_proto::bridge::bridge_service_client::BridgeServiceClient;
use snakepit_proto::session::{GetJobRequest, Job};
use tonic::Code;

use super::erasure::{SECRET, open_session};
use super::jobs::{Caller, job, secrets_in, start};

#[tokio::test(flavor = "multi_thread")]
async fn the_submitter_keeps_a_job_that_an_operator_retries() {
    let cluster = start(Spec::nodes(1).encrypted().workers(1), &[1]).await;
    cluster.session("s").await;
    let shop = Caller::user(&cluster, "shop").await;
    let bob = Caller::user(&cluster, "bob").await;
    let ops = Caller::user(&cluster, "ops --role admin").await;

    // It fails, because the job that it reads does not exist yet.
    let sum = || [job("sum", "result_of", "part")];
    shop.submit("s", sum()).await.unwrap();
    shop.ended("s", "sum", "failed").await;
    for retrier in [&ops, &shop] {
        retrier.retry("s", "sum").await.unwrap();
        assert_eq!(shop.ended("s", "sum", "failed").await.refusal, "");
    }
    shop.submit("s", [job("part", "echo", SECRET)])
        .await
        .unwrap();
    shop.ended("s", "part", "succeeded").await;
    ops.retry("s", "sum").await.unwrap();
    let retried = shop.ended("s", "sum", "succeeded").await;
    assert!(
        retried.principal == "ops" && secrets_in(&retried)[2],
        "{retried:?}"
    );

    shop.submit("s", sum()).await.unwrap();
    assert_eq!(shop.get("s", "sum").await.position, retried.position);
    assert_eq!(bob.get("s", "sum").await.refusal_kind, "denied");

    next_steps_have_derived_keys(&cluster, &shop).await;
}

/// So they are the same if their parent runs again after a restore.
async fn next_steps_have_derived_keys(cluster: &Cluster, caller: &Caller) {
    for tool in ["submit_plain", "submit_atomic"] {
        let next = format!("after-{tool}");
        caller.submit("s", [job(tool, tool, &next)]).await.unwrap();
        caller.ended("s", tool, "succeeded").await;
        let events = cluster.events(1).await;
        let key_of = |name: &str| {
            let key = events.iter().find_map(|event| match &event.payload {
                Payload::JobSubmitted(job) if job.name == name => Some(job.key.clone()),
                _ => None,
            });
            key.unwrap()
        };
        let mut hasher = blake3::Hasher::new();
        for part in ["name", &key_of(tool), "echo", &next] {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part.as_bytes());
        }
        assert_eq!(key_of(&next), hasher.finalize().to_hex()[..32]);
    }
}

/// Let a session expire, and wait until the log says so.
async fn expire(cluster: &Cluster, admin: &Caller, sessions: &[&str]) {
    let mut bridge = BridgeServiceClient::new(cluster.channel(1).await);
    for id in sessions {
        let request = HeartbeatRequest {
            session_id: (*id).into(),
            ttl_seconds: 1,
            ..HeartbeatRequest::default()
        };
        bridge.heartbeat(admin.request(request)).await.unwrap();
    }
    eventually("the sessions have expired", || async {
        let events = cluster.events(1).await;
        let ends = events
            .iter()
            .filter(|event| matches!(event.payload, Payload::SessionExpired(_)));
        match ends.count() {
            count if count == sessions.len() => Ok(()),
            count => Err(format!("{count} have expired")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_details_of_a_job_outlast_its_expired_session() {
    const SEALED: &str = "sealed:ada-1";
    let spec = Spec::nodes(1).encrypted().workers(1);
    let cluster = start(spec, &[1]).await;
    cluster.session("s").await;
    open_session(&cluster, SEALED, "ada").await;
    let ann = Caller::user(&cluster, "ann").await;
    let bob = Caller::user(&cluster, "bob").await;
    let admin = Caller::user(&cluster, "root --role admin").await;
    let mut failed = Vec::new();
    for session in ["s", SEALED, ""] {
        ann.submit(session, [job("a", "fail", SECRET)])
            .await
            .unwrap();
        failed.push(ann.ended(session, "a", "failed").await);
    }
    expire(&cluster, &admin, &["s", SEALED, "jobs:ann"]).await;

    for before in &failed {
        let after = ann.get(&before.session_id, "a").await;
        assert!(after.reason.contains("session has expired"), "{after:?}");
        assert_eq!(
            Job {
                reason: before.reason.clone(),
                ..after
            },
            *before
        );
    }
    let other = bob.get("s", "a").await;
    assert_eq!(
        (secrets_in(&other), &*other.refusal_kind),
        ([false; 4], "denied")
    );
    assert_refused(
        bob.wait("jobs:ann", "a", 0).await,
        Code::NotFound,
        "a@jobs:ann",
    );
    assert_refused(ann.wait("s", "unknown", 0).await, Code::NotFound, "expired");
    let status = ann.request(GetJobRequest {
        session_id: "s".into(),
        name: "a".into(),
        ..GetJobRequest::default()
    });
    assert_refused(
        ann.jobs().get_job(status).await,
        Code::NotFound,
        "snakepit job show",
    );
    assert_refused(
        ann.retry("s", "a").await,
        Code::NotFound,
        "snakepit job show",
    );

    // New sessions take the ids, one of them for another subject.
    cluster.session("s").await;
    open_session(&cluster, SEALED, "bea").await;
    for session in ["s", SEALED] {
        assert_eq!(
            secrets_in(&ann.get(session, "a").await),
            [true, false, true, true]
        );
    }
    cluster.client().erase_subject("ada").await.unwrap();
    let erased = ann.get(SEALED, "a").await;
    assert!(
        secrets_in(&erased) == [false; 4] && erased.refusal.contains("erased"),
        "{erased:?}"
    );
}
