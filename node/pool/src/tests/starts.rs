//! Starts of workers, and adapters that do not load.

use futures_util::FutureExt as _;
use snakepit_proto::worker::Hello;

use super::*;
use crate::child::Child;
use crate::connection::Credentials;
use crate::stream::registration::Registration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_can_be_started_without_a_fork() {
    let node = TestNode::new(|settings| settings.start = Start::Spawn).await;
    node.call("echo", &[("value", "1")]).await.unwrap();
    let error = node.call("kill_self", &[]).await.unwrap_err();
    assert!(error.maybe_done());
    node.call("echo", &[("value", "1")]).await.unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_adapter_that_does_not_load_is_reported_at_once() {
    let node = TestNode::start(|settings| {
        settings.adapter = "broken".into();
        module(settings, "broken.py", "import no_such_library\n");
        settings.size = 4;
        settings.backoff_min_ms = 60_000;
        settings.backoff_max_ms = 60_000;
        settings.queue_timeout_ms = 60_000;
    });
    let reason = "ModuleNotFoundError: No module named 'no_such_library'";
    let started = Instant::now();
    // The tools are unknown, so the call waits until it is clear that no worker will start.
    let error = node.call("echo", &[]).await.unwrap_err();
    assert_eq!(error.kind(), CallErrorKind::Refused, "{error}");
    let message = format!("pool test has no worker: {reason}; hint: install");
    assert!(error.to_string().starts_with(&message), "{error}");
    assert!(!error.maybe_done());
    assert!(
        started.elapsed() < TIMEOUT,
        "it did not wait for the timeout"
    );
    let problem = node.pools.readiness().remove(0).problem.unwrap();
    assert!(problem.starts_with(reason), "{problem}");
    let stats = node.pools.stats().remove(0);
    assert!(stats.problem.starts_with(reason), "{}", stats.problem);
    assert!(
        stats.problem_log.contains("broken.py\", line 1"),
        "{}",
        stats.problem_log
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_an_adapter_does_not_load_only_one_worker_starts() {
    let node = TestNode::start(|settings| {
        settings.adapter = "broken".into();
        let marks = Path::new(&settings.env["PYTHONPATH"]).join("marks");
        let source = format!("open({marks:?}, 'a').write('x')\nraise RuntimeError('no model')\n");
        module(settings, "broken.py", &source);
        settings.size = 6;
        settings.start_batch = 2;
        settings.backoff_min_ms = 300;
        settings.backoff_max_ms = 300;
    });
    let marks = node.path("marks");
    let imports = || std::fs::read(&marks).map_or(0, |marks| marks.len());
    wait_for("some imports", || (imports() >= 4).then_some(())).await;
    let (before, started) = (imports(), Instant::now());
    tokio::time::sleep(Duration::from_secs(2)).await;
    let imports_max = started.elapsed().as_millis() as usize / 225 + 1;
    assert!(
        imports() - before <= imports_max,
        "{} imports",
        imports() - before
    );
    wait_for("five waiting children", || {
        let workers = node.pools.workers();
        (workers.iter().filter(|it| it.state == "waiting").count() >= 5).then_some(())
    })
    .await;
    // After the adapter is corrected, the workers start automatically.
    let source = "from snakepit import tool\n\n@tool\ndef one() -> int:\n    return 1\n";
    std::fs::write(node.path("broken.py"), source).unwrap();
    wait_for("all workers", || {
        (node.pools.readiness()[0].ready == 6).then_some(())
    })
    .await;
    assert_eq!(node.pools.readiness()[0].problem, None);
    assert_eq!(value(&node.call("one", &[]).await.unwrap()), "1");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_import_is_reported_and_not_interrupted() {
    let node = TestNode::start(|settings| {
        settings.adapter = "slow".into();
        let source = "import time\nfrom snakepit import tool\ntime.sleep(4)\n\n@tool\ndef one() -> int:\n    return 1\n";
        module(settings, "slow.py", source);
        settings.queue_timeout_ms = 1_200;
    });
    let error = node.call("one", &[]).await.unwrap_err();
    assert_eq!(error.kind(), CallErrorKind::Exhausted, "{error}");
    assert!(
        error
            .to_string()
            .starts_with("the workers of pool test are still starting ("),
        "{error}"
    );
    let late = ToolCall {
        deadline: Some(Instant::now() + Duration::from_millis(100)),
        ..call("one", &[])
    };
    let error = node.pools.call(late).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.maybe_done()),
        (CallErrorKind::Deadline, false)
    );
    assert!(error.to_string().contains("are still starting"), "{error}");
    assert!(node.pools.stats()[0].starting_ms > 1_000);
    wait_for("the worker", || {
        (node.pools.readiness()[0].ready == 1).then_some(())
    })
    .await;
    assert_eq!(node.pools.workers()[0].restarts, 0, "it was not restarted");
    assert_eq!(value(&node.call("one", &[]).await.unwrap()), "1");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_that_hangs_is_killed_and_reported() {
    let node = TestNode::start(|settings| {
        settings.adapter = "slow".into();
        module(settings, "slow.py", "import time\ntime.sleep(600)\n");
        settings.start_timeout_ms = 1_500;
        settings.backoff_min_ms = 60_000;
        settings.backoff_max_ms = 60_000;
    });
    let error = node.call("one", &[]).await.unwrap_err().to_string();
    assert!(
        error.starts_with("pool test has no worker: not ready within 1.5 s"),
        "{error}"
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_pool_does_not_delay_other_pools() {
    let node = TestNode::new(|settings| settings.queue_timeout_ms = 60_000).await;
    let test = node.pools.settings_for("echo", "").unwrap();
    let broken = PoolSettings {
        name: "broken".into(),
        adapter: "no_such_adapter".into(),
        backoff_min_ms: 60_000,
        backoff_max_ms: 60_000,
        ..PoolSettings::clone(&test)
    };
    node.pools.apply(vec![PoolSettings::clone(&test), broken]);
    let named = ToolCall {
        pool: "broken".into(),
        ..call("echo", &[])
    };
    let error = node.pools.call(named).await.unwrap_err();
    assert!(error.to_string().contains("no_such_adapter"), "{error}");
    let started = Instant::now();
    node.call("echo", &[("value", "1")]).await.unwrap();
    let error = node.call("ecko", &[]).await.unwrap_err();
    assert_eq!(error.kind(), CallErrorKind::NotFound);
    assert!(
        error
            .to_string()
            .contains("tools of pool broken are unknown"),
        "{error}"
    );
    assert!(started.elapsed() < TIMEOUT);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_interpreter_is_reported() {
    let node = TestNode::start(|settings| settings.python = "no-such-python".into());
    let problem = wait_for("the problem", || node.pools.readiness().remove(0).problem).await;
    assert!(
        problem.contains("no-such-python") && problem.contains("hint"),
        "{problem}"
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_working_directory_is_reported() {
    let node = TestNode::start(|settings| settings.cwd = "/no/such/folder".into());
    let problem = wait_for("the problem", || node.pools.readiness().remove(0).problem).await;
    assert!(problem.contains("cwd /no/such/folder"), "{problem}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_worker_is_refused() {
    use snakepit_proto::worker::{FromWorker, Hello, ToWorker, from_worker, to_worker};

    let node = TestNode::new(|_| {}).await;
    let worker_id = node.pools.workers()[0].id.clone();
    for (protocol, code) in [
        (1, tonic::Code::PermissionDenied),
        (9, tonic::Code::FailedPrecondition),
    ] {
        let hello = from_worker::Message::Hello(Hello {
            protocol,
            worker_id: worker_id.clone(),
            token: "x".into(),
            ..Default::default()
        });
        let hello = FromWorker {
            message: Some(hello),
        };
        let hello = hello.encode_to_vec();
        let mut socket = UnixStream::connect(node.path("frame.sock")).await.unwrap();
        socket.write_u32(hello.len() as u32).await.unwrap();
        socket.write_all(&hello).await.unwrap();
        let mut response = vec![0; socket.read_u32().await.unwrap() as usize];
        socket.read_exact(&mut response).await.unwrap();
        let message = ToWorker::decode(&*response).unwrap().message;
        let Some(to_worker::Message::Refusal(refusal)) = message else {
            panic!("{message:?}");
        };
        assert_eq!(tonic::Code::from(refusal.code), code);
    }
    node.call("echo", &[("value", "1")]).await.unwrap();
    node.stop().await;
}

#[test]
fn settings_are_checked_before_anything_starts() {
    let settings = PoolSettings {
        adapter: "a".into(),
        slots: 0,
        ..Default::default()
    };
    let error = Pools::start(vec![settings], 1, "/nowhere".into())
        .err()
        .unwrap();
    assert!(error.to_string().contains("slots"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_new_worker_gets_the_current_env_file() {
    let source = "import os, snakepit
AT_IMPORT = os.environ.get('KEY', 'none') + os.environ['OWN']
@snakepit.tool
def key() -> str:
    return AT_IMPORT
";
    for (start, preload) in [(Start::Spawn, false), (Start::Fork, true)] {
        let node = TestNode::start(|settings| {
            module(settings, "keys.py", source);
            settings.adapter = "keys".into();
            settings.env_file = format!("{}/secrets", settings.env["PYTHONPATH"]);
            settings.env.insert("OWN".into(), "!".into());
            (settings.start, settings.preload) = (start, preload);
            (settings.backoff_min_ms, settings.backoff_max_ms) = (10, 10);
        });
        let error = node.call("key", &[]).await.unwrap_err().to_string();
        let problem = format!("env_file {}: No such file", node.path("secrets"));
        assert!(error.contains(&problem), "{error}");
        let mut previous = 0;
        for (text, expected) in [("KEY=a\nOWN=?", "a!"), ("KEY=b", "b!"), ("", "none!")] {
            std::fs::write(node.path("new"), text).unwrap();
            std::fs::rename(node.path("new"), node.path("secrets")).unwrap();
            if previous != 0 {
                kill(previous);
            }
            previous = wait_for("a new worker", || {
                let worker = node.pools.workers().pop()?;
                (worker.state == "ready" && worker.pid != previous).then_some(worker.pid)
            })
            .await;
            assert_eq!(value(&node.call("key", &[]).await.unwrap()), json(expected));
        }
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_whose_start_is_aborted_never_gets_calls() {
    let node = TestNode::start(|settings| settings.size = 0);
    let pool = node.pools.find("test").unwrap();
    let (credentials, child) = (Credentials::new("test", 1, 0), Child::new(0, false));
    let registration = Registration::new(&pool, pool.settings(), credentials.clone(), &child);
    let mut accepted = std::pin::pin!(pool.shared.accept(Hello {
        worker_id: credentials.worker_id,
        token: credentials.token,
        ..Hello::default()
    }));
    assert!(accepted.as_mut().now_or_never().is_none());
    assert!(pool.state().workers.is_empty());

    drop(registration);
    let status = accepted.await.err().unwrap();
    assert_eq!(status.code(), tonic::Code::Unavailable);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_worker_with_an_old_package_is_refused() {
    let node = TestNode::start(|settings| settings.size = 0);
    let mut settings = Arc::unwrap_or_clone(node.pools.settings_of("test").unwrap());
    settings.size = 1;
    let downgrade = "import snakepit._version\nsnakepit._version.__version__ = '0.9.0'\n";
    module(&settings, "sitecustomize.py", downgrade);
    let standby = node.pools.start_standby(settings, || {}).await;
    let StartFailure { reason, log } = standby.err().unwrap();
    assert!(
        reason.starts_with("the worker has version 0.9.0"),
        "{reason}"
    );
    assert!(log.contains(&reason), "{log}");
    node.stop().await;
}
