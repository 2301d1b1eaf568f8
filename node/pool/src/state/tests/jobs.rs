//! Attempts of jobs beside calls.

use super::*;
use crate::job::{JobAttempt, JobTerms};
use crate::state::jobs::TURNOVER;
use crate::state::{FIRST_EMPTYING, JOB_WAIT_MAX};

const TIMEOUT: Duration = Duration::from_secs(30);

fn terms(is_repeatable: bool) -> JobTerms {
    JobTerms {
        timeout: TIMEOUT,
        is_repeatable,
        ..JobTerms::default()
    }
}

fn job_call(key: u64, terms: JobTerms) -> ToolCall {
    let description = worker_proto::JobAttempt {
        id: key.to_string(),
        ..Default::default()
    };
    ToolCall {
        job: Some(Arc::new(JobAttempt::new(key, description, terms))),
        ..call("echo")
    }
}

impl Bench {
    pub(super) fn reserve(&mut self, terms: JobTerms) -> (u64, oneshot::Receiver<()>) {
        self.next += 1;
        let (key, (sender, granted)) = (self.next, oneshot::channel());
        let reply = ResultSender::Slot(Some(sender));
        let ticket = Ticket::new(job_call(key, terms), reply, &self.state.settings, self.now);
        self.update(|state, now| state.reserve(key, ticket, now));
        (key, granted)
    }

    fn start_job(&mut self, key: u64, terms: JobTerms) -> (u64, Answer, Arc<JobAttempt>) {
        let call = job_call(key, terms);
        let job = call.job.clone().unwrap();
        let (key, answer, refusal) = self.admit(call, Affinity::Hint);
        assert_eq!(refusal, None);
        (key, answer, job)
    }

    fn job_with(&mut self, terms: JobTerms) -> (u64, Answer, Arc<JobAttempt>) {
        let (key, _) = self.reserve(terms);
        self.start_job(key, terms)
    }

    fn job(&mut self, is_repeatable: bool) -> (u64, Answer, Arc<JobAttempt>) {
        self.job_with(terms(is_repeatable))
    }

    fn free_shares(&self) -> u32 {
        self.state
            .job_capacity(0, self.now)
            .map_or(0, |capacity| capacity.shares)
    }
}

#[test]
fn a_reservation_waits_for_a_slot_and_keeps_it_for_its_job() {
    let mut bench = Bench::new(1, 1, 4);
    let (first, _first) = bench.call();
    let (key, mut granted) = bench.reserve(terms(false));
    let (later, _later) = bench.call();
    assert_eq!(bench.next_calls(1), Some(vec![first]));
    assert!(granted.try_recv().is_err());
    bench.send_result(1, first, 50_000, None);
    assert_eq!((granted.try_recv(), bench.next_calls(1)), (Ok(()), None));
    assert_eq!((bench.state.running(), bench.free_shares()), (0, 0));
    let (_, _answer, job) = bench.start_job(key, terms(false));
    bench.update(|state, now| state.release(key, now));
    assert_eq!(bench.next_calls(1), Some(vec![key]));
    assert_eq!(job.deadline(), Some(bench.now + TIMEOUT));
    bench.send_result(1, key, 50_000, None);
    assert_eq!(bench.next_calls(1), Some(vec![later]));
}

#[test]
fn a_job_that_frees_its_slot_keeps_its_capacity() {
    let mut bench = Bench::new(1, 1, 4);
    let (key, _) = bench.reserve(terms(false));
    let job = job_call(key, terms(false)).job.unwrap();
    bench.update(|state, now| state.free_slot(key, &job, now));
    assert_eq!((bench.state.free(bench.now), bench.free_shares()), (1, 0));
    bench.update(|state, now| state.release(key, now));
    assert_eq!(bench.free_shares(), 32);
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
    bench.change_settings(|settings| settings.slots_for_calls = 0.into());
    bench.update(|state, now| state.dispatch_waiting(now));
    assert_eq!(bench.next_calls(2), Some(vec![jobs[1].0]));
}

