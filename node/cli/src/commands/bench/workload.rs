//! The sessions and variables that a benchmark uses.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rand::RngExt as _;
use rand::distr::Alphanumeric;
use serde_json::Value as Json;
use snakepit_client::{Client, ClientError, Registration};

use super::Args;
use crate::{Result, note};

/// Time to live of the sessions, in case the benchmark cannot delete them.
const TTL: Duration = Duration::from_secs(600);
const CLIENTS_PER_SESSION: usize = 8;
/// Maximum number of concurrent requests.
const REQUESTS_MAX: usize = 16;

/// The sessions and variables of one benchmark run.
#[derive(Debug)]
pub(super) struct Workload {
    /// Unique id of this run, which is part of the names of its sessions.
    pub run_id: String,
    /// Value of all variables.
    pub value: String,
    clients: usize,
    /// Number of sessions, if the user has set it. Then the clients use the sessions in turn.
    sessions: Option<usize>,
}

impl Workload {
    /// Create the sessions, and a variable for each client.
    pub async fn create(client: &Client, args: &Args, clients: usize) -> Result<Self> {
        // Random text, which compression cannot make much shorter.
        let letters = rand::rng().sample_iter(Alphanumeric).map(char::from);
        let workload = Self {
            run_id: uuid::Uuid::now_v7().simple().to_string(),
            value: letters.take(args.value_bytes as usize).collect(),
            clients,
            sessions: args.sessions.map(|count| count as usize),
        };
        if let Err(error) = workload.fill(client).await {
            workload.delete(client).await;
            return Err(error.into());
        }
        Ok(workload)
    }

    /// Session and variable of a client.
    pub fn client_variable(&self, client: usize) -> (String, String) {
        let session = match self.sessions {
            Some(count) => client % count,
            None => client / CLIENTS_PER_SESSION,
        };
        (self.session(session), format!("v{client}"))
    }

    /// Delete all sessions. Those that cannot be deleted expire.
    pub async fn delete(&self, client: &Client) {
        let deletions = self
            .session_ids()
            .map(async |id| client.delete_session(&id).await.err());
        let errors = stream::iter(deletions).buffer_unordered(REQUESTS_MAX);
        let errors: Vec<_> = errors.filter_map(std::future::ready).collect().await;
        if let Some(error) = errors.first() {
            let (run_id, minutes) = (&self.run_id, TTL.as_secs() / 60);
            note!(
                "some sessions bench-{run_id}-… could not be deleted and expire in {minutes} minutes: {error}"
            );
        }
    }

    async fn fill(&self, client: &Client) -> Result<(), ClientError> {
        let sessions = self.session_ids().map(|id| async move {
            let created = client.create_session(&id, Some(TTL), BTreeMap::new()).await;
            created.map(drop)
        });
        let sessions = stream::iter(sessions).buffer_unordered(REQUESTS_MAX);
        sessions.try_collect::<()>().await?;
        let variables = (0..self.clients).map(|number| async move {
            let (session, name) = self.client_variable(number);
            let registration = Registration {
                name,
                type_name: "string".to_owned(),
                value: Json::String(self.value.clone()),
                ..Default::default()
            };
            let registered = client.register_variable(&session, registration).await;
            registered.map(drop)
        });
        let variables = stream::iter(variables).buffer_unordered(REQUESTS_MAX);
        variables.try_collect().await
    }

    fn session_ids(&self) -> impl Iterator<Item = String> {
        let count = match self.sessions {
            Some(count) => count.min(self.clients),
            None => self.clients.div_ceil(CLIENTS_PER_SESSION),
        };
        (0..count).map(|number| self.session(number))
    }

    fn session(&self, number: usize) -> String {
        format!("bench-{}-{number}", self.run_id)
    }
}
