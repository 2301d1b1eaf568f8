//! Who sees the values of jobs, whose jobs run, and jobs in sealed sessions.

use std::path::Path;

use serde_json::json;
use snakepit_cluster_tests::calls::{clean_up, create};
use snakepit_cluster_tests::command::output_of;
use snakepit_cluster_tests::raw::{any, assert_refused, with_metadata};
use snakepit_cluster_tests::tools::{Lines, call, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, eventually, skip};
use snakepit_proto::bridge::bridge_service_client::BridgeServiceClient;
use snakepit_proto::cluster::ListCallsRequest;
use snakepit_proto::cluster::cluster_client::ClusterClient;
use snakepit_proto::headers::{AUTHORIZATION, PRINCIPAL};
use snakepit_proto::session::jobs_client::JobsClient;
use snakepit_proto::session::*;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::erasure::{SECRET, all_bytes, contains, files_with, open_session};

/// Sends the requests of one caller to one node.
#[derive(Clone)]
pub(super) struct Caller {
    channel: Channel,
    headers: Vec<(&'static str, String)>,
}

impl Caller {
    pub async fn of(cluster: &Cluster, node: u64) -> Self {
        Self {
            channel: cluster.channel(node).await,
            headers: Vec::new(),
        }
    }

    /// A new user. `words` are those after `snakepit user add`.
    pub async fn user(cluster: &Cluster, words: &str) -> Self {
        let token = cluster.token(&format!("add {words}"));
        let caller = Self::of(cluster, 1).await;
        caller.with(AUTHORIZATION, &format!("Bearer {token}"))
    }

    pub fn with(&self, header: &'static str, value: &str) -> Self {
        let mut caller = self.clone();
        caller.headers.push((header, value.to_owned()));
        caller
    }

    pub fn jobs(&self) -> JobsClient<Channel> {
        JobsClient::new(self.channel.clone())
    }

    pub fn request<T>(&self, message: T) -> Request<T> {
        let headers = self
            .headers
            .iter()
            .map(|(name, value)| (*name, value.as_str()));
        with_metadata(message, &headers.collect::<Vec<_>>())
    }

    /// Returns the session that keeps the jobs.
    pub async fn submit(
        &self,
        session: &str,
        submits: impl Into<Vec<Submit>>,
    ) -> Result<String, Status> {
        let request = self.request(CommitRequest {
            session_id: session.into(),
            submits: submits.into(),
            ..CommitRequest::default()
        });
        Ok(self
            .jobs()
            .commit_jobs(request)
            .await?
            .into_inner()
            .session_id)
    }

    /// A job with all that the caller may see.
    pub async fn wait(&self, session: &str, name: &str, wait_ms: u64) -> Result<Job, Status> {
        let request = self.request(GetJobRequest {
            with_children: true,
            session_id: session.into(),
            name: name.into(),
            wait_ms,
            with_submit: true,
            with_history: true,
            with_steps: true,
        });
        Ok(self.jobs().get_job(request).await?.into_inner())
    }

    pub async fn get(&self, session: &str, name: &str) -> Job {
        self.wait(session, name, 0).await.unwrap()
    }

    /// A job after its end, which must be in this state.
    pub async fn ended(&self, session: &str, name: &str, state: &str) -> Job {
        let job = self.wait(session, name, 30_000).await.unwrap();
        assert_eq!(job.state, state, "{job:?}");
        job
    }

    pub async fn retry(&self, session: &str, name: &str) -> Result<(), Status> {
        let request = self.request(RetryJobRequest {
            force: true,
            position: 0,
            session_id: session.into(),
            name: name.into(),
        });
        self.jobs().retry_job(request).await.map(drop)
    }

    pub async fn cancel(&self, session: &str, names: &[&str]) -> Result<Vec<String>, Status> {
        let request = self.request(CancelJobsRequest {
            position: 0,
            session_id: session.into(),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
        });
        Ok(self
            .jobs()
            .cancel_jobs(request)
            .await?
            .into_inner()
            .cancelled)
    }

    pub async fn pause(&self, node: u64, paused: bool) -> Result<PauseJobsResponse, Status> {
        let request = self.request(PauseJobsRequest { node, paused });
        Ok(self.jobs().pause_jobs(request).await?.into_inner())
    }

    /// All pages of a list.
    pub async fn pages(
        &self,
        mut request: ListJobsRequest,
    ) -> Result<Vec<ListJobsResponse>, Status> {
        let mut pages = Vec::new();
        loop {
            let page = self.jobs().list_jobs(self.request(request.clone())).await?;
            request
                .page_token
                .clone_from(&page.get_ref().next_page_token);
            pages.push(page.into_inner());
            if request.page_token.is_empty() {
                return Ok(pages);
            }
        }
    }

