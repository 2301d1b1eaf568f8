//! Workers in which a tool keeps raising, while its other workers are on other nodes.

use tokio::sync::oneshot::error::TryRecvError;

use super::*;
use crate::call::Elsewhere;
use crate::job::JobTerms;

impl Bench {
    fn raise(&mut self, times: usize, error: &ToolError) {
        for _ in 0..times {
            // It can't move, so it runs even in an ejected worker.
            let (key, _answer, _) = self.admit(call("echo"), Affinity::Hint);
            assert_eq!(self.next_calls(1), Some(vec![key]));
            let result = worker_proto::Result {
                sequence: key,
                error: Some(error.clone()),
                ..Default::default()
            };
            self.update(|state, now| state.handle_results(1, vec![result], now));
        }
    }

    fn observe(&mut self, successes: u64, has_worker: bool, has_free_slot: bool) {
        let elsewhere = Elsewhere {
            successes,
            has_worker,
            has_free_slot,
        };
        let tools = self.state.troubled_tools().into_iter();
        let reports = tools.map(|tool| (tool, elsewhere)).collect();
        self.update(|state, now| state.observe(reports, now));
    }

    /// Whether the node asks for calls of the tool.
    fn is_serving(&self) -> bool {
        let load = self.state.load(1, "echo", self.now).unwrap();
        load.can_run()
    }

    fn takes_jobs(&self) -> bool {
        !self.state.job_tools(0, self.now).is_empty()
    }
}

#[test]
fn a_failing_node_leaves_its_work_to_healthy_ones_except_for_probes() {
    let mut bench = Bench::new(1, 8, 8);
    bench.raise(5, &ToolError::default());
    assert!(bench.state.tool_health(bench.now).all(|it| it.is_failing));
    bench.observe(100, false, false);
    assert!(
        bench.is_serving() && bench.takes_jobs(),
        "the tool raises everywhere"
    );
    bench.observe(100, true, false);
    assert!(
        bench.is_serving(),
        "the inputs may have been bad, and the others are busy"
    );
    assert!(bench.state.job_tools(0, bench.now)[0].is_last_resort);
    bench.observe(100, true, true);
    assert!(
        !bench.is_serving() && bench.takes_jobs(),
        "only the leader knows who has a slot for a job"
    );
    assert!(
        bench
            .state
            .tool_health(bench.now)
            .all(|it| it.ejected_slots == 8)
    );
    for successes in [101, 102, 104, 108, 116, 132] {
        bench.observe(successes - 1, true, true);
        assert!(!bench.is_serving());
        bench.observe(successes, true, true);
        assert!(bench.is_serving() && bench.takes_jobs(), "a probe is due");
        bench.raise(1, &ToolError::default());
        bench.observe(successes, true, false);
        assert!(
            !bench.is_serving() && !bench.takes_jobs(),
            "the tool has just succeeded"
        );
        bench.now += Duration::from_secs(5);
        let is_confirmed = successes >= 119;
        assert_eq!(
            (bench.is_serving(), bench.takes_jobs()),
            (!is_confirmed, !is_confirmed)
        );
    }
    let ((probe, _first), _second) = (bench.call(), bench.call());
    bench.observe(150, true, false);
    bench.now += Duration::from_secs(6);
    assert!(!bench.is_serving(), "work waits for the healthy workers");
    assert_eq!(bench.next_calls(1), None);
    bench.observe(151, true, false);
    assert_eq!(bench.next_calls(1), Some(vec![probe]));
    assert!(!bench.is_serving(), "one probe at a time");
    bench.now += Duration::from_secs(300);
    assert!(bench.is_serving(), "the others don't take the work");
    bench.send_result(1, probe, 50_000, None);
    assert!(bench.state.troubled_tools().is_empty());
}

#[test]
fn a_retry_waits_for_slow_workers_once_they_have_succeeded() {
    let mut bench = Bench::new(1, 8, 8);
    bench.raise(5, &ToolError::default());
    let starts = |bench: &mut Bench, has_failed| {
        let (key, mut granted) = bench.reserve(JobTerms {
            has_failed,
            timeout: Duration::from_secs(60),
            ..JobTerms::default()
        });
        let answer = granted.try_recv();
        assert_ne!(answer, Err(TryRecvError::Empty), "it holds up other jobs");
        bench.update(|state, now| state.release(key, now));
        answer.is_ok()
    };
    bench.observe(100, true, false);
    assert!(starts(&mut bench, true), "the tool may raise everywhere");
    bench.observe(101, true, false);
    bench.raise(1, &ToolError::default());
    bench.now += Duration::from_secs(6);
    assert!(!starts(&mut bench, true));
    assert!(starts(&mut bench, false));
}

#[test]
fn suspensions_and_rejected_arguments_are_not_a_workers_fault() {
    let mut bench = Bench::new(1, 8, 8);
    let (mut rejected, mut postponed) = <(ToolError, ToolError)>::default();
    rejected.details.insert("stage".into(), "arguments".into());
    postponed.postpone = true;
    bench.raise(5, &rejected);
    bench.raise(5, &postponed);
    assert!(bench.state.troubled_tools().is_empty());
}
