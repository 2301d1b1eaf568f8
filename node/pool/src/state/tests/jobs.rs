//! Attempts of jobs beside calls.

use super::*;
use crate::job::JobAttempt;
use crate::state::jobs::TURNOVER;

const TIME_LIMIT: Duration = Duration::from_secs(3);

impl Bench {
    fn job(&mut self, is_repeatable: bool) -> (u64, Answer, Arc<JobAttempt>) {
        let job = Arc::new(JobAttempt::new(
            Default::default(),
            TIME_LIMIT,
            is_repeatable,
        ));
        let call = ToolCall {
            job: Some(job.clone()),
            ..call("echo")
        };
        let (key, answer, refusal) = self.admit(call, Affinity::Hint);
        assert_eq!(refusal, None);
        (key, answer, job)
    }
}

#[test]
fn jobs_leave_a_slot_to_calls_however_many_wait() {
    let mut bench = Bench::new(2, 1, 4);
    let jobs: Vec<_> = (0..10).map(|_| bench.job(true)).collect();
    assert_eq!(bench.next_calls(1), Some(vec![jobs[0].0]));
    assert_eq!(bench.next_calls(2), None);
    let (call, _answer) = bench.call();
    assert_eq!(bench.next_calls(2), Some(vec![call]));
    bench.send_result(2, call, 50_000, None);
    assert_eq!(bench.next_calls(2), None);
    bench.change_settings(|settings| settings.slots_for_calls = 0);
    bench.update(|state, now| state.dispatch_waiting(now));
    assert_eq!(bench.next_calls(2), Some(vec![jobs[1].0]));
}

#[test]
fn quick_jobs_wait_only_behind_other_jobs_and_only_if_they_are_repeatable() {
    let mut bench = Bench::new(2, 1, 4);
    bench.make_quick(1);
    let jobs = [true, true, false].map(|is_repeatable| bench.job(is_repeatable));
    assert_eq!(bench.next_calls(1), Some(vec![jobs[0].0, jobs[1].0]));
    assert_eq!(bench.next_calls(2), None);
}

#[test]
fn jobs_and_calls_share_a_single_slot_in_their_order() {
    let mut bench = Bench::new(1, 1, 4);
    let (first, _first) = bench.call();
    let (job, _job, _) = bench.job(false);
    let (second, _second) = bench.call();
    let (last, _last, _) = bench.job(false);
    for key in [first, job, second, last] {
        assert_eq!(bench.next_calls(1), Some(vec![key]));
        bench.send_result(1, key, 50_000, None);
    }
}

#[test]
fn quick_calls_do_not_starve_a_job() {
    let mut bench = Bench::new(1, 1, 4);
    bench.make_quick(1);
    let (first, _first) = bench.call();
    let (job, _job, _) = bench.job(false);
    let _second = bench.call();
    assert_eq!(bench.next_calls(1), Some(vec![first]));
    bench.send_result(1, first, 10, None);
    assert_eq!(bench.next_calls(1), Some(vec![job]));
}

#[test]
fn the_time_of_a_job_begins_when_it_gets_a_worker() {
    let mut bench = Bench::new(1, 1, 4);
    let (call, _call) = bench.call();
    let (key, _answer, job) = bench.job(false);
    assert_eq!(job.deadline(), None);
    assert!(bench.state.remove_stranded_job(key).is_none());
    bench.now += 10 * TIME_LIMIT;
    bench.send_result(1, call, 50_000, None);
    assert_eq!(job.deadline(), Some(bench.now + TIME_LIMIT));
}

#[test]
fn a_job_that_returns_from_a_busy_worker_gets_its_whole_time_again() {
    let mut bench = Bench::new(1, 1, 4);
    bench.make_quick(1);
    let (call, _call) = bench.call();
    let (key, _answer, job) = bench.job(true);
    assert_eq!(bench.next_calls(1), Some(vec![call, key]));
    bench.now += STALL;
    bench.update(|state, now| state.recall_from_stalled(now));
    assert_eq!(bench.next_cancel(1), [key]);
    bench.return_call(1, key);
    assert_eq!(job.deadline(), None);
    bench.now += 10 * TIME_LIMIT;
    bench.send_result(1, call, 50_000, None);
    assert_eq!(job.deadline(), Some(bench.now + TIME_LIMIT));
}

