//! Crashes of workers, and the end of pools.

use rustix::process::{Pid, Signal, kill_process};

use super::*;
use crate::process::descendants::children;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_worker_is_reported_and_replaced() {
    let node = TestNode::new(|_| {}).await;
    let error = node.call("kill_self", &[]).await.unwrap_err();
    assert!(
        matches!(&error, CallError::Lost { maybe: true, .. }),
        "{error}"
    );
    assert!(
        error.to_string().contains("killed by signal 9 (SIGKILL)"),
        "{error}"
    );
    assert!(error.maybe_done());
    // The next call waits for the new worker.
    let outcome = node.call("echo", &[("value", "1")]).await.unwrap();
    assert_eq!(value(&outcome), "1");
    assert_eq!(node.pools.workers()[0].restarts, 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_whose_worker_is_killed_runs_only_once() {
    let node = TestNode::new(|settings| settings.adapter = "test_tools".into()).await;
    let (pools, path) = (node.pools.clone(), node.path("marks"));
    let argument = json(&path);
    let running = tokio::spawn(async move {
        pools
            .call(call(
                "mark_and_sleep",
                &[("path", &argument), ("ms", "60000")],
            ))
            .await
    });
    wait_for("the mark", || {
        std::fs::read(&path).ok().filter(|marks| !marks.is_empty())
    })
    .await;
    kill(node.wait_for_busy_worker().await);
    assert!(running.await.unwrap().unwrap_err().maybe_done());
    node.call(
        "mark_and_sleep",
        &[("path", &json(&node.path("other"))), ("ms", "0")],
    )
    .await
    .unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), b"x");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_whose_stream_breaks_connects_again() {
    let node = TestNode::new(|_| {}).await;
    let before = node.pools.workers().remove(0);
    let connection = || node.pools.all()[0].state().workers[0].connection.clone();
    let broken = connection();
    broken.close();
    wait_for("a new stream", || {
        (!Arc::ptr_eq(&connection(), &broken)).then_some(())
    })
    .await;
    node.call("echo", &[("value", "1")]).await.unwrap();
    let after = node.pools.workers().remove(0);
    assert_eq!((after.pid, after.restarts), (before.pid, 0));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_finishes_running_calls_and_refuses_others() {
    let node = TestNode::new(|settings| settings.adapter = "test_tools".into()).await;
    let mark = node.folder.path().join("mark");
    let path = format!("\"{}\"", mark.display());
    let mark_and_sleep = |ms: &str| {
        let arguments = [("path", path.as_str()), ("ms", ms)];
        let (pools, call) = (node.pools.clone(), call("mark_and_sleep", &arguments));
        tokio::spawn(async move { pools.call(call).await })
    };
    let running = mark_and_sleep("300");
    let pid = node.wait_for_busy_worker().await;
    // Wait until the tool has begun. Before that, the worker would return the call.
    wait_for("the start of the tool", || mark.exists().then_some(())).await;
    let waiting = mark_and_sleep("0");
    wait_for("the waiting call", || {
        (node.pools.capacities()[0].queued == 1).then_some(())
    })
    .await;
    node.pools
        .drain_and_stop(Instant::now() + Duration::from_secs(5))
        .await;
    assert!(!alive(pid));
    assert!(running.await.unwrap().unwrap().result.success);
    assert_eq!(waiting.await.unwrap(), Err(CallError::Draining));
    assert_eq!(
        node.call("mark_and_sleep", &[]).await,
        Err(CallError::Draining)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_kills_workers_that_do_not_finish_in_time() {
    let node = TestNode::new(|settings| {
        settings.adapter = "test_tools".into();
        settings.drain_timeout_ms = 200.into();
    })
    .await;
    let (pools, mark) = (node.pools.clone(), node.folder.path().join("mark"));
    let path = format!("\"{}\"", mark.display());
    let running = tokio::spawn(async move {
        let arguments = [("path", path.as_str()), ("ms", "60000")];
        pools.call(call("mark_and_sleep", &arguments)).await
    });
    // Wait until the tool has begun. Before that, the call would count as not done.
    wait_for("the start of the tool", || mark.exists().then_some(())).await;
    // Neither the tool nor the node ends the wait.
    let never = Instant::now() + 10 * TIMEOUT;
    let stopped = tokio::time::timeout(TIMEOUT, node.pools.drain_and_stop(never)).await;
    stopped.expect("the stop waits only for drain_timeout_ms");
    node.stop().await;
    assert!(running.await.unwrap().unwrap_err().maybe_done());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_is_reported_with_its_cause() {
    let node = TestNode::new(|settings| settings.adapter = "test_tools".into()).await;
    for (code, cause) in [("3", "exited with code 3"), ("0", "exited with code 0")] {
        let before = node.pools.workers()[0].id.clone();
        let error = node.call("leave", &[("code", code)]).await.unwrap_err();
        let message =
            format!("worker {before} died during the call: {cause}; the call may have run");
        assert!(error.to_string().starts_with(&message), "{error}");
        // The reason stays visible when the next worker is ready.
        let next = wait_for("the next worker", || {
            let worker = node.pools.workers().remove(0);
            (worker.id != before && worker.state == "ready").then_some(worker)
        })
        .await;
        assert_eq!(next.problem, cause);
        assert_eq!(node.pools.stats()[0].problem, "", "the pool works");
    }
    let before = node.pools.workers()[0].id.clone();
    assert_eq!(
        node.pools.control(Control::Restart, &before, ""),
        std::slice::from_ref(&before)
    );
    wait_for("the next worker", || {
        let worker = node.pools.workers().remove(0);
        (worker.id != before && worker.problem.is_empty()).then_some(())
    })
    .await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_workers_children_die_with_it() {
    let node = TestNode::new(|settings| settings.adapter = "test_tools".into()).await;
    let outcome = node.call("start_child", &[]).await.unwrap();
    let child: u32 = value(&outcome).parse().unwrap();
    assert!(alive(child));
    kill(node.pools.workers()[0].pid);
    wait_for("the child's end", || (!alive(child)).then_some(())).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_the_pools_kills_the_workers() {
    let TestNode { pools, folder } = TestNode::new(|_| {}).await;
    let pid = pools.workers()[0].pid;
    drop(pools);
    wait_for("the worker's end", || (!alive(pid)).then_some(())).await;
    drop(folder);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shared_memory_of_a_worker_ends_with_it() {
    let node = TestNode::new(|settings| settings.adapter = "test_tools".into()).await;
    let share = async || {
        let name = value(&node.call("share", &[]).await.unwrap());
        let path = Path::new("/dev/shm").join(name.trim_matches('"'));
        assert!(path.exists());
        path
    };
    let killed = share().await;
    node.pools.control(Control::Kill, "", "");
    wait_for("its removal", || (!killed.exists()).then_some(())).await;
    let crashed = share().await;
    node.call("leave", &[("code", "1")]).await.unwrap_err();
    wait_for("its removal", || (!crashed.exists()).then_some(())).await;
    let delayed = share().await;
    let worker = Pid::from_raw(node.pools.workers()[0].pid.cast_signed()).unwrap();
    let [tracker] = children(worker)[..] else {
        panic!("the worker has only its resource tracker");
    };
    // On an overloaded machine, the tracker gets no time to run.
    kill_process(tracker, Signal::STOP).unwrap();
    node.pools.control(Control::Kill, "", "");
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    kill_process(tracker, Signal::CONT).unwrap();
    wait_for("its removal", || (!delayed.exists()).then_some(())).await;
    let stopped = share().await;
    node.stop().await;
    assert!(!stopped.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_installer_is_not_taken_for_an_orphan() {
    let node = TestNode::new(|_| {}).await;
    let instance = node.pools.all()[0].shared.spawner.instance.clone();
    let [installer, orphan] = ["SNAKEPIT_INSTALLER", "OTHER"].map(|mark| {
        let mut sleep = std::process::Command::new("sleep");
        sleep.arg("600").env("SNAKEPIT_INSTANCE", &instance);
        sleep.env("SNAKEPIT_WORKER_PID", "1").env(mark, "1");
        sleep.spawn().map(|child| child.id()).unwrap()
    });
    let is_reaped = || (!Path::new(&format!("/proc/{orphan}")).exists()).then_some(());
    wait_for("the end of the orphan", is_reaped).await;
    assert!(alive(installer));
    node.stop().await;
}
