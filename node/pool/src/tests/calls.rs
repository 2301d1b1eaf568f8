//! Calls, streams, deadlines and cancellation.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_return_results_and_errors() {
    let node = TestNode::new(|_| {}).await;
    let outcome = node.call("echo", &[("value", "\"hello\"")]).await.unwrap();
    assert_eq!(value(&outcome), "\"hello\"");
    assert!(outcome.worker_id.starts_with("test-1.0-"));
    let outcome = node.call("fail", &[("message", "\"oh\"")]).await.unwrap();
    let error = outcome.result.error.unwrap();
    assert_eq!(
        (
            outcome.result.success,
            error.r#type.as_str(),
            error.message.as_str()
        ),
        (false, "ValueError", "oh")
    );
    let error = node.call("ecko", &[]).await.unwrap_err();
    assert_eq!(error.kind(), CallErrorKind::NotFound);
    assert!(error.to_string().contains("echo"), "{error}");
    let mut tools = Vec::new();
    node.pools
        .read_pools(|pool| tools.extend(pool.specs().cloned()));
    assert!(tools.iter().any(|tool| tool.name == "add") && tools.len() > 5);
    let worker = &node.pools.workers()[0];
    assert_eq!((worker.state.as_str(), worker.calls), ("ready", 2));
    assert!(worker.rss_bytes > 1_000_000, "{worker:?}");
    let pool = node.pools.capacities().remove(0);
    assert_eq!((pool.slots, pool.free, pool.queued), (1, 1, 0));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_parallel_calls_all_return() {
    let node = TestNode::new(|settings| settings.size = 2).await;
    let calls = (0..500).map(|number| {
        let pools = node.pools.clone();
        tokio::spawn(async move {
            let text = json(&number.to_string());
            assert_eq!(
                value(&pools.call(call("echo", &[("value", &text)])).await.unwrap()),
                text
            );
        })
    });
    for call in calls.collect::<Vec<_>>() {
        call.await.unwrap();
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_timed_out_in_the_queue_never_runs() {
    let node = TestNode::new(|settings| {
        settings.adapter = "test_tools".into();
        settings.queue_timeout_ms = 1_000;
        settings.queue_max = 1;
    })
    .await;
    let (pools, first) = (node.pools.clone(), json(&node.path("first")));
    let running = tokio::spawn(async move {
        pools
            .call(call("mark_and_sleep", &[("path", &first), ("ms", "3000")]))
            .await
    });
    node.wait_for_busy_worker().await;
    let (pools, second) = (node.pools.clone(), json(&node.path("second")));
    let waiting = tokio::spawn(async move {
        pools
            .call(call("mark_and_sleep", &[("path", &second), ("ms", "0")]))
            .await
    });
    wait_for("the waiting call", || {
        (node.pools.capacities()[0].queued == 1).then_some(())
    })
    .await;
    let full = node.call("mark_and_sleep", &[]).await.unwrap_err();
    assert!(
        matches!(full, CallError::QueueFull { queued: 1, .. }),
        "{full}"
    );
    let late = waiting.await.unwrap().unwrap_err();
    assert!(matches!(late, CallError::QueueTimeout { .. }), "{late}");
    assert!(!late.maybe_done());
    running.await.unwrap().unwrap();
    // A call that was queued earlier would have run by now.
    node.call(
        "mark_and_sleep",
        &[("path", &json(&node.path("third"))), ("ms", "0")],
    )
    .await
    .unwrap();
    assert!(!Path::new(&node.path("second")).exists());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sync_tool_past_its_deadline_is_killed_and_an_async_one_cancelled() {
    let node = TestNode::new(|settings| settings.cancel_grace_ms = 1_000.into()).await;
    let before = node.pools.workers()[0].pid;
    let soon = || Some(Instant::now() + Duration::from_millis(200));
    let late = ToolCall {
        deadline: soon(),
        ..call("async_sleep_ms", &[("ms", "60000")])
    };
    let error = node.pools.call(late).await.unwrap_err();
    assert_eq!(error.kind(), CallErrorKind::Deadline);
    node.call("echo", &[("value", "1")]).await.unwrap();
    assert_eq!(
        node.pools.workers()[0].pid,
        before,
        "an async tool is cancelled without killing its worker"
    );

    let late = ToolCall {
        deadline: soon(),
        ..call("sleep_ms", &[("ms", "60000")])
    };
    let started = Instant::now();
    let error = node.pools.call(late).await.unwrap_err();
    // The node and the worker both watch the deadline. Either may notice it first.
    assert_eq!(error, CallError::DeadlineExceeded { maybe: true });
    assert!(started.elapsed() < Duration::from_secs(20));
    node.call("echo", &[("value", "1")]).await.unwrap();
    assert_ne!(node.pools.workers()[0].pid, before);
    assert!(!alive(before));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_call_cancels_it() {
    let node = TestNode::new(|settings| {
        settings.adapter = "test_tools".into();
        settings.cancel_grace_ms = 50.into();
    })
    .await;
    let pid = node.pools.workers()[0].pid;
    let (pools, path) = (node.pools.clone(), node.path("mark"));
    let argument = json(&path);
    let running = tokio::spawn(async move {
        let arguments = [("path", argument.as_str()), ("ms", "60000")];
        pools.call(call("mark_and_sleep", &arguments)).await
    });
    wait_for("the start of the tool", || {
        Path::new(&path).exists().then_some(())
    })
    .await;
    running.abort();
    wait_for("the end of the worker", || (!alive(pid)).then_some(())).await;
    let other = json(&node.path("other"));
    let arguments = [("path", other.as_str()), ("ms", "0")];
    node.call("mark_and_sleep", &arguments).await.unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_is_complete_and_in_order() {
    let node = TestNode::new(|_| {}).await;
    let stream = node
        .pools
        .stream(call("count_stream", &[("count", "300")]))
        .await
        .unwrap();
    let chunks: Vec<_> = stream.map(Result::unwrap).collect().await;
    assert_eq!(chunks.len(), 300);
    for (number, chunk) in chunks.iter().enumerate() {
        let text = String::from_utf8_lossy(&chunk.data).replace(' ', "");
        assert_eq!(text, format!("{{\"n\":{number}}}"));
        assert_eq!(chunk.is_final, number == 299);
    }
    let mut stream = node.pools.stream(call("fail", &[])).await.unwrap();
    let error = stream.next().await.unwrap().unwrap_err();
    assert!(
        matches!(&error, CallError::ToolFailed { error } if error.r#type == "ValueError"),
        "{error}"
    );
    assert!(stream.next().await.is_none());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_reader_slows_the_stream_and_dropping_it_ends_the_call() {
    let node = TestNode::new(|settings| settings.chunk_credits = 4).await;
    let pid = node.pools.workers()[0].pid;
    let mut stream = node
        .pools
        .stream(call("count_stream", &[("count", "1000000")]))
        .await
        .unwrap();
    for _ in 0..10 {
        stream.next().await.unwrap().unwrap();
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(
        stream.chunks_waiting() <= 4,
        "{} chunks are waiting",
        stream.chunks_waiting()
    );
    drop(stream);
    // The generator stops between two chunks, so the worker survives.
    node.call("echo", &[("value", "1")]).await.unwrap();
    assert_eq!(node.pools.workers()[0].pid, pid);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_slots_run_several_calls() {
    let node = TestNode::new(|settings| {
        settings.adapter = "test_tools".into();
        settings.slots = 4;
        settings.concurrency = Concurrency::Thread;
    })
    .await;
    let calls = (0..4).map(|_| node.call("meet", &[]));
    for outcome in futures_util::future::join_all(calls).await {
        assert!(outcome.unwrap().result.success);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_many_calls_for_a_starting_pool_are_refused_with_its_name() {
    let node = TestNode::start(|settings| settings.command = vec!["sleep".into(), "600".into()]);
    let first = node.pools.all()[0].settings();
    let second = PoolSettings {
        name: "zebra".into(),
        ..PoolSettings::clone(&first)
    };
    let wanted = vec![PoolSettings::clone(&first), second];
    node.pools.apply(wanted);
    let early_calls = &node.pools.inner.early_calls;
    assert_eq!(early_calls.forget_permits(EARLY_CALLS_MAX), EARLY_CALLS_MAX);
    let call = ToolCall {
        pool: "zebra".into(),
        ..call("echo", &[])
    };
    let error = node.pools.call(call).await.unwrap_err();
    assert!(
        matches!(&error, CallError::QueueFull { pool, .. } if pool == "zebra"),
        "{error}"
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_call_costs_no_quick_call_that_waits_behind_it() {
    let node = TestNode::new(|_| {}).await;
    let sleep = |ms: &str, deadline: Option<Duration>| {
        let call = ToolCall {
            deadline: deadline.map(|deadline| Instant::now() + deadline),
            ..call("async_sleep_ms", &[("ms", ms)])
        };
        let pools = node.pools.clone();
        tokio::spawn(async move { pools.call(call).await })
    };
    for round in 0..60 {
        // Let the tool become quick again.
        for _ in 0..30 {
            sleep("0", None).await.unwrap().unwrap();
        }
        // The node takes the waiting calls back when the first one is slow, and when it reaches its deadline.
        let deadline = (round % 2 == 1).then_some(Duration::from_millis(20));
        let slow = sleep(&(18 + round % 17).to_string(), deadline);
        let quick = [0; 3].map(|_| sleep("1", None));
        for call in quick {
            let outcome = call.await.unwrap().unwrap();
            assert!(outcome.result.success, "round {round}: {outcome:?}");
        }
        match slow.await.unwrap() {
            Ok(outcome) => assert!(outcome.result.success, "round {round}: {outcome:?}"),
            Err(error) => assert_eq!(error.kind(), CallErrorKind::Deadline),
        }
    }
    node.stop().await;
}