#[test]
fn slots_of_long_calls_are_offered_to_jobs_only_after_a_result() {
    let mut bench = Bench::new(1, 1, 4);
    let offered = |bench: &Bench| bench.state.offered_job_slots(bench.now);
    assert_eq!(offered(&bench), 1);
    let [(first, _first), (second, _second)] = [bench.call(), bench.call()];
    assert_eq!(offered(&bench), 0);
    bench.send_result(1, first, 50_000, None);
    assert_eq!((bench.state.free(), offered(&bench)), (0, 1));
    let _job = bench.job(false);
    bench.now += TURNOVER;
    assert_eq!(offered(&bench), 0);
    // The slot of a job always counts.
    bench.send_result(1, second, 50_000, None);
    bench.now += TURNOVER;
    assert_eq!((bench.state.free(), offered(&bench)), (0, 1));
}

#[test]
fn only_a_waiting_job_is_given_back() {
    let mut bench = Bench::new(1, 1, 4);
    let jobs = [bench.job(false), bench.job(false)];
    let given_back = jobs.each_ref().map(|(key, _, job)| {
        job.ask_back();
        bench.state.remove_stranded_job(*key).is_some()
    });
    assert_eq!(given_back, [false, true]);
}

#[test]
fn a_job_never_goes_to_a_worker_without_its_tool_and_holds_up_no_call() {
    let mut bench = Bench::new(1, 1, 4);
    let _call = bench.call();
    assert!(bench.next_calls(1).is_some());
    let (key, _answer, _) = bench.job(false);
    bench.join_with(2, 1, 4, &["other"]);
    assert!(bench.state.remove_stranded_job(key).is_none());
    bench.remove_worker(1, false);
    assert_eq!(bench.next_calls(2), None);
    let (other, _other, _) = bench.admit(call("other"), Affinity::Hint);
    assert_eq!(bench.next_calls(2), Some(vec![other]));
    assert!(bench.state.remove_stranded_job(key).is_some());
}

#[test]
fn tools_whose_jobs_would_be_refused_are_not_offered() {
    let mut bench = Bench::new(1, 4, 4);
    bench.change_settings(|settings| settings.breaker_trials = 1);
    let offered = |bench: &Bench| bench.state.job_tools(bench.now).len();
    for _ in 0..2 {
        bench.update(|state, now| state.record_failure("echo", now));
    }
    assert_eq!(offered(&bench), 0);
    bench.now += Duration::from_secs(1);
    assert_eq!(offered(&bench), 1);
    let (trial, _trial, _) = bench.job(false);
    assert_eq!(offered(&bench), 0);
    bench.send_result(1, trial, 50_000, None);

    bench.join_with(2, 1, 4, &["other"]);
    assert_eq!(offered(&bench), 1);
    bench.remove_worker(2, false);
    assert_eq!(offered(&bench), 0);
}

#[test]
fn a_job_does_not_wait_in_a_pool_without_workers() {
    let mut bench = Bench::new(1, 1, 4);
    let (key, _answer, _) = bench.job(false);
    bench.remove_worker(1, false);
    assert!(bench.state.remove_stranded_job(key).is_some());
}

#[test]
fn the_newest_progress_is_kept_unless_it_is_too_large() {
    let mut bench = Bench::new(1, 1, 4);
    let (sequence, _answer, job) = bench.job(false);
    let item = |bytes| worker_proto::Progress {
        sequence,
        value: None,
        binary_value: vec![0; bytes].into(),
    };
    let items = vec![item(1), item(2), item(70_000)];
    bench.update(|state, now| state.handle_progress(1, items, now));
    assert_eq!(job.progress(), Some(item(2)));
}

#[test]
fn a_durable_tool_runs_only_as_a_job() {
    let mut bench = Bench::new(0, 1, 4);
    let spec = ToolSpec {
        name: "echo".into(),
        durable: Some(Default::default()),
        ..Default::default()
    };
    let hello = worker_proto::Hello {
        tools: vec![spec],
        ..Default::default()
    };
    bench.join(1, hello);
    let (_, _, refusal) = bench.admit(call("echo"), Affinity::Hint);
    let tool = "echo".to_owned();
    assert_eq!(refusal, Some(CallError::NeedsJob { tool }));
    let (key, _answer, _) = bench.job(false);
    assert_eq!(bench.next_calls(1), Some(vec![key]));
}
