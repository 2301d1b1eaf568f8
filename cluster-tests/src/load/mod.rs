//! Several clients that run random operations and record the results.

mod client;
mod keeper;
mod transaction;
mod watcher;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde_json::json;
use snakepit_client::{Client, ClientOptions, Registration, Variable};
use tokio::task::JoinSet;

use self::client::Worker;
use self::keeper::Keeper;
use self::watcher::Watcher;
use crate::deadline::within;
use crate::history::{Operation, Outcome, check};
use crate::{Cluster, seed};

/// Number of clients. They are spread over the nodes.
const CLIENTS: u64 = 6;
/// Few sessions with few variables, so that clients change the same ones.
const SESSIONS: [&str; 2] = ["load-a", "load-b"];
/// Variables that always exist.
const REGISTERS: [&str; 3] = ["r0", "r1", "r2"];
/// Variables that clients also delete and lock.
const SLOTS: [&str; 2] = ["s0", "s1"];
/// Time limit of one operation, including retries.
const OPERATION: Duration = Duration::from_secs(6);
/// Time limit of one attempt.
const ATTEMPT: Duration = Duration::from_millis(1_500);
/// Time limit for a cluster to acknowledge writes again after a fault.
const PROGRESS: Duration = Duration::from_secs(30);

/// Running clients.
#[derive(Debug)]
pub struct Load {
    record: Arc<Record>,
    clients: JoinSet<()>,
    keeper: Keeper,
    watchers: Vec<Watcher>,
    seed: u64,
}

/// The recorded history and other state that all clients share.
#[derive(Debug)]
struct Record {
    began: Instant,
    history: Mutex<Vec<Operation>>,
    acknowledged: AtomicU64,
    stop: AtomicBool,
}

impl Record {
    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).expect("a test does not last for centuries")
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn add(&self, operation: Operation) {
        if matches!(operation.outcome, Outcome::Done(_)) {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        history.push(operation);
    }
}

impl Load {
    /// Create the variables and start the clients.
    pub async fn begin(cluster: &Cluster) -> Self {
        let seed = seed::choose();
        create_registers(&cluster.client()).await;
        let record = Arc::new(Record {
            began: Instant::now(),
            history: Mutex::default(),
            acknowledged: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        });
        let client = |number: u64| {
            let options = ClientOptions {
                timeout: OPERATION,
                attempt_timeout: ATTEMPT,
                principal: format!("client-{number}"),
                ..ClientOptions::default()
            };
            cluster.client_from(1 + number % cluster.spec.nodes, options)
        };
        let mut clients = JoinSet::new();
        for number in 0..CLIENTS {
            let random = seed::random(seed, number);
            clients.spawn(Worker::new(record.clone(), client(number), number, random).run());
        }
        let mut watchers = Vec::new();
        for (number, session) in (0..).zip(SESSIONS) {
            watchers.push(Watcher::begin(client(number), session).await);
        }
        Self {
            keeper: Keeper::begin(client(CLIENTS)),
            record,
            clients,
            watchers,
            seed,
        }
    }

    /// The seed of the clients. Tests use it for their own random choices too.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Wait until this number of further writes is acknowledged.
    pub async fn progress(&self, writes: u64) {
        let goal = self.record.acknowledged.load(Ordering::Relaxed) + writes;
        within(PROGRESS, "writes are acknowledged", || async {
            let count = self.record.acknowledged.load(Ordering::Relaxed);
            if count >= goal {
                Ok(())
            } else {
                Err(format!("{count} of {goal}"))
            }
        })
        .await;
    }

    /// Stop the clients and read all variables on each node again. Then check that results, events and watches are
    /// consistent, and that all nodes have the same state.
    pub async fn end_and_check(mut self, cluster: &Cluster) -> Vec<Operation> {
        self.record.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended.expect("a client does not panic");
        }
        let session_check = self.keeper.end(cluster).await;
        for id in cluster.up() {
            let random = seed::random(self.seed, id);
            let mut reader = Worker::new(
                self.record.clone(),
                cluster.client_of(id),
                CLIENTS + id,
                random,
            );
            for session in SESSIONS {
                let outcome = reader.read_all(session).await;
                assert!(
                    matches!(outcome, Outcome::Read(_)),
                    "node {id}, {session}: {outcome:?}"
                );
            }
        }
        let history = self.record.history.lock();
        let history = std::mem::take(&mut *history.unwrap_or_else(PoisonError::into_inner));
        let events = cluster.verify().await;
        let mut result = session_check.and(check(&history, &events));
        for watcher in self.watchers {
            let watch_check = watcher.end(&events).await;
            result = result.and(watch_check);
        }
        result.unwrap_or_else(|error| panic!("seed {}: {error}", self.seed));
        println!("{}", summary(&history));
        history
    }
}

async fn create_registers(client: &Client) {
    for session in SESSIONS {
        let created = client.create_session(session, None, BTreeMap::new()).await;
        created.expect("the session is created");
        for name in REGISTERS {
            let registration = Registration {
                name: name.to_owned(),
                type_name: "integer".into(),
                value: json!(0),
                ..Registration::default()
            };
            let registered = client.register_variable(session, registration).await;
            registered.expect("the variable is registered");
        }
    }
}

fn summary(history: &[Operation]) -> String {
    let count = |matches: fn(&Outcome) -> bool| {
        history
            .iter()
            .filter(|operation| matches(&operation.outcome))
            .count()
    };
    format!(
        "{} reads, {} changes, {} refused, {} not done, {} unknown",
        count(|outcome| matches!(outcome, Outcome::Read(_))),
        count(|outcome| matches!(outcome, Outcome::Done(_))),
        count(|outcome| matches!(outcome, Outcome::Refused(_))),
        count(|outcome| matches!(outcome, Outcome::NotDone(_))),
        count(|outcome| matches!(outcome, Outcome::Unknown(_))),
    )
}

fn version_and_value(variable: Variable) -> (String, (u64, i64)) {
    let value = variable.value.as_i64().expect("an integer");
    (variable.name, (variable.version, value))
}
