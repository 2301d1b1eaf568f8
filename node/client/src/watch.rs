//! Streams of changes to variables.

use std::collections::{BTreeMap, HashSet};

use futures_util::{TryStreamExt as _, stream};
use snakepit_proto::bridge::{
    ChangeCause, VariableUpdate, WatchVariablesRequest,
    bridge_service_client::BridgeServiceClient as Bridge,
};
use snakepit_proto::session::WatchUpdate;
use snakepit_proto::session::jobs_client::JobsClient as Jobs;
use snakepit_proto::times;
use tonic::Streaming;

use crate::call::{Retry, Timeout, rpc};
use crate::error::Result;
use crate::resumable::{ItemStream, Resumable, stream_of};
use crate::{Client, Job, Variable};

const INITIAL: &str = "initial_value";

/// Updates in the order of the log, without duplicates.
pub type UpdateStream = ItemStream<Update>;

/// Selects the variables to watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchQuery {
    /// Id of the session.
    pub session: String,
    /// Ids or names of variables; empty for all variables of the session.
    pub identifiers: Vec<String>,
    /// Whether to return the current values first.
    pub initial: bool,
    /// Continue after the update at this position; 0 starts now.
    pub after_position: u64,
    /// Whether to return the jobs of the session too.
    pub jobs: bool,
}

/// A change of a variable, or its initial value.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Update {
    /// `initial_value`, `value_change`, `rollback`, `registered`, `constraint_change`, `deleted`,
    /// `access_change`, `dependency_change`, `optimization_started` or `optimization_stopped`.
    pub kind: String,
    /// The variable. It has no value if it was deleted.
    pub variable: Variable,
    /// Metadata that the change added to the variable.
    pub metadata: BTreeMap<String, String>,
    /// Time of the change, milliseconds since 1970.
    pub time_ms: u64,
    /// Position after which a new watch can continue; 0 for all initial values except the last one.
    pub position: u64,
    /// Log index of the change; 0 for initial values.
    pub raft_index: u64,
    /// Origin of the change.
    pub cause: ChangeCause,
    /// For the kind `job`: the job after its change. Such an update has an empty variable.
    pub job: Option<Job>,
}

struct Watch {
    query: WatchQuery,
    /// A log index before the start of the watch; `None` until it is known.
    start_index: Option<u64>,
    /// The highest log index that the watch has received.
    known_index: u64,
    /// Initial values that were already returned, by id and version. Empty once all were returned.
    returned: HashSet<(String, i32)>,
}

/// A watch with jobs. It holds back its initial updates until it has all of them: after a break, they begin again, and lack
/// the jobs that have succeeded meanwhile.
struct WatchWithJobs {
    watch: Watch,
    initial: Vec<WatchUpdate>,
}

impl Client {
    /// Watch variables. If the connection or the node fails, the stream continues on a different node after the last
    /// update, without gaps or duplicates. It ends only with an error.
    ///
    /// # Errors
    ///
    /// `NotFound` if the session or a requested variable does not exist, or if the session ends. `Denied` if the access
    /// rules do not allow it. `Conflict` if the caller is too slow for the updates: start a new watch after the last
    /// position. `Refused` if the cluster was restored to an earlier moment: read the variables again.
    pub fn watch_variables(&self, query: WatchQuery) -> UpdateStream {
        let (client, session) = (self.clone(), query.session.clone());
        let watch = Watch {
            query,
            start_index: None,
            known_index: 0,
            returned: HashSet::new(),
        };
        let updates: ItemStream<WatchUpdate> = if watch.query.jobs {
            let initial = Vec::new();
            let batches = stream_of(self, WatchWithJobs { watch, initial });
            Box::pin(
                batches
                    .map_ok(|batch| stream::iter(batch.into_iter().map(Ok)))
                    .try_flatten(),
            )
        } else {
            Box::pin(stream_of(self, watch).map_ok(|update| WatchUpdate {
                update: Some(update),
                job: None,
            }))
        };
        Box::pin(updates.and_then(move |update| {
            let (client, session) = (client.clone(), session.clone());
            async move { client.update(&session, update).await }
        }))
    }

    async fn update(&self, session: &str, update: WatchUpdate) -> Result<Update> {
        let job = update.job.map(|job| Job(*job));
        let update = update.update.unwrap_or_default();
        let variable = match job {
            None => {
                self.whole_variable(session, update.variable.unwrap_or_default())
                    .await?
            }
            Some(_) => Variable::default(),
        };
        Ok(Update {
            variable: Variable {
                id: update.variable_id,
                ..variable
            },
            kind: update.update_type,
            metadata: update.update_metadata,
            time_ms: times::millis(update.timestamp),
            position: update.position,
            raft_index: update.raft_index,
            cause: update.cause.unwrap_or_default(),
            job,
        })
    }
}

impl Watch {
    /// The request that continues the watch.
    async fn request(&mut self, client: &Client) -> Result<WatchVariablesRequest> {
        let query = &self.query;
        let mut request = WatchVariablesRequest {
            session_id: query.session.clone(),
            variable_identifiers: query.identifiers.clone(),
            after_position: query.after_position,
            known_index: self.known_index,
            ..Default::default()
        };
        match self.start_index {
            _ if query.after_position > 0 => {}
            _ if query.initial => request.include_initial_values = true,
            // There was no update yet, but variables may have changed since the start of the watch.
            Some(index) => request.after_index = index,
            None => self.start_index = Some(client.get_session(&query.session).await?.index),
        }
        Ok(request)
    }

    /// Record how far the watch has come, so that it can resume from there.
    fn advance(&mut self, position: u64, index: u64) {
        self.query.after_position = self.query.after_position.max(position);
        self.known_index = self.known_index.max(index);
    }
}

impl Resumable for WatchWithJobs {
    type Message = WatchUpdate;
    type Item = Vec<WatchUpdate>;

    async fn open(&mut self, client: &Client) -> Result<Streaming<WatchUpdate>> {
        self.initial.clear();
        let request = self.watch.request(client).await?;
        let send = rpc!(Jobs::watch_with_jobs);
        let opened = client.call(Retry::Read, Timeout::Stream, request, send);
        let opened = opened.await?;
        self.watch.advance(0, opened.index);
        Ok(opened.value)
    }

    fn receive(&mut self, message: WatchUpdate) -> Result<Option<Vec<WatchUpdate>>> {
        let update = message.update.as_ref();
        let (position, index) = update.map_or((0, 0), |it| (it.position, it.raft_index));
        self.watch.advance(position, index);
        self.initial.push(message);
        Ok((position > 0).then(|| std::mem::take(&mut self.initial)))
    }
}

impl Resumable for Watch {
    type Message = VariableUpdate;
    type Item = VariableUpdate;

    async fn open(&mut self, client: &Client) -> Result<Streaming<VariableUpdate>> {
        let request = self.request(client).await?;
        let (retry, limit) = (Retry::Read, Timeout::Stream);
        let opened = client.call(retry, limit, request, rpc!(Bridge::watch_variables));
        let opened = opened.await?;
        self.advance(0, opened.index);
        Ok(opened.value)
    }

    fn receive(&mut self, update: VariableUpdate) -> Result<Option<VariableUpdate>> {
        self.advance(update.position, update.raft_index);
        let version = update.variable.as_ref().map_or(0, |it| it.version);
        let version = (update.variable_id.clone(), version);
        let is_new = update.update_type != INITIAL || self.returned.insert(version);
        if update.update_type != INITIAL || update.position > 0 {
            self.returned = HashSet::new();
        }
        Ok(is_new.then_some(update))
    }
}
