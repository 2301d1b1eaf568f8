//! Sends variables along with the call of an atomic tool, which saves the tool a request for each read.
//!
//! `predictor` guesses which variables the tool will read, and `snapshot` loads them. The snapshot is at least as new
//! as [`ToolCall::read_index`], so it includes every write from before the call. This is only an optimization: the
//! commit validates prefetched reads like any others, and if anything here fails, the tool requests the variables
//! itself.

mod predictor;
mod snapshot;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message as _;
use snakepit_pool::{ToolCall, ValueSource};
use snakepit_proto::bridge::Variable;
use snakepit_proto::values::Arrays;
use snakepit_proto::worker::SessionValues;

pub(crate) use self::predictor::ReadSet;
use self::predictor::ReadSetPredictor;
use self::snapshot::LoadedVariable;
pub(crate) use self::snapshot::Snapshot;
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::messages::convert::{self, ViewContext};
use crate::replica::Replica;

/// How long a call waits for this node to apply its read index.
const APPLY_TIMEOUT: Duration = Duration::from_millis(200);
/// The encoding overhead of the whole message, and of each variable or name.
const MESSAGE_OVERHEAD_BYTES: usize = 64;
const ITEM_OVERHEAD_BYTES: usize = 4;

/// The snapshot of one call, or of all calls in a pipeline.
#[derive(Clone, Debug)]
pub(crate) struct SharedSnapshot(Arc<Mutex<Option<Arc<Snapshot>>>>);

impl From<Snapshot> for SharedSnapshot {
    fn from(snapshot: Snapshot) -> Self {
        Self(Arc::new(Mutex::new(Some(Arc::new(snapshot)))))
    }
}

#[derive(Debug)]
struct PrefetchedValues {
    replica: Arc<Replica>,
    view: ViewContext,
    snapshot: SharedSnapshot,
    /// Whether to refresh the snapshot when the call reaches a worker, since it may have been queued for a long time.
    refresh_on_start: bool,
}

impl ValueSource for PrefetchedValues {
    fn values(&self, bytes_max: usize) -> Option<SessionValues> {
        let snapshot = {
            let mut snapshot = self.snapshot.0.locked();
            if self.refresh_on_start {
                *snapshot = snapshot.take()?.refresh(&self.replica.state);
            }
            snapshot.clone()?
        };
        let mut bytes_left = bytes_max.checked_sub(MESSAGE_OVERHEAD_BYTES)?;
        let mut fits = |bytes: usize| {
            let rest = bytes_left.checked_sub(bytes + ITEM_OVERHEAD_BYTES);
            bytes_left = rest.unwrap_or(bytes_left);
            rest.is_some()
        };
        let [variables, tails] = [&snapshot.variables, &snapshot.tails].map(|variables| {
            let readable_messages = variables
                .iter()
                .filter_map(|variable| self.encode(&snapshot, variable).ok());
            readable_messages
                .filter(|message| fits(message.encoded_len()))
                .collect::<Vec<_>>()
        });
        let missing = snapshot.missing.iter().filter(|name| fits(name.len()));
        let session = &snapshot.session;
        Some(SessionValues {
            state: Some(convert::session_state_from_row(session)),
            complete: variables.len() as u64 == session.variables,
            missing: missing.cloned().collect(),
            variables,
            tails,
        })
    }
}

impl PrefetchedValues {
    /// Encodes a variable for the worker. Fails if the caller may not read it.
    fn encode(&self, snapshot: &Snapshot, variable: &LoadedVariable) -> Result<Variable, Failure> {
        let row = &variable.row;
        let readable = self.view.readable(&snapshot.session.id, row)?;
        let message = match &variable.items {
            Some(items) => convert::variable(readable, row, &readable.list(items.clone())?)?,
            None => convert::variable(readable, row, &row.value)?,
        };
        // Keep the access rules, constraints and lock. If a variable has any, the worker knows that it can't predict
        // whether a change will be accepted, or who may see it.
        Ok(Variable {
            access_control_json: row.access_json.clone(),
            constraints_json: row.constraints_json.clone(),
            optimization_status: message.optimization_status.clone(),
            ..convert::without_metadata(message)
        })
    }
}

/// Reads the variables that an atomic tool is predicted to use.
pub(crate) struct Prefetcher {
    pub(super) replica: Arc<Replica>,
    pub(crate) predictor: ReadSetPredictor,
}

impl Prefetcher {
    /// Prefetches the variables for a local call that isn't part of a pipeline.
    pub(super) async fn prefetch_for(&self, call: &ToolCall) -> Option<Arc<dyn ValueSource>> {
        let read_set = self.predictor.predict(call.tool());
        if read_set.names.is_empty() && !read_set.is_uncertain {
            return None;
        }
        self.wait_until_applied(call.read_index).await?;
        let snapshot = Snapshot::take(&self.replica, call.session_id(), read_set).await?;
        self.value_source(call, snapshot.into(), true)
    }

    /// Waits briefly for this node to apply a log index. `None` if it doesn't in time.
    pub(crate) async fn wait_until_applied(&self, index: u64) -> Option<()> {
        let mut applied = self.replica.group.applied_index();
        if applied.get() >= index {
            return Some(());
        }
        let reached = Box::pin(tokio::time::timeout(APPLY_TIMEOUT, applied.reach(index)));
        reached.await.ok()?.ok()
    }

    /// Presents a snapshot with the same permissions and encoding as if the tool had requested its variables.
    pub(crate) fn value_source(
        &self,
        call: &ToolCall,
        snapshot: SharedSnapshot,
        refresh_on_start: bool,
    ) -> Option<Arc<dyn ValueSource>> {
        let mut context = self.replica.call_context(call).ok()?;
        call.tool()
            .clone_into(&mut Arc::make_mut(&mut context.origin).tool);
        context.arrays = Arrays::Raw;
        Some(Arc::new(PrefetchedValues {
            replica: self.replica.clone(),
            view: context.view(0),
            snapshot,
            refresh_on_start,
        }))
    }

    /// Runs a linearizable barrier, and returns its index, or 0 if it fails.
    pub(crate) async fn new_read_index(&self, call: &ToolCall) -> u64 {
        let Ok(mut context) = self.replica.call_context(call) else {
            return 0;
        };
        if let Some(deadline) = call.deadline {
            context.deadline = context.deadline.min(deadline.into());
        }
        let barrier = Box::pin(self.replica.barrier(&context)).await;
        barrier.map_or(0, |barrier| barrier.index)
    }
}
