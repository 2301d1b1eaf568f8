//! Appends to a workflow's journal on the stream of a handwritten worker.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message as _;
use snakepit_client::NewSession;
use snakepit_cluster_tests::audit::session_events;
use snakepit_cluster_tests::deadline::TIMEOUT;
use snakepit_cluster_tests::raw::{integer, with_metadata};
use snakepit_cluster_tests::users::with_token;
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{Event, Payload};
use snakepit_proto::bridge::{Durable, ToolSpec};
use snakepit_proto::headers::{CALL_TOKEN, DONE, ERROR_KIND, REASON};
use snakepit_proto::session::jobs_client::JobsClient;
use snakepit_proto::session::{
    AppendJournalRequest, AppendJournalResponse, Change, CommitRequest, GetJobRequest,
    LoadJournalRequest, LoadJournalResponse, Submit, change,
};
use snakepit_proto::worker::worker_service_client::WorkerServiceClient;
use snakepit_proto::worker::{
    self, Append, AppendOutcome, FromWorker, Heartbeat, Hello, Results, ToWorker, from_worker,
    to_worker,
};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Request, Status, Streaming};

const JOB: &str = "job";
const UNSENT_MAX: usize = 1024;
/// The trace context of the workflow's submit.
const SUBMIT_TRACE: &str = "00-11111111111111111111111111111111-2222222222222222-01";

/// A worker that has received the first attempt of a workflow.
struct Worker {
    outgoing: mpsc::Sender<from_worker::Message>,
    incoming: Streaming<ToWorker>,
    call: worker::Call,
    _heartbeats: AbortOnDropHandle<()>,
}

impl Worker {
    /// Connect to a node and submit a job. `tokens` are those of the worker and of the submitter.
    async fn start(cluster: &Cluster, node: u64, session: &str, tokens: [&str; 2]) -> Self {
        let tool = ToolSpec {
            name: "flow".into(),
            durable: Some(Durable::default()),
            metadata: [("snakepit.workflow".into(), "true".into())].into(),
            ..ToolSpec::default()
        };
        let hello = Hello {
            protocol: 2,
            revision: 6,
            worker_id: "by-hand".into(),
            offer: "flows".into(),
            tools: vec![tool],
            slots: 1,
            credits: 1,
            ..Hello::default()
        };
        let (outgoing, messages) = mpsc::channel(UNSENT_MAX);
        outgoing
            .try_send(from_worker::Message::Hello(hello))
            .unwrap();
        let messages = ReceiverStream::new(messages).map(|message| FromWorker {
            message: Some(message),
        });
        let channel = cluster.channel(node).await;
        let mut client = WorkerServiceClient::new(channel.clone());
        let incoming = client.connect(request(messages, tokens[0])).await;
        let mut worker = Self {
            _heartbeats: AbortOnDropHandle::new(tokio::spawn(beat(outgoing.clone()))),
            outgoing,
            incoming: incoming.unwrap().into_inner(),
            call: worker::Call::default(),
        };
        let submit = CommitRequest {
            session_id: session.into(),
            submits: vec![Submit {
                name: JOB.into(),
                tool: "flow".into(),
                ..Submit::default()
            }],
            ..CommitRequest::default()
        };
        let mut jobs = JobsClient::new(channel);
        let mut submit = request(submit, tokens[1]);
        submit
            .metadata_mut()
            .insert("traceparent", SUBMIT_TRACE.parse().unwrap());
        jobs.commit_jobs(submit).await.unwrap();
        loop {
            if let to_worker::Message::Calls(mut calls) = worker.receive().await.unwrap() {
                worker.call = calls.calls.remove(0);
                return worker;
            }
        }
    }

    async fn receive(&mut self) -> Result<to_worker::Message, Status> {
        let message = tokio::time::timeout(TIMEOUT, self.incoming.message()).await;
        Ok(message.unwrap()?.and_then(|it| it.message).unwrap())
    }

    /// An append with the start of a step.
    fn step(&self, length: u32) -> Append {
        self.append_of(length, entry("start"), None)
    }

    fn append_of(
        &self,
        length: u32,
        entry: JobEntryRecorded,
        commit: Option<CommitRequest>,
    ) -> Append {
        let request = AppendJournalRequest {
            length,
            entries: vec![entry.encode_to_vec().into()],
            commit,
        };
        Append {
            sequence: self.call.sequence,
            number: u64::from(length) + 1,
            request: request.encode_to_vec().into(),
            ..Append::default()
        }
    }

