//! The appends of workflows, and the journal that comes with an attempt.

use futures_util::future::BoxFuture;
use prost::Message as _;
use snakepit_proto::session::LoadJournalResponse;
use snakepit_proto::worker::{Append, AppendOutcome, Appended};

use super::*;
use crate::appends::{AppendRefusal, AppendService, AppendSink};
use crate::call::CallContext;
use crate::job::{JobAttempt, JobTerms};
use crate::state::AppendLoad;
use crate::state::appends::{APPEND_BYTES_MAX, APPENDS_MAX};

const SEQUENCE: u64 = 1;

struct Service;

impl AppendService for Service {
    fn open(&self, _: &ToolCall, _: CallContext, _: usize) -> Option<Arc<dyn AppendSink>> {
        Some(Arc::new(Self))
    }

    fn refuse(&self, _: &Append, refusal: AppendRefusal) -> AppendOutcome {
        refused(refusal)
    }
}

impl AppendSink for Service {
    fn append(self: Arc<Self>, _: Append) -> BoxFuture<'static, AppendOutcome> {
        unreachable!("the state runs no appends")
    }
}

fn refused(refusal: AppendRefusal) -> AppendOutcome {
    AppendOutcome {
        code: 1,
        message: refusal.to_string(),
        ..AppendOutcome::default()
    }
}

/// An attempt that has been assigned to worker 1, but not sent.
fn assigned_attempt(revision: u32) -> (Bench, Arc<JobAttempt>, Answer) {
    let mut bench = Bench::of_kind(PoolKind::Managed);
    let hello = hello(1, 1, &["echo"]);
    bench.join(1, worker_proto::Hello { revision, ..hello });
    let terms = JobTerms::default();
    let job = Arc::new(JobAttempt::new(SEQUENCE, Default::default(), terms));
    let attempt = ToolCall {
        job: Some(job.clone()),
        ..call("echo")
    };
    let (_, answer, _) = bench.admit(attempt, Affinity::Hint);
    (bench, job, answer)
}

/// A worker that runs an attempt, and its stream.
fn running_attempt() -> (Bench, Arc<Connection>) {
    let (mut bench, ..) = assigned_attempt(6);
    assert_eq!(bench.next_calls(1), Some(vec![SEQUENCE]));
    let connection = bench.state.workers[0].connection.clone();
    (bench, connection)
}

impl Bench {
    /// How many of `count` appends for the attempt are admitted.
    fn append(
        &mut self,
        stream: &Arc<Connection>,
        count: usize,
        load: AppendLoad,
    ) -> Option<usize> {
        let append = Append {
            sequence: SEQUENCE,
            ..Append::default()
        };
        let appends = vec![append; count];
        let admitted =
            self.update(|it, now| it.admit_appends(stream, &Service, appends, load, now));
        Some(admitted?.len())
    }

    fn next_answers(&mut self) -> Option<Appended> {
        match self.state.next_message(1, self.now, &mut Vec::new())? {
            Message::Appended(answers) => Some(answers),
            other => panic!("expected answers, got {other:?}"),
        }
    }
}

#[test]
fn unanswered_appends_are_limited_until_the_worker_reads_their_answers() {
    let (mut bench, stream) = running_attempt();
    let load = |count, bytes| AppendLoad { count, bytes };
    assert_eq!(
        bench.append(&stream, 2, load(1, APPEND_BYTES_MAX - 1)),
        Some(1)
    );
    let refusal = refused(AppendRefusal::TooManyBytes(APPEND_BYTES_MAX));
    assert_eq!(bench.next_answers().unwrap().outcomes, [refusal]);

    assert_eq!(bench.append(&stream, 2, load(APPENDS_MAX - 1, 0)), None);
    let outcomes = vec![AppendOutcome::default(); APPENDS_MAX];
    bench.state.answer_appends(&stream, outcomes);
    assert_eq!(bench.append(&stream, 1, load(0, 0)), None);
    assert_eq!(bench.next_answers().unwrap().committed.len(), APPENDS_MAX);
    assert_eq!(bench.append(&stream, 1, load(0, 0)), Some(1));
}

#[test]
fn answers_fit_into_messages() {
    let (mut bench, stream) = running_attempt();
    let bytes_max = stream.settings.call_bytes_max();
    let large = AppendOutcome {
        response: vec![0; bytes_max * 2 / 5].into(),
        ..AppendOutcome::default()
    };
    bench.state.answer_appends(&stream, vec![large; 3]);
    let counts = std::iter::from_fn(|| Some(bench.next_answers()?.outcomes.len()));
    assert_eq!(Vec::from_iter(counts), [2, 1]);
}

#[test]
fn a_cancelled_attempt_cannot_append() {
    let (mut bench, stream) = running_attempt();
    let error = |maybe| CallError::Cancelled { maybe };
    bench.update(|state, now| state.cancel_call(SEQUENCE, "", false, error, now));
    assert_eq!(bench.next_cancel(1), [SEQUENCE]);
    assert_eq!(bench.append(&stream, 1, AppendLoad::default()), Some(0));
    let outcomes = bench.next_answers().unwrap().outcomes;
    assert_eq!(outcomes, [refused(AppendRefusal::NoAttempt)]);
}

#[test]
fn after_a_reconnect_only_the_new_stream_counts() {
    let (mut bench, old) = running_attempt();
    let new = Arc::new(Connection::new(1, old.settings.clone()));
    assert!(bench.update(|state, now| state.resume_worker(&new, &[SEQUENCE], now)));
    for (stream, admitted) in [(&old, 0), (&new, 1)] {
        assert_eq!(
            bench.append(stream, 1, AppendLoad::default()),
            Some(admitted)
        );
        bench
            .state
            .answer_appends(stream, vec![AppendOutcome::default()]);
        assert_eq!(bench.next_answers().is_some(), admitted > 0);
    }
}

#[test]
fn the_journal_has_the_time_at_which_its_call_is_sent() {
    for (revision, is_sent) in [(5, false), (6, true)] {
        let (mut bench, job, _answer) = assigned_attempt(revision);
        job.send_journal(LoadJournalResponse::default());
        let later = Instant::now() + Duration::from_secs(1);
        let message = bench.state.next_message(1, later, &mut Vec::new());
        let Some(Message::Calls(mut calls)) = message else {
            panic!("expected calls, got {message:?}");
        };
        let page = LoadJournalResponse::decode(calls.calls.remove(0).job.unwrap().journal);
        assert_eq!(page.unwrap().now_ms >= 1_000, is_sent);
    }
}
