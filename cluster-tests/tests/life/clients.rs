//! Clients that write and submit jobs all the time, with the token of a user. They share one client for the whole
//! life.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::seq::IndexedRandom as _;
use serde_json::json;
use snakepit_client::{
    Client, ClientError, ClientOptions, Commit, ConnectionString, JobRequest, ListChange,
};
use snakepit_cluster_tests::within;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::PATIENCE;
use super::machines::Machines;
use super::model::Shared;

const WRITERS: usize = 2;
/// The share of the items that a job appends.
const JOB_SHARE: f64 = 0.3;
/// Pause between two writes, unless a step waits for one. Many lives can then share a processor.
const PAUSE: Duration = Duration::from_millis(800);

/// The next item of any list.
static NEXT_ITEM: AtomicU64 = AtomicU64::new(1);

#[derive(Default)]
pub struct Clients {
    client: Option<Client>,
    writers: JoinSet<()>,
    acknowledged: Arc<AtomicU64>,
    /// Ends the pause of the writers.
    hurry: Arc<Notify>,
}

impl Clients {
    /// The client knows all machines, so it also meets empty nodes, copies and old nodes.
    pub fn new(machines: &Machines, connection_string: &str) -> Self {
        let string = ConnectionString::load(connection_string).unwrap();
        let options = ClientOptions {
            access: string.access().unwrap(),
            attempt_timeout: Duration::from_secs(2),
            ..ClientOptions::default()
        };
        Self {
            client: Some(machines.cluster.client_from(1, options)),
            ..Self::default()
        }
    }

    pub fn client(&self) -> Client {
        self.client.clone().expect("the life has begun")
    }

    pub fn start(&mut self, model: &Shared) {
        for _ in 0..WRITERS {
            let (client, model) = (self.client(), model.clone());
            let (acknowledged, hurry) = (self.acknowledged.clone(), self.hurry.clone());
            self.writers.spawn(async move {
                loop {
                    let sessions = model.lock().usable_sessions();
                    let session = match rand::random() {
                        true => "plain",
                        false => sessions.choose(&mut rand::rng()).unwrap(),
                    };
                    let written = match rand::random_bool(JOB_SHARE) {
                        true => submit(&client, session, &model).await,
                        false => append(&client, session, &model).await,
                    };
                    if written.is_ok() {
                        acknowledged.fetch_add(1, Ordering::Relaxed);
                    }
                    let _ = tokio::time::timeout(PAUSE, hurry.notified()).await;
                }
            });
        }
    }

    pub async fn stop(&mut self) {
        self.writers.shutdown().await;
    }

    /// Wait until another write is acknowledged.
    pub async fn progress(&self) {
        let count = || self.acknowledged.load(Ordering::Relaxed);
        let before = count();
        self.hurry.notify_waiters();
        within(PATIENCE, "the clients can write", || async {
            (count() > before).then_some(()).ok_or("no write succeeds")
        })
        .await;
    }
}

/// A transaction that appends a new item to the list `items`, and keeps its length in `count`.
pub async fn append(client: &Client, session: &str, model: &Shared) -> Result<(), ClientError> {
    let variables = client.get_variables(session, &["count"]).await?.value;
    let commit = match variables.get("count") {
        None => Commit::default().set_new("count", &json!(1)),
        Some(count) => Commit::default()
            .if_unchanged(count)?
            .set("count", &json!(count.value.as_u64().unwrap() + 1)),
    };
    let item = new_item(session, model);
    let change = ListChange {
        items: vec![json!(item)],
        ..ListChange::default()
    };
    let commit = commit.change_list("items", change);
    client.commit(session, commit).await?;
    model.items(session, |items| items.acknowledged.insert(item));
    Ok(())
}

/// Submit a job that does the same.
async fn submit(client: &Client, session: &str, model: &Shared) -> Result<(), ClientError> {
    let item = new_item(session, model);
    client.submit_job(job_for(session, item)).await?;
    model.items(session, |items| items.submitted.insert(item));
    Ok(())
}

/// The job that appends an item.
pub fn job_for(session: &str, item: u64) -> JobRequest {
    JobRequest {
        tool: "append".into(),
        session: session.into(),
        name: item.to_string(),
        parameters: [("item".into(), json!(item))].into(),
        // The tool raises an exception if it cannot read, because its node has no leader or stops.
        retries: Some(3),
        ..JobRequest::default()
    }
}

/// An item that the list of this session may have from now on.
pub fn new_item(session: &str, model: &Shared) -> u64 {
    let item = NEXT_ITEM.fetch_add(1, Ordering::Relaxed);
    model.items(session, |items| items.sent.insert(item));
    item
}