    /// The ids of the jobs in a list.
    pub async fn ids(&self, request: ListJobsRequest) -> Vec<String> {
        let pages = self.pages(request).await.unwrap();
        let jobs = pages.iter().flat_map(|page| &page.jobs);
        jobs.map(|job| format!("{}@{}", job.name, job.session_id))
            .collect()
    }

    /// A running job, when it has reported progress.
    async fn with_progress(&self, session: &str, name: &str) -> Job {
        eventually("the job reports progress", || async {
            let job = self.get(session, name).await;
            if job.progress.is_some() {
                Ok(job)
            } else {
                Err(format!("{job:?}"))
            }
        })
        .await
    }
}

/// A job of a tool with the argument `text`.
pub(super) fn job(name: &str, tool: &str, text: &str) -> Submit {
    Submit {
        name: name.into(),
        tool: tool.into(),
        parameters: [("text".into(), any("string", json!(text).to_string()))].into(),
        ..Submit::default()
    }
}

/// A job that runs until a file exists.
fn held(name: &str, gate: &Path) -> Submit {
    let mut held = job(name, "hold", SECRET);
    held.parameters
        .insert("gate".into(), any("string", json!(gate).to_string()));
    held
}

/// Whether the secret is in a job: in its arguments, progress, result and history.
pub(super) fn secrets_in(job: &Job) -> [bool; 4] {
    let has = |part: &dyn std::fmt::Debug| format!("{part:?}").contains(SECRET);
    let text = |any: Option<&prost_types::Any>| any.is_some_and(|any| contains(&any.value, SECRET));
    let result = job.result.as_ref();
    [
        text(
            job.submit
                .as_ref()
                .and_then(|submit| submit.parameters.get("text")),
        ),
        text(job.progress.as_ref()),
        text(result.and_then(|result| result.result.as_ref())) || has(&result),
        has(&job.history),
    ]
}

pub(super) async fn start(spec: Spec, nodes: &[u64]) -> Cluster {
    let cluster = Cluster::start(spec.adapter("private_jobs")).await;
    for node in nodes {
        cluster
            .wait_for_tool(*node, &call("echo", json!({"text": ""})))
            .await;
    }
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn values_of_jobs_are_for_their_user_and_jobs_end_with_its_rights() {
    let cluster = start(Spec::nodes(1).encrypted().workers(1), &[1]).await;
    for session in ["a/1", "b/1"] {
        cluster.session(session).await;
    }
    let ann = Caller::user(&cluster, "ann --sessions a/*").await;
    let bob = Caller::user(&cluster, "bob").await;
    let auditor = Caller::user(&cluster, "eve --role auditor").await;
    let admin = Caller::user(&cluster, "root --role admin").await;

    only_the_user_and_auditors_see_values(&ann, &bob, &auditor).await;
    tools_have_the_rights_of_their_caller(&ann, &bob).await;
    each_user_has_a_session_for_jobs(&ann, &bob, &auditor).await;

    a_cron_job_becomes_that_of_who_replaces_it(&ann, &bob, &admin).await;

    // The jobs are ready before the rights end, and start afterwards.
    admin.pause(0, true).await.unwrap();
    let cid = Caller::user(&cluster, "cid").await;
    for (caller, session, name) in [
        (&ann, "a/1", "ann"),
        (&ann, "", "own"),
        (&bob, "a/1", "bob"),
        (&cid, "a/1", "cid"),
    ] {
        caller
            .submit(session, [job(name, "echo", "x")])
            .await
            .unwrap();
    }
    for words in ["set ann --sessions c/*", "rm bob", "set cid --role worker"] {
        let words: Vec<_> = ["user"].into_iter().chain(words.split(' ')).collect();
        output_of(cluster.command(&words));
    }
    admin.pause(0, false).await.unwrap();
    for (name, reason) in [
        ("ann", "its user ann may no longer use its session"),
        ("bob", "its user bob was removed"),
        ("cid", "its user cid may no longer call tools"),
    ] {
        let job = admin.ended("a/1", name, "cancelled").await;
        assert!(
            job.reason.starts_with(reason) && job.history.is_empty(),
            "{job:?}"
        );
    }
    ann.ended("", "own", "succeeded").await;
    admin.retry("a/1", "bob").await.unwrap();
    assert_eq!(
        admin.ended("a/1", "bob", "succeeded").await.principal,
        "root"
    );
}

async fn only_the_user_and_auditors_see_values(ann: &Caller, bob: &Caller, auditor: &Caller) {
    let (customer, gate) = (ann.with(PRINCIPAL, "cust-7"), Lines::default());
    customer
        .submit("a/1", [job("failed", "fail", SECRET)])
        .await
        .unwrap();
    let failed = ann.ended("a/1", "failed", "failed").await;
    assert_eq!(
        (&*failed.principal, failed.principal_verified),
        ("ann/cust-7", true)
    );
    customer
        .submit("a/1", [held("held", &gate.path())])
        .await
        .unwrap();
    for reader in [ann, &customer, auditor] {
        let running = reader.with_progress("a/1", "held").await;
        assert_eq!(secrets_in(&running), [true, true, false, false]);
        assert_eq!(
            secrets_in(&reader.get("a/1", "failed").await),
            [true, false, true, true]
        );
    }
    // A declared name gives no rights.
    let other = bob.with(PRINCIPAL, "ann");
    for (name, state) in [("held", "running"), ("failed", "failed")] {
        let job = other.get("a/1", name).await;
        assert_eq!(
            (&*job.state, &*job.refusal_kind, job.history.len()),
            (state, "denied", 1)
        );
        assert!(
            secrets_in(&job) == [false; 4] && !job.reason.contains(SECRET),
            "{job:?}"
        );
    }
    assert_eq!(
        other.get("a/1", "failed").await.history[0].error_type,
        "ValueError"
    );
    // Otherwise, the job would become his.
    assert_refused(
        other.retry("a/1", "failed").await,
        Code::PermissionDenied,
        "only to the user",
    );

    let running = ListJobsRequest {
        node: 1,
        ..ListJobsRequest::default()
    };
    assert_eq!(bob.ids(running).await, ["held@a/1"]);
    std::fs::write(gate.path(), "").unwrap();
    assert!(secrets_in(&ann.ended("a/1", "held", "succeeded").await)[2]);

    // Running calls are shown to those who may use their session.
    let gate = Lines::default();
    bob.submit("b/1", [held("held", &gate.path())])
        .await
        .unwrap();
    let attempt = bob.with_progress("b/1", "held").await.call_id;
    for (caller, expected) in [(bob, &[attempt][..]), (ann, &[])] {
        let mut client = ClusterClient::new(caller.channel.clone());
        let calls = client
            .list_calls(caller.request(ListCallsRequest::default()))
            .await;
        let calls = calls.unwrap().into_inner().calls.into_iter();
        assert_eq!(calls.map(|call| call.call_id).collect::<Vec<_>>(), expected);
    }
    std::fs::write(gate.path(), "").unwrap();
    bob.ended("b/1", "held", "succeeded").await;
}

async fn tools_have_the_rights_of_their_caller(ann: &Caller, bob: &Caller) {
    ann.submit("a/1", [job("reads", "result_of", "held")])
        .await
        .unwrap();
    assert!(secrets_in(&ann.ended("a/1", "reads", "succeeded").await)[2]);
    bob.submit("a/1", [job("spies", "result_of", "held")])
        .await
        .unwrap();
    let error = bob
        .ended("a/1", "spies", "failed")
        .await
        .result
        .unwrap()
        .error_message;
    assert!(
        error.contains("only to the user") && !error.contains(SECRET),
        "{error}"
    );

    ann.submit("a/1", [job("waits", "result_of", "waits")])
        .await
        .unwrap();
    let error = ann
        .ended("a/1", "waits", "failed")
        .await
        .result
        .unwrap()
        .error_message;
    assert!(error.contains("cannot wait"), "{error}");

    for tool in ["submit_plain", "submit_atomic"] {
        let next = format!("after-{tool}");
        ann.submit("a/1", [job(tool, tool, &next)]).await.unwrap();
        ann.ended("a/1", tool, "succeeded").await;
        let job = ann.ended("a/1", &next, "succeeded").await;
        assert_eq!((&*job.principal, &*job.refusal), ("ann", ""));
        assert_eq!(bob.get("a/1", &next).await.refusal_kind, "denied");
    }
}

async fn a_cron_job_becomes_that_of_who_replaces_it(ann: &Caller, bob: &Caller, admin: &Caller) {
    let nightly = |replace| Submit {
        cron: "30 2 29 2 *".into(),
        replace,
        ..job("nightly", "echo", "")
    };
    let replaced_by = async |caller: &Caller| {
        caller.submit("a/1", [nightly(true)]).await.unwrap();
        let job = caller.get("a/1", "nightly").await;
        (job.principal, job.position)
    };
    let first = replaced_by(ann).await;
    assert_eq!(replaced_by(ann).await, first);
    let other = bob.submit("a/1", [nightly(false)]).await;
    assert_refused(other, Code::AlreadyExists, "nightly@a/1");
    assert_eq!(replaced_by(bob).await.0, "bob");
    admin.cancel("a/1", &["nightly"]).await.unwrap();
    admin.retry("a/1", "nightly").await.unwrap();
    assert_eq!(replaced_by(bob).await.0, "bob");
}

async fn each_user_has_a_session_for_jobs(ann: &Caller, bob: &Caller, auditor: &Caller) {
    assert_refused(ann.wait("", "x", 0).await, Code::NotFound, "x@jobs:ann");
    let denied = Code::PermissionDenied;
    // Sessions that clients create are ordinary ones, whatever their ids. Bob has no patterns.
    let mut bridge = BridgeServiceClient::new(bob.channel.clone());
    for id in ["jobs:ann", "jobs:local"] {
        bridge
            .initialize_session(bob.request(create(id)))
            .await
            .unwrap();
        bob.submit(id, [job("x", "echo", "")]).await.unwrap();
        bob.ended(id, "x", "succeeded").await;
        assert_refused(ann.wait(id, "x", 0).await, denied, "may not use");
    }
    let own = ann.submit("", [job("x", "echo", "")]).await;
    assert_refused(
        own,
        Code::FailedPrecondition,
        "an ordinary session has this id",
    );
    for id in ["jobs:ann", "jobs:local"] {
        bridge
            .cleanup_session(bob.request(clean_up(id, true)))
            .await
            .unwrap();
    }
    for (caller, session) in [(ann, "jobs:ann"), (bob, "jobs:bob")] {
        let keeper = caller.submit("", [job("x", "echo", session)]).await;
        assert_eq!(keeper.unwrap(), session);
        caller.ended(session, "x", "succeeded").await;
    }
    for (caller, session) in [(ann, "jobs:bob"), (ann, "b/1"), (bob, "jobs:ann")] {
        assert_refused(caller.wait(session, "x", 0).await, denied, "may not use");
        assert_refused(caller.cancel(session, &["x"]).await, denied, "may not use");
        assert_refused(caller.retry(session, "x").await, denied, "may not use");
        assert_refused(
            caller.submit(session, [job("y", "echo", "")]).await,
            denied,
            "may not use",
        );
    }
    let taken = bridge
        .initialize_session(bob.request(create("jobs:ann")))
        .await;
    assert_refused(taken, denied, "another user");
    // The view would also show the past, in which the id was Bob's.
    let view = ann.request(ViewSessionRequest {
        session_id: "jobs:ann".into(),
        ..ViewSessionRequest::default()
    });
    let mut sessions = sessions_client::SessionsClient::new(ann.channel.clone());
    assert_refused(sessions.view_session(view).await, denied, "may not use");
    let deletion = bob.request(clean_up("jobs:ann", true));
    assert_refused(
        bridge.cleanup_session(deletion).await,
        denied,
        "another user",
    );

    let one_by_one = ListJobsRequest {
        page_size: 1,
        ..ListJobsRequest::default()
    };
    for (caller, hidden) in [
        (ann, &["held@b/1", "x@jobs:bob"][..]),
        (bob, &["x@jobs:ann"]),
    ] {
        let own = caller.ids(one_by_one.clone()).await;
        let mut all = auditor.ids(one_by_one.clone()).await;
        let others: Vec<_> = all.extract_if(.., |id| !own.contains(id)).collect();
        assert_eq!(all, own);
        assert_eq!(others, hidden);
    }
    let pages = format!("{:?}", ann.pages(one_by_one).await.unwrap());
    assert!(
        !pages.contains("b/1") && !pages.contains("jobs:bob"),
        "{pages}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_of_sealed_sessions_are_encrypted_and_end_with_their_subject() {
    const SEALED: &str = "sealed:ada-1";
    // Node 2 seals the arguments and opens the results. Node 1 does the opposite.
    let cluster = start(Spec::nodes(2).workers_on(1, 1), &[1, 2]).await;
    open_session(&cluster, SEALED, "ada").await;
    let caller = Caller::of(&cluster, 2).await;
    let jobs = [job("echo", "echo", SECRET), job("fail", "fail", SECRET)];
    caller.submit(SEALED, jobs.clone()).await.unwrap();
    let echo = caller.ended(SEALED, "echo", "succeeded").await;
    assert_eq!(secrets_in(&echo), [true, false, true, false]);
    let first = caller.ended(SEALED, "fail", "failed").await;
    caller.retry(SEALED, "fail").await.unwrap();
    let again = caller.ended(SEALED, "fail", "failed").await;
    assert!(again.position > first.position);
    assert_eq!(secrets_in(&again), [true, false, true, true]);

    // Encrypted arguments differ each time, but their digests do not.
    caller.submit(SEALED, jobs).await.unwrap();
    assert_eq!(caller.get(SEALED, "fail").await.position, again.position);
    let other = caller.submit(SEALED, [job("echo", "echo", "other")]).await;
    assert_refused(other, Code::AlreadyExists, "echo@sealed:ada-1");
    let atomic = call("submit_atomic", json!({"text": "next"}));
    run_tool(&cluster.client_of(2), in_session(atomic, SEALED)).await;
    assert!(
        caller
            .ended(SEALED, "next", "succeeded")
            .await
            .result
            .is_some()
    );

    let gate = Lines::default();
    let waiting = Submit {
        when_ended: vec!["running".into()],
        ..job("waiting", "echo", SECRET)
    };
    caller
        .submit(SEALED, [held("running", &gate.path()), waiting])
        .await
        .unwrap();
    caller.with_progress(SEALED, "running").await;
    cluster.client().erase_subject("ada").await.unwrap();
    assert_eq!(secrets_in(&caller.get(SEALED, "running").await), [false; 4]);
    std::fs::write(gate.path(), "").unwrap();
    for (name, state, attempts) in [
        ("running", "failed", 1),
        ("waiting", "failed", 0),
        ("echo", "succeeded", 1),
    ] {
        let job = caller.ended(SEALED, name, state).await;
        assert_eq!(
            (secrets_in(&job), &*job.refusal_kind),
            ([false; 4], "refused")
        );
        assert!(
            job.refusal.contains("erased") && job.history.len() == attempts,
            "{job:?}"
        );
    }
    assert_refused(
        caller.submit(SEALED, [job("new", "echo", "")]).await,
        Code::FailedPrecondition,
        "erased",
    );
    assert_refused(
        caller.retry(SEALED, "fail").await,
        Code::FailedPrecondition,
        "erased",
    );

    let bytes = all_bytes(&cluster.client()).await;
    assert!(contains(&bytes, "submit_atomic") && !contains(&bytes, SECRET));
    for node in cluster.ids() {
        let files = files_with(&cluster.node_ref(node).data(), SECRET.as_bytes());
        assert!(files.is_empty(), "{files:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_that_tools_submit_in_a_replay_never_run() {
    let cluster = start(Spec::nodes(1).workers(1), &[1]).await;
    let mark = [("snakepit.replay".to_owned(), "yes".to_owned())];
    cluster
        .client()
        .create_session("fork", None, mark.into())
        .await
        .unwrap();
    let caller = Caller::of(&cluster, 1).await;
    for tool in ["submit_plain", "submit_atomic"] {
        // The call that is replayed can be a job itself.
        let next = format!("after-{tool}");
        caller
            .submit("fork", [job(tool, tool, &next)])
            .await
            .unwrap();
        caller.ended("fork", tool, "succeeded").await;
        let job = caller.get("fork", &next).await;
        assert_eq!((&*job.state, job.attempt), ("cancelled", 0), "{job:?}");
        assert!(job.reason.contains("replay"), "{job:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_of_the_unix_user_are_not_those_of_a_user_with_its_name() {
    let spec = Spec::nodes(1)
        .encrypted()
        .workers(1)
        .set("node.same_user_only", true);
    let cluster = start(spec, &[1]).await;
    cluster.session("s").await;
    let caller = Caller::of(&cluster, 1).await;
    caller.submit("s", [job("a", "echo", "")]).await.unwrap();
    let first = caller.ended("s", "a", "succeeded").await;
    assert!(first.principal_verified);
    let name = first.principal;
    if !name.bytes().all(|byte| byte.is_ascii_lowercase()) {
        return skip("only a user with a plain name can run this");
    }
    // The jobs of this user would be cancelled, because it may not call tools.
    output_of(cluster.command(&["user", "add", &name, "--role", "worker"]));
    let keeper = caller.submit("", [job("a", "echo", "")]).await;
    assert_eq!(keeper.unwrap(), "jobs:local");
    caller
        .submit("s", [job("b", "submit_plain", "c")])
        .await
        .unwrap();
    for (session, name) in [("", "a"), ("s", "b"), ("s", "c")] {
        caller.ended(session, name, "succeeded").await;
    }
}