#[test]
fn only_quick_retryable_jobs_get_credits() {
    let exclusive = JobTerms {
        is_exclusive: true,
        ..terms(true)
    };
    for (is_quick, terms, credits) in [
        (true, terms(true), true),
        (false, terms(true), false),
        (true, terms(false), false),
        (true, exclusive, false),
    ] {
        let mut bench = Bench::new(1, 1, 4);
        if is_quick {
            bench.make_quick(1);
        }
        let [_first, (_, mut second)] = [bench.reserve(terms), bench.reserve(terms)];
        assert_eq!(second.try_recv().is_ok(), credits, "{terms:?}");
        assert_eq!(bench.free_shares(), if credits { 30 } else { 0 });
    }
}

#[test]
fn a_large_pool_prefetches_a_quick_backlog_also_with_slow_commits_but_no_single_jobs_or_bursts() {
    for claim_ms in [2, 10, 50, 200, 400] {
        for (batch, rounds, expected) in [(1, 60, false), (15, 1, false), (8, 60, true)] {
            let claim = Duration::from_millis(claim_ms);
            let mut bench = Bench::new(0, 0, 0);
            bench.change_settings(|settings| settings.slots = 20);
            bench.add_worker(1, 20, 20);
            bench.make_quick(1);
            for _ in 0..rounds {
                // The previous results are committed, and the leader suggests more jobs.
                bench.now += 2 * claim;
                let keys: Vec<_> = (0..batch).map(|_| bench.reserve(terms(true)).0).collect();
                bench.now += claim;
                for key in keys {
                    let _job = bench.start_job(key, terms(true));
                    assert_eq!(bench.next_calls(1), Some(vec![key]));
                    bench.send_result(1, key, 10, None);
                }
            }
            bench.reserve(terms(true));
            let capacity = bench.state.job_capacity(0, bench.now).unwrap();
            let is_prefetched = capacity.quick_tools.contains_key("echo");
            assert_eq!(is_prefetched, expected, "{batch} jobs, {claim_ms} ms");
        }
    }
}

