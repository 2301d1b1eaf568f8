//! When a workflow must give up the slot in which it waits.

use super::*;
use crate::job::{Demand, JobAttempt, JobTerms};

/// Whether a change makes the pool ask a workflow for its slot.
fn is_reclaimed(slots: u32, change: fn(&mut Bench, &mut Demand<'static>)) -> bool {
    let mut bench = Bench::new(1, slots, slots);
    let description = worker_proto::JobAttempt {
        may_wait_in_slot: true,
        ..Default::default()
    };
    let attempt = ToolCall {
        job: Some(Arc::new(JobAttempt::new(
            1,
            description,
            JobTerms::default(),
        ))),
        ..call("echo")
    };
    let (key, _answer, _) = bench.admit(attempt, Affinity::Hint);
    let mut demand = Demand {
        has_ready_jobs: &|_| false,
        pools_with_queues: Vec::new(),
        is_paused: false,
    };
    change(&mut bench, &mut demand);
    let asked = [(); 3].map(|()| {
        bench.update(|state, now| state.reclaim_slots(&demand, now));
        match bench.state.next_message(1, bench.now, &mut Vec::new()) {
            Some(Message::Cancel(cancel)) => cancel.suspend_at_wait == [key],
            _ => false,
        }
    });
    assert!(!asked[0], "the request has overtaken the call");
    assert!(!asked[2], "the request was repeated");
    asked[1]
}

#[test]
fn a_workflow_keeps_its_slot_until_other_work_lacks_one() {
    for slots in 1..=3 {
        let check = |change, expected| assert_eq!(is_reclaimed(slots, change), expected);
        check(|_, _| {}, false);
        check(|bench, _| drop(bench.call()), slots == 1);
        check(
            |_, demand| demand.pools_with_queues.push("p".into()),
            slots == 1,
        );
        check(
            |bench, _| bench.change_settings(|it| it.queue_max = 0),
            slots == 1,
        );
        check(|_, demand| demand.has_ready_jobs = &|_| true, slots <= 2);
        check(
            |_, demand| demand.has_ready_jobs = &|tool| tool == "foreign",
            false,
        );
    }
}

#[test]
fn a_workflow_holds_no_running_max_place_that_others_wait_for() {
    fn limit(bench: &mut Bench) {
        let spec = &mut bench.state.tools.get_mut("echo").unwrap().spec;
        spec.durable.get_or_insert_default().running_max = 1;
    }
    assert!(!is_reclaimed(8, |bench, _| limit(bench)));
    assert!(is_reclaimed(8, |bench, demand| {
        limit(bench);
        demand.has_ready_jobs = &|_| true;
    }));
}

#[test]
fn a_workflow_delays_no_stop_pause_or_replacement() {
    assert!(is_reclaimed(8, |bench, _| bench.state.close()));
    assert!(is_reclaimed(8, |_, demand| demand.is_paused = true));
    assert!(is_reclaimed(8, |bench, _| {
        bench.state.workers[0].connection.retire(RetireReason::Age);
    }));
}
