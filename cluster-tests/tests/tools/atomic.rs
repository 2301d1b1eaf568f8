//! Atomic tools: all changes of a call take effect together and once, or not at all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use rustix::process::Signal;
use serde_json::json;
use snakepit_client::{CallRequest, Client, ClientOptions, Registration};
use snakepit_cluster_tests::tools::{call, in_session, not_done};
use snakepit_cluster_tests::{Cluster, Spec, processes, seed, within};
use snakepit_machine::{Event, Payload, Value, stored};
use tokio::task::JoinSet;

use super::storms::with_fast_restarts;

const SESSION: &str = "s";
/// The money in the purse at the beginning. All calls together pay less, also on a fast machine: the sum of payments
/// grows with the square of their number.
const MONEY: u64 = 1_000_000_000_000;
const CALLERS: u64 = 20;
/// How often each fault occurs.
const ROUNDS: usize = 1;
/// Number of payments to wait for after a node was killed.
const PAYMENTS: u64 = 60;
/// Time limit for payments to go on after a fault, and for a call with an idempotency key to get a result.
const PATIENCE: Duration = Duration::from_secs(120);

async fn create_accounts(cluster: &Cluster) {
    cluster.session(SESSION).await;
    for (name, value) in [("purse", MONEY), ("bank", 0), ("payments", 0)] {
        let registration = Registration {
            name: name.into(),
            type_name: "integer".into(),
            value: json!(value),
            ..Registration::default()
        };
        let client = cluster.client();
        client
            .register_variable(SESSION, registration)
            .await
            .unwrap();
    }
}

fn payment(amount: u64) -> CallRequest {
    in_session(call("pay", json!({"amount": amount})), SESSION)
}

/// What a caller knows about a call of `pay`.
#[derive(Debug)]
struct Call {
    began: Instant,
    ended: Instant,
    outcome: Outcome,
}

#[derive(Debug)]
enum Outcome {
    /// The tool has returned what is left in the purse.
    Paid(u64),
    NotDone,
    Unknown,
}

/// Call `pay`. With an idempotency key, repeat the call until it has a result.
async fn pay(client: &Client, amount: u64, key: String) -> Outcome {
    let repeats = !key.is_empty();
    let request = CallRequest {
        idempotency_key: key,
        ..payment(amount)
    };
    let response = if repeats {
        let call = || client.call_tool(request.clone());
        Ok(within(PATIENCE, "a call with a key gets a result", call).await)
    } else {
        client.call_tool(request).await
    };
    match response {
        Ok(answer) => match &answer.outcome {
            Ok(left) => Outcome::Paid(left.as_u64().expect("an amount")),
            Err(error) => {
                let is_too_much = amount > MONEY;
                assert_eq!(error.r#type == "ValueError", is_too_much, "{error:?}");
                Outcome::NotDone
            }
        },
        Err(error) if not_done(&error) => Outcome::NotDone,
        Err(_) => Outcome::Unknown,
    }
}

/// Callers on all nodes. Every second one uses idempotency keys.
struct Callers {
    stop: Arc<AtomicBool>,
    paid: Arc<AtomicU64>,
    callers: JoinSet<BTreeMap<u64, Call>>,
}

impl Callers {
    fn begin(cluster: &Cluster) -> Self {
        let (stop, paid) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicU64::new(0)),
        );
        let mut callers = JoinSet::new();
        for caller in 0..CALLERS {
            let client = cluster.client_from(1 + caller % 3, ClientOptions::default());
            let (stop, paid) = (stop.clone(), paid.clone());
            callers.spawn(async move {
                let mut calls = BTreeMap::new();
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    // The amount identifies the call. Every tenth one is more than there is.
                    let is_too_much = number % 10 == 9;
                    let amount = 1 + caller + CALLERS * number + MONEY * u64::from(is_too_much);
                    let key = match caller % 2 {
                        0 => format!("pay-{amount}"),
                        _ => String::new(),
                    };
                    let call = Call {
                        began: Instant::now(),
                        outcome: pay(&client, amount, key).await,
                        ended: Instant::now(),
                    };
                    let is_paid = matches!(call.outcome, Outcome::Paid(_));
                    paid.fetch_add(u64::from(is_paid), Ordering::Relaxed);
                    calls.insert(amount, call);
                }
                calls
            });
        }
        Self {
            stop,
            paid,
            callers,
        }
    }

    /// Wait until this number of further calls has paid.
    async fn progress(&self, payments: u64) {
        let goal = self.paid.load(Ordering::Relaxed) + payments;
        within(PATIENCE, "the payments go on", || async {
            let count = self.paid.load(Ordering::Relaxed);
            (count >= goal)
                .then_some(())
                .ok_or_else(|| format!("{count} of {goal}"))
        })
        .await;
    }

    /// All calls, by their amounts.
    async fn end(self) -> BTreeMap<u64, Call> {
        self.stop.store(true, Ordering::Relaxed);
        let calls = self.callers.join_all().await;
        calls.into_iter().flatten().collect()
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// One worker of each node is killed, and at least one of them is busy.
    Workers,
    /// A node that accepts a third of the calls is killed.
    Follower,
    Leader,
}