#[test]
fn quick_jobs_wait_only_behind_other_jobs_and_are_not_running_there() {
    let mut bench = Bench::new(2, 1, 4);
    bench.make_quick(1);
    let jobs = [true, true].map(|is_repeatable| bench.job(is_repeatable));
    assert_eq!(bench.next_calls(1), Some(vec![jobs[0].0, jobs[1].0]));
    assert_eq!(bench.next_calls(2), None);
    assert_eq!(bench.state.unstarted_jobs(), [jobs[1].0.to_string()]);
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
fn a_job_behind_a_slow_one_is_recalled_and_then_returned() {
    let mut bench = Bench::new(1, 1, 4);
    bench.make_quick(1);
    let [(slow, ..), (key, ..)] = [bench.job(true), bench.job(true)];
    assert_eq!(bench.next_calls(1), Some(vec![slow, key]));
    bench.now += STALL;
    bench.update(|state, now| state.recall_from_stalled(now));
    assert_eq!(bench.next_cancel(1), [key]);
    bench.return_call(1, key);
    assert_eq!(bench.free_shares(), 0);
    bench.now += JOB_WAIT_MAX;
    let timer = bench.update(|state, now| state.check_timeouts(key, now));
    assert!(matches!(timer, Timer::QueueTimeout(_)));
}

#[test]
fn a_job_that_waits_inside_its_worker_does_not_use_up_its_timeout() {
    let mut bench = Bench::new(1, 1, 4);
    let (key, _answer, job) = bench.job(false);
    bench.next_calls(1).unwrap();
    bench.now += TIMEOUT / 10;
    bench.update(|state, now| state.check_timeouts(key, now));
    assert_eq!(bench.next_cancel(1), [key]);
    bench.return_call(1, key);
    assert_eq!(job.deadline(), Some(bench.now + TIMEOUT));
}

#[test]
fn a_job_that_waits_inside_its_worker_tries_the_free_ones_in_turn() {
    let mut bench = Bench::new(3, 1, 4);
    let (key, _answer, _) = bench.job(false);
    for worker in [1, 2, 3, 1] {
        assert_eq!(bench.next_calls(worker), Some(vec![key]));
        bench.now += JOB_WAIT_MAX;
        bench.update(|state, now| state.check_timeouts(key, now));
        assert_eq!(bench.next_cancel(worker), [key]);
        bench.return_call(worker, key);
    }
}

#[test]
fn slots_of_long_calls_are_offered_to_jobs_only_after_a_result() {
    let mut bench = Bench::new(1, 1, 4);
    let offered = |bench: &Bench| bench.state.offered_job_slots(0, bench.now);
    assert_eq!(offered(&bench), 1);
    let [(first, _first), (second, _second)] = [bench.call(), bench.call()];
    assert_eq!(offered(&bench), 0);
    bench.send_result(1, first, 50_000, None);
    assert_eq!((bench.state.free(bench.now), offered(&bench)), (0, 1));
    let _job = bench.job(false);
    bench.now += TURNOVER;
    assert_eq!(offered(&bench), 0);
    // The slot of a job always counts.
    bench.send_result(1, second, 50_000, None);
    bench.now += TURNOVER;
    assert_eq!((bench.state.free(bench.now), offered(&bench)), (0, 1));
}

#[test]
fn a_job_never_goes_to_a_worker_without_its_tool_and_holds_up_no_call() {
    let mut bench = Bench::new(1, 1, 4);
    let _call = bench.call();
    assert!(bench.next_calls(1).is_some());
    let _job = bench.job(false);
    bench.join_with(2, 1, 4, &["other"]);
    bench.remove_worker(1, false);
    assert_eq!(bench.next_calls(2), None);
    let (other, _other, _) = bench.admit(call("other"), Affinity::Hint);
    assert_eq!(bench.next_calls(2), Some(vec![other]));
}

#[test]
fn a_job_goes_to_the_newest_version_of_its_tool() {
    let mut bench = Bench::new(1, 4, 4);
    let spec = ToolSpec {
        name: "echo".into(),
        input_schema_json: "new".into(),
        ..Default::default()
    };
    let hello = worker_proto::Hello {
        tools: vec![spec],
        ..Default::default()
    };
    bench.join(2, hello);
    let jobs = [bench.job(false), bench.job(false)];
    assert_eq!(bench.next_calls(2), Some(vec![jobs[0].0]));
    assert_eq!(bench.next_calls(1), None);
}

#[test]
fn a_recycled_worker_gets_no_more_jobs_unless_it_has_no_successor() {
    let mut bench = Bench::new(1, 1, 4);
    bench.make_quick(1);
    bench.change_settings(|settings| settings.recycle_calls = 31);
    let [(first, ..), (second, ..)] = [bench.job(true), bench.job(true)];
    assert_eq!(bench.next_calls(1), Some(vec![first]));
    bench.send_result(1, first, 10, None);
    assert_eq!((bench.next_calls(1), bench.free_shares()), (None, 0));
    bench.update(|state, _| state.set_start_failure(Some("broken".into())));
    bench.update(|state, now| state.dispatch_waiting(now));
    assert_eq!(bench.next_calls(1), Some(vec![second]));
}

#[test]
fn jobs_bypass_the_circuit() {
    let mut bench = Bench::new(1, 8, 8);
    for _ in 0..2 {
        let (key, ..) = bench.job(true);
        bench.next_calls(1).unwrap();
        bench.expire(key);
        bench.next_cancel(1);
    }
    assert!(bench.state.circuits.is_empty());
    for _ in 0..2 {
        bench.update(|state, now| state.record_failure("echo", now));
    }
    assert_eq!(bench.state.job_tools(0, bench.now).len(), 1);
    let (key, ..) = bench.job(true);
    bench.send_result(1, key, 50_000, None);
    assert!(bench.state.is_circuit_open("echo", bench.now));
}

#[test]
fn an_exclusive_job_that_times_out_ends_with_its_function() {
    for is_exclusive in [false, true] {
        let mut bench = Bench::new(1, 4, 4);
        let (key, mut answer, _) = bench.job_with(JobTerms {
            is_exclusive,
            ..terms(true)
        });
        bench.next_calls(1).unwrap();
        bench.expire(key);
        assert_eq!(answer.is_empty(), is_exclusive);
        bench.remove_worker(1, false);
        let expired = CallError::DeadlineExceeded { maybe: true };
        assert_eq!(answer.try_recv().unwrap(), Err(expired));
    }
}

#[test]
fn the_newest_progress_is_kept_unless_it_is_too_large() {
    let mut bench = Bench::new(1, 1, 4);
    let (sequence, _answer, job) = bench.job(false);
    let item = |bytes| worker_proto::Progress {
        sequence,
        binary_value: vec![0; bytes].into(),
        ..Default::default()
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

#[test]
fn a_large_pool_is_short_of_slots_at_95_percent_unless_its_reserve_is_explicit() {
    for (slots, explicit, expected) in [
        (19, None, 18),
        (20, None, 17),
        (32, None, 29),
        (64, None, 59),
        (200, None, 189),
        (200, Some(1_u64), 199),
        (200, Some(0), 200),
    ] {
        let mut bench = Bench::new(0, 0, 0);
        bench.change_settings(|settings| {
            settings.slots = slots;
            settings.slots_for_calls = explicit.map(Into::into).unwrap_or_default();
        });
        bench.join_with(1, slots, slots, &["echo", "chat"]);
        let is_limited = slots >= 20 && explicit.is_none();
        let capacity = bench.state.job_capacity(0, bench.now).unwrap();
        assert_eq!(capacity.large.is_some(), is_limited);
        while bench.state.tools_without_job_slots(bench.now).is_empty() {
            bench.reserve(terms(false)).1.try_recv().unwrap();
        }
        assert_eq!(bench.state.job_count(), expected, "{slots} slots");
    }
}

#[test]
fn a_worker_with_several_streams_keeps_no_slot_for_calls() {
    for (is_secondary, slots) in [(false, 1), (true, 2)] {
        let mut bench = Bench::of_kind(PoolKind::Offer);
        bench.join(
            1,
            worker_proto::Hello {
                is_secondary,
                ..hello(2, 2, &["echo"])
            },
        );
        bench.beat(1, worker_proto::Heartbeat::default());
        assert_eq!(bench.state.offered_job_slots(0, bench.now), slots);
    }
}

#[test]
fn a_fleet_empties_one_worker_for_a_suspect_but_not_for_hours() {
    let mut bench = Bench::of_kind(PoolKind::Fleet);
    bench.add_worker(1, 4, 4);
    let (_, _long, _) = bench.job_with(JobTerms {
        timeout: 100 * FIRST_EMPTYING,
        ..terms(true)
    });
    let alone = JobTerms {
        group_max: Some(0),
        version: bench.state.workers[0].version,
        ..terms(true)
    };
    let suspect = job_call(0, alone).job.unwrap();
    let takes_calls = |bench: &mut Bench| {
        bench.update(|state, now| state.empty_worker_for("echo", &suspect, Duration::ZERO, now));
        bench.state.usable_slots("echo", bench.now).is_ok()
    };
    assert!(!takes_calls(&mut bench));
    assert_eq!(bench.free_shares(), 0);
    bench.now += FIRST_EMPTYING;
    assert!(takes_calls(&mut bench), "its job may run for a day");

    bench.add_worker(2, 4, 4);
    assert!(takes_calls(&mut bench), "the first worker goes on");
    let (key, _answer, _) = bench.job_with(alone);
    assert_eq!(bench.next_calls(2), Some(vec![key]));
    assert_eq!(bench.state.awaited_suspect(bench.now), None);
}

#[test]
fn a_suspect_gets_a_worker_among_steady_long_jobs() {
    let mut bench = Bench::of_kind(PoolKind::Fleet);
    bench.add_worker(1, 4, 4);
    let (_, _long, _) = bench.job_with(JobTerms {
        timeout: 100 * FIRST_EMPTYING,
        ..terms(true)
    });
    let alone = JobTerms {
        group_max: Some(0),
        version: bench.state.workers[0].version,
        ..terms(true)
    };
    let (suspect, age) = (job_call(0, alone).job.unwrap(), 10 * FIRST_EMPTYING);
    bench.now += age;
    for (waited, set_aside) in [(age, 0), (4 * age, 3)] {
        bench.update(|state, now| state.empty_worker_for("echo", &suspect, waited, now));
        assert_eq!(bench.state.set_aside_slots(bench.now + age), set_aside);
    }
}
