//! Replacement of workers, and changes of pools.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_worker_stops_after_its_successor_is_ready() {
    let node = TestNode::new(|_| {}).await;
    let before = node.pools.workers()[0].id.clone();
    let pools = node.pools.clone();
    let running = tokio::spawn(async move { pools.call(call("sleep_ms", &[("ms", "300")])).await });
    node.wait_for_busy_worker().await;
    assert_eq!(
        node.pools.control(Control::Restart, "", "test"),
        std::slice::from_ref(&before)
    );
    let ready_min = std::cell::Cell::new(1);
    wait_for("the successor", || {
        ready_min.set(ready_min.get().min(node.pools.readiness()[0].ready));
        (node.pools.workers()[0].id != before).then_some(())
    })
    .await;
    assert_eq!(ready_min.get(), 1, "the pool was never without a worker");
    assert!(running.await.unwrap().unwrap().result.success);
    node.call("echo", &[("value", "1")]).await.unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_worker_is_replaced() {
    let node = TestNode::new(|settings| {
        settings.recycle_age_ms = 100;
        settings.heartbeat_interval_ms = 50;
    })
    .await;
    let before = node.pools.workers()[0].id.clone();
    wait_for("the successor", || {
        (node.pools.workers()[0].id != before).then_some(())
    })
    .await;
    assert_eq!(node.pools.stats()[0].problem, "");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pools_are_added_changed_and_removed() {
    let node = TestNode::new(|_| {}).await;
    let settings = |name: &str, size| PoolSettings {
        name: name.into(),
        adapter: "snakepit.demo.showcase".into(),
        python: python(),
        size,
        ..Default::default()
    };
    let test = settings("test", 1);
    node.pools.apply(vec![test.clone(), settings("more", 2)]);
    tokio::time::timeout(TIMEOUT, node.pools.ready())
        .await
        .unwrap();
    let ready = |name: &str| {
        let found = node
            .pools
            .readiness()
            .into_iter()
            .find(|pool| pool.pool == name);
        found.map(|pool| pool.ready)
    };
    wait_for("two workers", || (ready("more") == Some(2)).then_some(())).await;
    node.pools.apply(vec![test.clone(), settings("more", 1)]);
    wait_for("one worker", || (ready("more") == Some(1)).then_some(())).await;
    let named = ToolCall {
        pool: "more".into(),
        ..call("echo", &[("value", "1")])
    };
    assert_eq!(node.pools.call(named.clone()).await.unwrap().pool, "more");
    node.pools.apply(vec![test]);
    assert_eq!(ready("more"), None);
    let error = node.pools.call(named).await.unwrap_err();
    assert!(matches!(error, CallError::NoSuchPool { .. }), "{error}");
    node.stop().await;
}

/// An adapter whose only tool returns a number.
fn release(number: u32) -> String {
    format!("from snakepit import tool\n\n@tool\ndef release() -> int:\n    return {number}\n")
}

async fn check_that_a_restart_loads_new_code(change: impl FnOnce(&mut PoolSettings)) {
    let node = TestNode::start(|settings| {
        settings.adapter = "released".into();
        settings.size = 2;
        settings
            .env
            .insert("PYTHONDONTWRITEBYTECODE".into(), "1".into());
        module(settings, "released.py", &release(1));
        change(settings);
    });
    let replace = |source: &str| std::fs::write(node.path("released.py"), source).unwrap();
    wait_for("two workers", || {
        (node.pools.readiness()[0].ready == 2).then_some(())
    })
    .await;
    let all = || {
        let mut ids: Vec<_> = node.pools.workers().into_iter().map(|w| w.id).collect();
        ids.sort();
        ids
    };
    let restart = || {
        let mut ids = node.pools.control(Control::Restart, "", "test");
        ids.sort();
        ids
    };
    let first = all();
    replace(&release(2));
    assert_eq!(restart(), first);
    wait_for("two new workers", || {
        let now = all();
        (first.iter().all(|id| !now.contains(id)) && node.pools.readiness()[0].ready == 2)
            .then_some(())
    })
    .await;
    for _ in 0..4 {
        assert_eq!(value(&node.call("release", &[]).await.unwrap()), "2");
    }

    // Code that does not load does no harm, even if the restart is repeated.
    let second = all();
    replace("def release(:\n");
    for _ in 0..2 {
        assert_eq!(restart(), second);
        let problem = wait_for("the problem", || node.pools.readiness().remove(0).problem).await;
        assert!(problem.starts_with("SyntaxError: "), "{problem}");
        assert_eq!(value(&node.call("release", &[]).await.unwrap()), "2");
        assert_eq!(
            (node.pools.readiness()[0].ready, all()),
            (2, second.clone())
        );
    }
    replace(&release(3));
    assert_eq!(restart(), second);
    wait_for("the newest code", || {
        let now = all();
        second.iter().all(|id| !now.contains(id)).then_some(())
    })
    .await;
    wait_for("no problem", || {
        node.pools.readiness()[0].problem.is_none().then_some(())
    })
    .await;
    for _ in 0..4 {
        assert_eq!(value(&node.call("release", &[]).await.unwrap()), "3");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_loads_new_code() {
    check_that_a_restart_loads_new_code(|_| {}).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_loads_new_code_of_a_preloaded_adapter() {
    check_that_a_restart_loads_new_code(|settings| settings.preload = true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_change_of_workers_ends_a_running_call() {
    let node = TestNode::new(|settings| {
        settings.concurrency = Concurrency::Thread;
        settings.slots = 2;
        settings.drain_timeout_ms = 100.into();
    })
    .await;
    let original = PoolSettings::clone(&node.pools.all()[0].settings());
    let apply = |change: fn(&mut PoolSettings)| {
        let mut settings = original.clone();
        change(&mut settings);
        node.pools.apply(vec![settings]);
    };
    for change in [
        "restart",
        "drain",
        "environment",
        "number of calls",
        "size",
        "removal",
    ] {
        apply(|_| {});
        tokio::time::timeout(TIMEOUT, node.pools.ready())
            .await
            .unwrap();
        let pools = node.pools.clone();
        let running =
            tokio::spawn(async move { pools.call(call("sleep_ms", &[("ms", "1000")])).await });
        // The previous change may still be replacing the call's worker, and `workers` then lists only its successor.
        wait_for(&format!("a running call before the {change}"), || {
            (node.pools.capacities()[0].running > 0).then_some(())
        })
        .await;
        match change {
            "restart" => drop(node.pools.control(Control::Restart, "", "")),
            "drain" => drop(node.pools.control(Control::Drain, "", "")),
            "environment" => apply(|settings| {
                settings.env.insert("A".into(), "b".into());
            }),
            "number of calls" => {
                apply(|settings| settings.recycle_calls = 1);
                node.call("echo", &[("value", "1")]).await.unwrap();
            }
            "size" => apply(|settings| settings.size = 0),
            _ => {
                node.pools.apply(vec![]);
                assert!(node.pools.has_call("call-of-sleep_ms"));
            }
        }
        let result = running.await.unwrap();
        let outcome = result.unwrap_or_else(|error| panic!("{change}: {error}"));
        assert!(outcome.result.success, "{change}: {outcome:?}");
    }
    wait_for("the end of the removed pool", || {
        (!node.pools.has_call("call-of-sleep_ms")).then_some(())
    })
    .await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_worker_can_be_killed_and_the_caller_learns_why() {
    let node = TestNode::new(|_| {}).await;
    let old = node.pools.workers().remove(0).id;
    let pools = node.pools.clone();
    let running =
        tokio::spawn(async move { pools.call(call("sleep_ms", &[("ms", "60000")])).await });
    node.wait_for_busy_worker().await;
    node.pools.control(Control::Restart, "", "");
    wait_for("the successor", || {
        (node.pools.stats()[0].draining == 1).then_some(())
    })
    .await;
    assert_eq!(
        node.pools.control(Control::Kill, &old, ""),
        std::slice::from_ref(&old)
    );
    let error = running.await.unwrap().unwrap_err();
    let message = format!("worker {old} died during the call: killed by its node; the call may");
    assert!(error.to_string().starts_with(&message), "{error}");
    node.stop().await;
}
