//! Requests about jobs that come twice with one id. A correct repeat gets its first answer, and any other is refused.

use std::time::Duration;

use snakepit_cluster_tests::calls::clean_up;
use snakepit_cluster_tests::raw::{assert_refused, header_of};
use snakepit_cluster_tests::{Cluster, Spec};
use snakepit_proto::headers::{DONE, PRINCIPAL, REPEAT, REQUEST_ID};
use snakepit_proto::session::*;
use tonic::Code;

use super::job_requests::{changed, idle, in_states};
use super::jobs::Caller;

/// A node with the session `s`.
async fn start() -> (Cluster, Caller) {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    cluster.session("s").await;
    let caller = Caller::of(&cluster, 1).await;
    (cluster, caller)
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_take_effect_once() {
    let (cluster, caller) = start().await;
    cluster.session("once").await;
    repeated_requests_get_their_first_answer(&caller).await;
    super::erasure::open_session(&cluster, "sealed:s", "ada").await;
    for session in ["s", "sealed:s"] {
        a_reused_id_reports_nothing_that_has_not_happened(&caller, session).await;
    }
}

async fn repeated_requests_get_their_first_answer(caller: &Caller) {
    let nightly =
        changed(|job| (job.cron, job.replace) = ("30 2 29 2 * Europe/Berlin".into(), true));
    caller.submit("once", [nightly.clone()]).await.unwrap();
    let first = caller.get("once", "a").await;
    assert_eq!(
        (&*first.state, first.due_ms % 86_400_000),
        ("waiting", 90 * 60_000)
    );
    caller.submit("once", [nightly]).await.unwrap();
    assert_eq!(caller.get("once", "a").await, first);
    assert_refused(
        caller.retry("once", "a").await,
        Code::FailedPrecondition,
        "has not finished",
    );

    assert_refused(
        caller.cancel("once", &["a", "b"]).await,
        Code::NotFound,
        "b@once",
    );
    for _ in 0..2 {
        let cancelled = caller
            .with(REQUEST_ID, "cancel")
            .cancel("once", &["a"])
            .await;
        assert_eq!(cancelled.unwrap(), ["a"]);
    }
    assert!(caller.cancel("once", &["a"]).await.unwrap().is_empty());
    for _ in 0..2 {
        caller
            .with(REQUEST_ID, "retry")
            .retry("once", "a")
            .await
            .unwrap();
    }
    let again = caller.get("once", "a").await;
    assert_eq!((again.due_ms, again.submit), (first.due_ms, first.submit));

    // The first submit also creates the session.
    let replace = changed(|job| job.replace = true);
    let mut positions = Vec::new();
    for _ in 0..2 {
        let keeper = caller
            .with(REQUEST_ID, "submit")
            .submit("", [replace.clone()])
            .await;
        assert_eq!(keeper.unwrap(), "jobs:local");
        positions.push(caller.get("", "a").await.position);
    }
    assert_eq!(positions[0], positions[1]);
    let reused = caller
        .with(REQUEST_ID, "submit")
        .submit("", [idle("b")])
        .await;
    assert_refused(reused, Code::InvalidArgument, "differs in job b");
}

async fn a_reused_id_reports_nothing_that_has_not_happened(caller: &Caller, session: &str) {
    let with = |id| caller.with(REQUEST_ID, id);
    let replacing = |name, delay_ms| Submit {
        replace: true,
        delay_ms,
        ..idle(name)
    };
    caller
        .submit(session, [idle("a"), idle("b"), idle("c")])
        .await
        .unwrap();
    caller.cancel(session, &["b"]).await.unwrap();
    // Each request is repeated after the others. Some of their jobs need no change.
    for _ in 0..2 {
        with("submit")
            .submit(session, [idle("a"), replacing("d", 0)])
            .await
            .unwrap();
        assert_eq!(
            with("cancel").cancel(session, &["b", "d"]).await.unwrap(),
            ["d"]
        );
        with("retry").retry(session, "d").await.unwrap();
    }
    let before = caller.pages(in_states(session, &[])).await.unwrap();
    let later = Submit {
        delay_ms: 1,
        ..idle("c")
    };
    let reused = [
        with("submit")
            .submit(session, [replacing("a", 0)])
            .await
            .map(drop),
        with("submit")
            .submit(session, [replacing("d", 1)])
            .await
            .map(drop),
        with("submit").submit(session, [later]).await.map(drop),
        with("retry")
            .submit(session, [replacing("d", 0)])
            .await
            .map(drop),
        with("submit").retry(session, "d").await,
        with("retry").retry(session, "b").await,
        with("cancel").retry(session, "b").await,
        with("cancel").cancel(session, &["b"]).await.map(drop),
        with("cancel").cancel(session, &["c", "d"]).await.map(drop),
    ];
    for result in reused {
        assert_refused(result, Code::InvalidArgument, "already used");
    }
    assert_eq!(caller.pages(in_states(session, &[])).await.unwrap(), before);

    // This job is newer than the first requests.
    let (session_id, position) = (session.to_owned(), caller.get(session, "d").await.position);
    let cancel = with("cancel").request(CancelJobsRequest {
        session_id: session_id.clone(),
        names: vec!["d".into()],
        position,
    });
    assert_refused(
        caller.jobs().cancel_jobs(cancel).await,
        Code::InvalidArgument,
        "already used",
    );
    let retry = with("retry").request(RetryJobRequest {
        force: true,
        session_id,
        name: "d".into(),
        position,
    });
    assert_refused(
        caller.jobs().retry_job(retry).await,
        Code::InvalidArgument,
        "already used",
    );

    // Correct repeats succeed, whatever has happened to the jobs that they left alone.
    caller.retry(session, "b").await.unwrap();
    for _ in 0..2 {
        with("twice")
            .submit(session, [idle("a"), replacing("a", 1)])
            .await
            .unwrap();
    }
    with("submit")
        .submit(session, [idle("a"), replacing("d", 0)])
        .await
        .unwrap();
    assert_eq!(
        with("cancel").cancel(session, &["b", "d"]).await.unwrap(),
        ["d"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reused_id_does_not_answer_for_later_jobs() {
    let (_cluster, caller) = start().await;
    let with = |id| caller.with(REQUEST_ID, id);
    caller.submit("s", [idle("replaced")]).await.unwrap();
    with("submit").submit("s", [idle("a")]).await.unwrap();
    with("cancel").cancel("s", &["a"]).await.unwrap();
    for name in ["new", "replaced"] {
        let submit = |replace, delay_ms| {
            [Submit {
                replace,
                delay_ms,
                ..idle(name)
            }]
        };
        caller.submit("s", submit(true, 0)).await.unwrap();
        for result in [
            with("cancel").cancel("s", &["a", name]).await.map(drop),
            with("submit").submit("s", submit(false, 1)).await.map(drop),
        ] {
            assert_refused(
                result,
                Code::InvalidArgument,
                format!("differs in job {name}"),
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_can_overlap_its_repeats() {
    let (_cluster, caller) = start().await;
    caller.submit("s", [idle("a")]).await.unwrap();
    for round in 0..40 {
        assert_eq!(caller.cancel("s", &["a"]).await.unwrap(), ["a"]);
        let caller = caller.with(REQUEST_ID, &round.to_string());
        let retry = async |number: u64| {
            tokio::time::sleep(Duration::from_millis(number / 2)).await;
            caller.retry("s", "a").await.unwrap();
        };
        futures_util::future::join_all((0..16).map(retry)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_can_have_the_id_of_another_principal() {
    let (_cluster, caller) = start().await;
    let named = |name| caller.with(REQUEST_ID, "1").with(PRINCIPAL, name);
    caller.submit("s", [idle("a")]).await.unwrap();
    named("ann").cancel("s", &["a"]).await.unwrap();
    named("bob").retry("s", "a").await.unwrap();
    let first = caller.get("s", "a").await.position;
    named("bob").retry("s", "a").await.unwrap();
    assert_eq!(caller.get("s", "a").await.position, first);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeats_are_lost_with_their_session() {
    let (cluster, caller) = start().await;
    let send = async |caller: &Caller| {
        let with = |id| caller.with(REQUEST_ID, id);
        [
            with("1").submit("s", [idle("a")]).await.map(drop),
            with("2").cancel("s", &["a"]).await.map(drop),
            with("3").retry("s", "a").await,
        ]
    };
    send(&caller).await.into_iter().for_each(Result::unwrap);
    let mut bridge = cluster.calls(1).bridge;
    bridge.cleanup_session(clean_up("s", false)).await.unwrap();
    // In the second round, a new session has the id.
    for _ in 0..2 {
        for result in send(&caller.with(REPEAT, "yes")).await {
            let lost = result.unwrap_err();
            assert!(lost.message().contains("has ended since"), "{lost:?}");
            assert_eq!(header_of(&lost, DONE), "maybe");
        }
        cluster.session("s").await;
    }
}