    fn send(&self, appends: Vec<Append>, results: Vec<worker::Result>) {
        let results = Results {
            appends,
            results,
            ..Results::default()
        };
        // If the node has closed the stream, the next read says why.
        let _ = self
            .outgoing
            .try_send(from_worker::Message::Results(results));
    }

    /// Send appends in one message, and wait for their answers.
    async fn exchange(&mut self, appends: Vec<Append>) -> Result<Vec<AppendOutcome>, Status> {
        let (count, mut outcomes) = (appends.len(), Vec::new());
        self.send(appends, Vec::new());
        while outcomes.len() < count {
            if let to_worker::Message::Appended(answers) = self.receive().await? {
                outcomes.extend(answers.committed.into_iter().map(|number| AppendOutcome {
                    number,
                    ..AppendOutcome::default()
                }));
                outcomes.extend(answers.outcomes);
            }
        }
        Ok(outcomes)
    }

    async fn append(&mut self, append: Append) -> AppendOutcome {
        let number = append.number;
        let outcome = self.exchange(vec![append]).await.unwrap().remove(0);
        assert_eq!(outcome.number, number);
        outcome
    }

    /// Resend an append while the cluster fails it.
    async fn settle(&mut self, append: &Append) {
        loop {
            let outcome = self.append(resend(append)).await;
            match summary(&outcome) {
                OK => return,
                ("unknown" | "unavailable" | "deadline", "maybe") => {}
                _ => panic!("{outcome:?}"),
            }
        }
    }
}

