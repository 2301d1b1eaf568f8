//! What the service for jobs accepts and refuses. These nodes have no workers, so the jobs wait for their pool.

use snakepit_cluster_tests::calls::{clean_up, commit, get};
use snakepit_cluster_tests::raw::{assert_refused, header_of};
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_machine::{JOBS_STOPPED_MAX, Payload};
use snakepit_proto::headers::{LIMIT, MISSING};
use snakepit_proto::session::*;
use tonic::Code;

use super::jobs::{Caller, job};

/// A job that nobody runs.
pub(super) fn idle(name: &str) -> Submit {
    Submit {
        pool: "absent".into(),
        ..job(name, "t", "")
    }
}

pub(super) fn changed(change: impl FnOnce(&mut Submit)) -> Submit {
    let mut submit = idle("a");
    change(&mut submit);
    submit
}

pub(super) fn in_states(session: &str, states: &[&str]) -> ListJobsRequest {
    ListJobsRequest {
        session_id: session.into(),
        states: states.iter().map(|state| (*state).to_owned()).collect(),
        page_size: 2,
        ..ListJobsRequest::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_about_jobs_are_checked() {
    let spec = Spec::nodes(1).set("limits.value_bytes_max", 1_024);
    let spec = spec
        .set("limits.watches_max", 1)
        .set("limits.jobs_per_session_max", 600);
    let cluster = Cluster::start(spec).await;
    let caller = Caller::of(&cluster, 1).await;
    for session in ["checks", "lists", "waits", "deleted"] {
        cluster.session(session).await;
    }
    wrong_submits_change_nothing(&cluster, &caller).await;
    lists_have_filters_and_pages(&caller).await;
    waiting_requests_count_as_watches(&caller).await;
    pauses_are_in_the_status(&cluster, &caller).await;
    a_deletion_cancels_the_jobs_of_its_session(&cluster, &caller).await;
    open_jobs_keep_their_session(&cluster, &caller).await;
}

async fn wrong_submits_change_nothing(cluster: &Cluster, caller: &Caller) {
    let invalid = Code::InvalidArgument;
    #[rustfmt::skip]
    let wrong = [
        (idle(""), invalid, "0 bytes"),
        (idle("a@b"), invalid, "contains @"),
        (changed(|job| job.pool.clear()), Code::NotFound, "t"),
        (changed(|job| (job.delay_ms, job.start_at_ms) = (1, 1)), invalid, "give only one"),
        (changed(|job| job.delay_ms = u64::MAX), invalid, "ttl_max_ms"),
        (changed(|job| job.timeout_ms = Some(0)), invalid, "timeout is 0"),
        (changed(|job| job.timeout_ms = Some(u64::MAX)), invalid, "ttl_max_ms"),
        (changed(|job| job.retries = Some(1_001)), invalid, "retries"),
        (changed(|job| job.cron = "30 2 * * * Berlin".into()), invalid, "not a known time zone"),
        (changed(|job| job.when_ended = vec!["b".into()]), Code::NotFound, "b@checks"),
        (Submit { pool: "absent".into(), ..job("a", "t", &"x".repeat(100_000)) }, invalid, "value_bytes_max"),
    ];
    let with_change = |submits| CommitRequest {
        submits,
        ..commit("checks", &[("n", 1)])
    };
    for (submit, code, text) in wrong {
        let request = with_change(vec![idle("first"), submit]);
        assert_refused(caller.jobs().commit_jobs(request).await, code, text);
    }
    let mut calls = cluster.calls(1);
    let request = with_change(vec![idle("first")]);
    assert_refused(
        calls.sessions.commit(request.clone()).await,
        invalid,
        "CommitJobs",
    );
    let without_session = CommitRequest {
        session_id: String::new(),
        ..request.clone()
    };
    assert_refused(
        caller.jobs().commit_jobs(without_session).await,
        invalid,
        "only submit",
    );
    assert_refused(
        calls.bridge.get_variable(get("checks", "n")).await,
        Code::NotFound,
        "n",
    );
    let missing = assert_refused(
        caller.wait("checks", "first", 0).await,
        Code::NotFound,
        "first@checks",
    );
    assert_eq!(header_of(&missing, MISSING), "job");
    assert_refused(
        caller.wait(&"s".repeat(100_000), "a", 0).await,
        invalid,
        "session_id",
    );

    let response = caller
        .jobs()
        .commit_jobs(request)
        .await
        .unwrap()
        .into_inner();
    assert_eq!(response.changed["n"].version, 1);
    let job = caller.get("checks", "first").await;
    assert!(
        job.state == "ready" && job.reason.contains("absent"),
        "{job:?}"
    );
}

async fn lists_have_filters_and_pages(caller: &Caller) {
    let of_other_tool = Submit {
        tool: "other".into(),
        delay_ms: 86_400_000,
        ..idle("e")
    };
    let jobs = [idle("a"), idle("b"), idle("c"), idle("d"), of_other_tool];
    caller.submit("lists", jobs).await.unwrap();
    caller.cancel("lists", &["a", "c"]).await.unwrap();
    let names = async |request| caller.ids(request).await.concat().replace("@lists", "");
    assert_eq!(names(in_states("lists", &[])).await, "bdeac");
    assert_eq!(names(in_states("lists", &["cancelled"])).await, "ac");
    assert_eq!(
        names(in_states("lists", &["waiting", "ready"])).await,
        "bde"
    );
    assert_eq!(names(in_states("lists", &["open"])).await, "bde");
    assert_eq!(names(in_states("lists", &["running", "failed"])).await, "");
    let by_tool = ListJobsRequest {
        tool: "other".into(),
        ..in_states("", &[])
    };
    assert_eq!(names(by_tool.clone()).await, "e");
    let tools = &caller.pages(by_tool).await.unwrap()[0].tools;
    assert_eq!(
        (&*tools[0].tool, tools[0].waiting, tools[0].ready),
        ("other", 1, 0)
    );
    let wrong = caller.pages(in_states("lists", &["done"])).await;
    assert_refused(wrong, Code::InvalidArgument, "succeeded");
    assert_refused(
        caller.pages(in_states("none", &[])).await,
        Code::NotFound,
        "none",
    );
}

async fn waiting_requests_count_as_watches(caller: &Caller) {
    caller.submit("waits", [idle("a")]).await.unwrap();
    assert_eq!(caller.wait("waits", "a", 1).await.unwrap().state, "ready");
    let wait = || Box::pin(caller.wait("waits", "a", 30_000));
    let (refused, _, mut waiting) = futures_util::future::select_all([wait(), wait()]).await;
    let refused = assert_refused(refused, Code::ResourceExhausted, "watches_max");
    assert_eq!(header_of(&refused, LIMIT), "watches_max");
    caller.cancel("waits", &["a"]).await.unwrap();
    // Without its notice, the request would wait for longer than this.
    let ended = tokio::time::timeout(std::time::Duration::from_secs(20), waiting.remove(0)).await;
    assert_eq!(ended.unwrap().unwrap().state, "cancelled");
}

async fn pauses_are_in_the_status(cluster: &Cluster, caller: &Caller) {
    assert_refused(
        caller.pause(7, true).await,
        Code::InvalidArgument,
        "not a member",
    );
    for (node, paused, expected, reason) in [
        (1, true, (false, vec![1]), Some("jobs are paused on node 1")),
        (0, true, (true, vec![1]), Some("jobs are paused")),
        (0, false, (false, vec![]), None),
    ] {
        let response = caller.pause(node, paused).await.unwrap();
        assert_eq!((response.all_paused, response.paused_nodes), expected);
        let status = cluster.status(1).await;
        assert_eq!((status.jobs_paused, status.jobs_paused_nodes), expected);
        let job = caller.get("checks", "first").await;
        let is_right = reason.map_or(!job.reason.contains("paused"), |text| {
            job.reason.starts_with(text)
        });
        assert!(is_right, "{job:?}");
    }
}

async fn a_deletion_cancels_the_jobs_of_its_session(cluster: &Cluster, caller: &Caller) {
    let mut jobs: Vec<_> = (0..JOBS_STOPPED_MAX * 2)
        .map(|number| idle(&number.to_string()))
        .collect();
    jobs.push(Submit {
        when_ended: vec!["0".into()],
        ..idle("last")
    });
    caller.submit("deleted", jobs.clone()).await.unwrap();
    let more: Vec<_> = (0..100)
        .map(|number| idle(&format!("more-{number}")))
        .collect();
    let full = assert_refused(
        caller.submit("deleted", more).await,
        Code::ResourceExhausted,
        "600",
    );
    assert_eq!(header_of(&full, LIMIT), "jobs_per_session_max");

    let mut bridge = cluster.calls(1).bridge;
    bridge
        .cleanup_session(caller.request(clean_up("deleted", false)))
        .await
        .unwrap();
    let events = cluster.events(1).await.into_iter();
    let events = events.filter(|event| event.session_id == "deleted");
    let ended = events.filter_map(|event| match event.payload {
        Payload::JobEnded(ended) => Some(ended.name),
        _ => None,
    });
    let ended: Vec<_> = ended.collect();
    // The end of job 0 must not let the last one start.
    let place = |name: &str| ended.iter().position(|ended| ended == name).unwrap();
    assert_eq!(ended.len(), jobs.len());
    assert!(place("last") < place("0"), "{ended:?}");
    // This request asks for the job's history, so the node finds it in the log.
    let logged = caller.wait("deleted", "0", 0).await.unwrap();
    assert_eq!(logged.state, "cancelled");
    let missing = assert_refused(
        caller.submit("deleted", [idle("0")]).await,
        Code::NotFound,
        "deleted",
    );
    assert_eq!(header_of(&missing, MISSING), "session");
}

async fn open_jobs_keep_their_session(cluster: &Cluster, caller: &Caller) {
    let mut calls = cluster.calls(1);
    // The session gets its short life after its job. It is used before the other one, so it would also expire first.
    cluster.session("short-kept").await;
    caller.submit("short-kept", [idle("a")]).await.unwrap();
    cluster.session("short-other").await;
    for id in ["short-kept", "short-other"] {
        let request = snakepit_proto::bridge::HeartbeatRequest {
            session_id: id.into(),
            ttl_seconds: 1,
            ..Default::default()
        };
        calls.bridge.heartbeat(request).await.unwrap();
    }
    let remain = async |expected: &[&str]| {
        eventually("only these sessions remain", || async {
            let request = snakepit_proto::cluster::ListSessionsRequest {
                pattern: "short-*".into(),
                ..Default::default()
            };
            let page = calls
                .cluster
                .clone()
                .list_sessions(request)
                .await
                .unwrap()
                .into_inner();
            let ids: Vec<_> = page
                .sessions
                .iter()
                .map(|session| &session.session_id)
                .collect();
            if ids == expected {
                Ok(page.sessions)
            } else {
                Err(format!("{ids:?}"))
            }
        })
        .await
    };
    let expires = remain(&["short-kept"]).await[0].expires_at.unwrap();
    let job = caller.get("short-kept", "a").await;
    assert!(expires.seconds.unsigned_abs() > job.submitted_ms / 1_000 + 1);
    caller.cancel("short-kept", &["a"]).await.unwrap();
    remain(&[]).await;
}

#[tokio::test]
async fn a_position_protects_a_later_job_with_the_same_name() {
    use snakepit_client::{JobId, JobRequest};

    let cluster = Cluster::start(Spec::nodes(1)).await;
    let (client, id) = (cluster.client(), JobId::new("one", ""));
    let submit = async || {
        let job = JobRequest {
            tool: "later".into(),
            pool: "later".into(),
            name: "one".into(),
            replace: true,
            ..JobRequest::default()
        };
        client.submit_job(job).await.unwrap();
        client.job_status(&id).await.unwrap().position
    };
    let (old, new) = (submit().await, submit().await);
    assert!(!client.cancel_job_at(&id, old).await.unwrap());
    assert!(client.cancel_job_at(&id, new).await.unwrap());
    let error = client.retry_job_at(&id, old, true).await.unwrap_err();
    assert!(error.to_string().contains("submitted again"), "{error}");
    client.retry_job_at(&id, new, true).await.unwrap();
    assert!(client.job_status(&id).await.unwrap().is_open());
}