async fn kill_workers(cluster: &Cluster) {
    // The calls of a busy session run on the nodes that have accepted them, so a restarted node may have none.
    let victims = within(PATIENCE, "a worker is busy", || async {
        let mut victims = Vec::new();
        for id in cluster.ids() {
            let mut workers = cluster.workers_of(id, "default").await?;
            workers.retain(|worker| ["ready", "busy"].contains(&worker.state.as_str()));
            victims.extend(workers.into_iter().max_by_key(|worker| worker.running));
        }
        match victims.iter().any(|worker| worker.running > 0) {
            true => Ok(victims),
            false => Err(format!("{victims:?}")),
        }
    });
    for worker in victims.await {
        processes::signal(worker.pid, Signal::KILL);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_counts_once_while_workers_and_nodes_are_killed() {
    let seed = seed::choose();
    let mut random = seed::random(seed, 0);
    let spec = with_fast_restarts(Spec::nodes(3).quick_elections());
    let mut cluster = Cluster::start(spec.workers(2).adapter("accounts")).await;
    create_accounts(&cluster).await;
    let callers = Callers::begin(&cluster);
    for _ in 0..seed::rounds(ROUNDS) {
        let mut faults = [Fault::Workers, Fault::Follower, Fault::Leader];
        faults.shuffle(&mut random);
        for fault in faults {
            callers.progress(random.random_range(1..PAYMENTS)).await;
            println!("{fault:?}");
            let node = match fault {
                Fault::Workers => {
                    kill_workers(&cluster).await;
                    continue;
                }
                Fault::Follower => cluster.follower().await,
                Fault::Leader => cluster.leader().await,
            };
            cluster.kill(&[node]);
            callers.progress(PAYMENTS).await;
            cluster.restart(&[node]).await;
        }
    }
    callers.progress(PAYMENTS).await;
    let calls = callers.end().await;
    check(calls, &payments(&cluster.verify().await));
}

/// A payment in the log.
#[derive(Debug)]
struct Payment {
    amount: u64,
    /// The money in the purse afterwards.
    left: u64,
}

/// Read all payments from the log, and check that none of them is half done.
fn payments(events: &[Event]) -> Vec<Payment> {
    let changes = events.iter().filter_map(|event| match &event.payload {
        Payload::VariableSet(stored::VariableSet {
            name,
            value: Some(Value::Integer(value)),
            ..
        }) => {
            let value = value.to_string().parse::<u64>();
            let value = value.expect("no account is overdrawn");
            Some((event.cause.request_id.as_str(), name.as_str(), value))
        }
        _ => None,
    });
    let changes: Vec<_> = changes.collect();
    let (mut payments, mut purse) = (Vec::new(), MONEY);
    for (number, changes) in (1..).zip(changes.chunks(3)) {
        let [
            (request, "purse", left),
            (second, "bank", bank),
            (third, "payments", count),
        ] = changes
        else {
            panic!("a payment is not complete: {changes:?}");
        };
        assert!(request == second && request == third, "{changes:?}");
        assert_eq!((left + bank, *count), (MONEY, number), "{changes:?}");
        payments.push(Payment {
            amount: purse - left,
            left: *left,
        });
        purse = *left;
    }
    payments
}

/// Check that the log explains the results of all calls, and that its order agrees with real time.
fn check(mut calls: BTreeMap<u64, Call>, payments: &[Payment]) {
    println!("{} calls, {} payments", calls.len(), payments.len());
    let mut last_begin: Option<Instant> = None;
    for payment in payments {
        let call = calls.remove(&payment.amount);
        let call = call.unwrap_or_else(|| panic!("{payment:?} counts twice"));
        match call.outcome {
            Outcome::Paid(left) => {
                assert_eq!(left, payment.left, "{payment:?} has a wrong result");
                let is_in_order = last_begin <= Some(call.ended);
                assert!(is_in_order, "{payment:?} ended before an earlier one began");
            }
            Outcome::NotDone => panic!("{payment:?} was refused, but took effect"),
            Outcome::Unknown => {}
        }
        last_begin = last_begin.max(Some(call.began));
    }
    let mut others = calls.iter();
    let lost = others.find(|(_, call)| matches!(call.outcome, Outcome::Paid(_)));
    assert!(lost.is_none(), "not in the log: {lost:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_result_that_is_too_large_for_the_log_reaches_its_caller_once() {
    let spec = Spec::nodes(1).workers(1).adapter("accounts");
    let cluster = Cluster::start(spec.set("limits.value_bytes_max", 1024)).await;
    create_accounts(&cluster).await;
    let length = 200_000;
    let request = CallRequest {
        idempotency_key: "k".into(),
        ..in_session(call("statement", json!({"length": length})), SESSION)
    };
    let client = cluster.client();
    let answer = client.call_tool(request.clone()).await.unwrap();
    let text = answer.value.outcome.unwrap();
    assert_eq!(text.as_str().map(str::len), Some(length));
    let error = client.call_tool(request).await.unwrap_err().to_string();
    assert!(
        error.contains("its result is too large for the log"),
        "{error}"
    );
    let payments = client.get_variable(SESSION, "payments").await;
    assert_eq!(payments.unwrap().value.value, json!(1));
}