async fn beat(outgoing: mpsc::Sender<from_worker::Message>) {
    let heartbeat = || from_worker::Message::Heartbeat(Heartbeat::default());
    while outgoing.send(heartbeat()).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn request<T>(message: T, token: &str) -> Request<T> {
    match token {
        "" => Request::new(message),
        token => with_token(message, token),
    }
}

fn entry(phase: &str) -> JobEntryRecorded {
    JobEntryRecorded {
        phase: phase.into(),
        kind: "step".into(),
        operation: "pay".into(),
        ..JobEntryRecorded::default()
    }
}

fn resend(append: &Append) -> Append {
    Append {
        is_resend: true,
        ..append.clone()
    }
}

fn increment() -> CommitRequest {
    CommitRequest {
        changes: vec![Change {
            name: "count".into(),
            change: Some(change::Change::Add(integer(1))),
            ..Change::default()
        }],
        ..CommitRequest::default()
    }
}

const OK: (&str, &str) = ("", "");

/// The kind of an outcome's error, and whether the append has taken effect.
fn summary(outcome: &AppendOutcome) -> (&str, &str) {
    assert_eq!(outcome.code == 0, outcome.metadata.is_empty());
    let header = |name| outcome.metadata.get(name).map_or("", String::as_str);
    (header(ERROR_KIND), header(DONE))
}

/// The events of the journal's entries.
async fn journal(cluster: &Cluster, session: &str) -> Vec<Event> {
    let leader = cluster.client_of(cluster.leader().await);
    let mut events = session_events(&leader, session).await;
    events.retain(|event| matches!(event.payload, Payload::JobEntryRecorded(_)));
    events
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_takes_effect_once_however_often_it_is_sent() {
    let spec = Spec::nodes(3).set("limits.request_timeout_ms", 2_000);
    let mut cluster = Cluster::start(spec.faulty()).await;
    cluster.session("s").await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let mut worker = Worker::start(&cluster, follower, "s", ["", ""]).await;

    // The first copy is still in flight.
    let first = worker.step(0);
    let outcomes = worker.exchange(vec![first.clone(), resend(&first)]).await;
    assert!(outcomes.unwrap().iter().all(|it| summary(it) == OK));
    assert_eq!(summary(&worker.append(first).await), ("conflict", "no"));
    let gap = resend(&worker.step(5));
    assert_eq!(summary(&worker.append(gap).await), ("conflict", "maybe"));

    // The first copy has never arrived.
    let second = worker.step(1);
    worker.settle(&second).await;

    // The leader's answer is lost.
    cluster.network().block([(leader, follower)]);
    let third = worker.step(2);
    let outcome = worker.append(third.clone()).await;
    assert_eq!(summary(&outcome), ("unknown", "maybe"));
    cluster.network().block([]);
    worker.settle(&third).await;

    let with_commit = Append {
        request_id: "chosen".into(),
        ..worker.append_of(3, entry("end"), Some(increment()))
    };
    let original = worker.append(with_commit.clone()).await;
    let response = AppendJournalResponse::decode(original.response.clone()).unwrap();
    assert!(response.last.unwrap().changed.contains_key("count"));
    assert_eq!(worker.append(resend(&with_commit)).await, original);

    // The leader dies with the append in flight.
    let last = worker.step(4);
    worker.send(vec![last.clone()], Vec::new());
    cluster.kill(&[leader]);
    while !matches!(worker.receive().await, Ok(to_worker::Message::Appended(_))) {}
    worker.settle(&last).await;

    let journal = journal(&cluster, "s").await;
    let ids = journal.iter().map(|event| event.cause.request_id.as_str());
    assert_eq!(Vec::from_iter(ids), ["", "", "", "chosen", ""]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stream_serves_a_journal_as_the_methods_do() {
    let cluster = Cluster::start(Spec::nodes(1).encrypted()).await;
    let session = NewSession {
        subject: "ada".into(),
        ..NewSession::default()
    };
    let client = cluster.client();
    client.open_session("sealed:s", session).await.unwrap();
    let tokens = ["add outside --role worker", "add ann"].map(|words| cluster.token(words));
    let mut worker = Worker::start(&cluster, 1, "sealed:s", [&tokens[0], &tokens[1]]).await;
    let (authorization, call) = (format!("Bearer {}", tokens[0]), worker.call.clone());
    let headers = [
        ("authorization", authorization.as_str()),
        (CALL_TOKEN, &call.call_token),
    ];
    let mut jobs = JobsClient::new(cluster.channel(1).await);

    let sent = LoadJournalResponse::decode(call.job.clone().unwrap().journal).unwrap();
    let loaded = jobs.load_journal(with_metadata(LoadJournalRequest::default(), &headers));
    let loaded = loaded.await.unwrap().into_inner();
    let now_ms = sent.now_ms;
    assert!(now_ms > 0);
    assert_eq!(sent, LoadJournalResponse { now_ms, ..loaded });

    assert_eq!(summary(&worker.append(worker.step(0)).await), OK);
    let second = AppendJournalRequest::decode(worker.step(1).request).unwrap();
    let second = jobs.append_journal(with_metadata(second, &headers));
    second.await.unwrap();
    let [streamed, requested] = journal(&cluster, "sealed:s").await.try_into().unwrap();
    assert_eq!(streamed.principal.name, "ann");
    assert_eq!(streamed.principal, requested.principal);
    let mut cause = requested.cause;
    cause.request_id.clear();
    assert_eq!(streamed.cause, cause);
    let metric = r#"snakepit_requests_total{call="AppendJournal",code="ok"}"#;
    assert_eq!(cluster.metric(1, metric).await, Ok(2.0));

    cluster.succeed(&["subject", "erase", "ada"]);
    let outcome = worker.append(worker.step(2)).await;
    assert_eq!(summary(&outcome), ("refused", "no"), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_submitted_job_continues_the_trace_of_its_append_or_else_of_the_call() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    cluster.session("s").await;
    let mut worker = Worker::start(&cluster, 1, "s", ["", ""]).await;
    let own_trace = "00-33333333333333333333333333333333-4444444444444444-01";
    for (length, parent, state) in [(0, own_trace, "vendor=1"), (1, "", "")] {
        let commit = CommitRequest {
            submits: vec![Submit {
                name: format!("child-{length}"),
                tool: "flow".into(),
                ..Submit::default()
            }],
            ..CommitRequest::default()
        };
        let append = Append {
            request_id: format!("submit-{length}"),
            traceparent: parent.into(),
            tracestate: state.into(),
            ..worker.append_of(length, entry("end"), Some(commit))
        };
        let outcome = worker.append(append).await;
        assert_eq!(summary(&outcome), OK, "{outcome:?}");
    }
    let events = session_events(&cluster.client(), "s").await;
    let traces = events.iter().filter_map(|event| match &event.payload {
        Payload::JobSubmitted(job) if job.name != JOB => Some(
            ["traceparent", "tracestate"]
                .map(|key| job.metadata.get(key).map_or("", String::as_str)),
        ),
        _ => None,
    });
    assert_eq!(
        Vec::from_iter(traces),
        [[own_trace, "vendor=1"], [SUBMIT_TRACE, ""]]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_appends_nothing() {
    let cluster = Cluster::start(Spec::nodes(1).encrypted()).await;
    cluster.session("s").await;
    let tokens = ["add outside --role worker", "add ann"].map(|words| cluster.token(words));
    let mut worker = Worker::start(&cluster, 1, "s", [&tokens[0], &tokens[1]]).await;
    cluster.succeed(&["user", "renew", "outside", "--revoke-old"]);
    let code = match worker.exchange(vec![worker.step(0)]).await {
        Ok(outcomes) => Code::from(outcomes[0].code),
        Err(status) => status.code(),
    };
    assert_eq!(code, Code::Unauthenticated);
    assert!(journal(&cluster, "s").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_append_gets_an_error() {
    let spec = Spec::nodes(1).set("limits.value_bytes_max", 1 << 10);
    let cluster = Cluster::start(spec).await;
    cluster.session("s").await;
    let mut worker = Worker::start(&cluster, 1, "s", ["", ""]).await;
    let changed = |change: fn(&mut Append)| {
        let mut append = worker.step(0);
        change(&mut append);
        append
    };
    let large = JobEntryRecorded {
        state: vec![b' '; 1 << 20],
        ..entry("start")
    };
    let appends = BTreeMap::from([
        ("has ended", changed(|it| it.sequence += 1)),
        ("malformed", changed(|it| it.request = vec![255].into())),
        ("shorten", changed(|it| it.request_id = "x".repeat(1_000))),
        ("may lack", worker.append_of(0, entry("restart"), None)),
        (
            "a commit",
            worker.append_of(0, entry("end"), Some(increment())),
        ),
        ("the limit", worker.append_of(0, large, None)),
    ]);
    for (text, append) in appends {
        let outcome = worker.append(append.clone()).await;
        assert!(outcome.message.contains(text), "{outcome:?}");
        assert_eq!(summary(&outcome).1, "no", "{outcome:?}");
        assert_eq!(summary(&worker.append(resend(&append)).await).1, "maybe");
    }
    assert!(journal(&cluster, "s").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_refuses_new_appends_but_confirms_committed_ones() {
    let reserve: u64 = 1 << 30;
    let spec = Spec::nodes(1).set("limits.disk_reserve_bytes", reserve);
    let mut cluster = Cluster::start(spec.faulty()).await;
    cluster.session("s").await;
    let mut worker = Worker::start(&cluster, 1, "s", ["", ""]).await;
    assert_eq!(summary(&worker.append(worker.step(0)).await), OK);
    cluster.node(1).faults().free_bytes(reserve / 2);
    eventually("writes are refused", || async {
        let created = cluster
            .client()
            .open_session("t", NewSession::default())
            .await;
        created.err().ok_or("accepted")
    })
    .await;
    assert_eq!(summary(&worker.append(resend(&worker.step(0))).await), OK);
    let refusal = worker.append(worker.step(1)).await;
    assert_eq!(summary(&refusal), ("exhausted", "no"));
    assert_eq!(refusal.metadata[REASON], "disk_full");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_waits_for_the_appends_before_it() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    cluster.session("s").await;
    let worker = Worker::start(&cluster, 1, "s", ["", ""]).await;
    // Each of these entries needs a read barrier before the append can be proposed.
    let slow = JobEntryRecorded {
        state: br#"{"sources":["sealed:other"]}"#.to_vec(),
        ..entry("end")
    };
    let appends = (0..20).map(|length| worker.append_of(length, slow.clone(), None));
    let result = worker::Result {
        sequence: worker.call.sequence,
        success: true,
        value: Some(integer(1)),
        ..worker::Result::default()
    };
    worker.send(appends.collect(), vec![result]);
    let job = GetJobRequest {
        session_id: "s".into(),
        name: JOB.into(),
        wait_ms: 30_000,
        ..GetJobRequest::default()
    };
    let job = JobsClient::new(cluster.channel(1).await).get_job(job).await;
    assert_eq!(job.unwrap().into_inner().state, "succeeded");
    assert_eq!(journal(&cluster, "s").await.len(), 20);
}
