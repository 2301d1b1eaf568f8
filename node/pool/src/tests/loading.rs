//! The supervisor's transitions while a worker takes arbitrarily long to load.

use super::*;

/// An adapter that loads for as long as the file `hold-PLACE` exists.
const SLOW_MODEL: &str = "
import os, pathlib, time
from test_tools import *

here = pathlib.Path(__file__).parent
(here / 'loading').write_text(str(os.getpid()))
while (here / ('hold-' + os.environ['SNAKEPIT_WORKER_PLACE'])).exists():
    time.sleep(0.01)
";

impl TestNode {
    async fn with_slow_model(size: usize) -> Self {
        let node = Self::new(|settings| {
            (settings.adapter, settings.size) = ("slow_model".into(), size);
            settings.queue_timeout_ms = 1_500;
            settings.heartbeat_interval_ms = 500;
            module(settings, "slow_model.py", SLOW_MODEL);
        })
        .await;
        node.wait_for_ready(size).await;
        std::fs::write(node.path("hold-0"), "").unwrap();
        std::fs::remove_file(node.path("loading")).unwrap();
        node
    }

    async fn wait_for_ready(&self, count: usize) {
        let is_ready = || (self.pools.readiness()[0].ready == count).then_some(());
        wait_for("the ready workers", is_ready).await;
    }

    /// The process id of the worker that is held while it loads.
    async fn loading_pid(&self) -> u32 {
        let read = || std::fs::read_to_string(self.path("loading")).ok();
        wait_for("a loading worker", || read()?.parse().ok()).await
    }

    fn finish_loading(&self) {
        std::fs::remove_file(self.path("hold-0")).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_get_a_retryable_error_while_a_crashed_worker_reloads() {
    let node = TestNode::with_slow_model(1).await;
    kill(node.pools.workers()[0].pid);
    node.loading_pid().await;
    let error = node.call("start_child", &[]).await.unwrap_err();
    assert!(matches!(error, CallError::StillStarting { .. }), "{error}");
    assert_eq!(error.kind(), CallErrorKind::Exhausted);
    node.pools.read_pools(|pool| {
        assert!(
            !pool.load("leave").unwrap().can_run(),
            "other nodes come first"
        )
    });
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loading_successor_outlives_the_worker_that_it_replaces() {
    for action in [None, Some(Control::Kill), Some(Control::Drain)] {
        let node = TestNode::with_slow_model(1).await;
        let old = node.pools.workers().remove(0);
        node.pools.control(Control::Restart, "", "");
        let successor = node.loading_pid().await;
        match action {
            Some(action) => drop(node.pools.control(action, &old.id, "")),
            None => kill(old.pid),
        }
        let next = || Some(node.pools.workers().remove(0)).filter(|it| it.id != old.id);
        let next = wait_for("the next worker", next).await;
        assert_eq!((next.pid, next.state.as_str()), (successor, "starting"));
        node.wait_for_ready(0).await;
        node.finish_loading();
        node.wait_for_ready(1).await;
        assert_eq!(node.pools.workers()[0].pid, successor);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shrinking_keeps_a_ready_worker_until_a_remaining_one_has_loaded() {
    let node = TestNode::with_slow_model(2).await;
    let workers = node.pools.workers();
    kill(workers[0].pid);
    node.loading_pid().await;
    let mut settings = Arc::unwrap_or_clone(node.pools.settings_of("test").unwrap());
    settings.size = 1;
    node.pools.apply(vec![settings]);
    assert_eq!(node.pools.workers().len(), 2);
    let arguments = [("path", &*json(&node.path("marks"))), ("ms", "0")];
    let outcome = node.call("mark_and_sleep", &arguments).await.unwrap();
    assert_eq!(outcome.worker_id, workers[1].id);
    node.finish_loading();
    wait_for("its end", || (!alive(workers[1].pid)).then_some(())).await;
    assert_eq!(node.pools.workers().len(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_wait_for_the_first_worker_count_towards_the_queues_bytes() {
    let node = TestNode::start(|settings| {
        (settings.adapter, settings.queue_bytes_max) = ("slow_model".into(), 1_000);
        module(settings, "slow_model.py", SLOW_MODEL);
        module(settings, "hold-0", "");
    });
    let first = node.pools.permit_to_wait("test", 990).unwrap();
    let error = node.call("start_child", &[]).await.unwrap_err();
    assert_eq!(error.limit(), Some("queue_bytes_max"), "{error}");
    drop(first);
    drop(node.pools.permit_to_wait("test", 990).unwrap());
    node.stop().await;
}
