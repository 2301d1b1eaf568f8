//! Sends variables with the call of an atomic tool, so that the tool reads them without a request.
//!
//! The rows have at least [`ToolCall::read_index`], so they show a moment after the call began. The commit checks what the
//! tool has read, as it does after requests. Whatever fails here, the tool can still ask.

pub(crate) mod predictor;
pub(crate) mod snapshot;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message as _;
use snakepit_pool::{ToolCall, ValueSource};
use snakepit_proto::bridge::Variable;
use snakepit_proto::values::Arrays;
use snakepit_proto::worker::SessionValues;

use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::messages::convert::{self, ViewContext};
use crate::replica::Replica;
use predictor::Habits;
use snapshot::{Moment, WholeVariable};

/// How long a call waits until this node has applied its read index.
const APPLY_TIMEOUT: Duration = Duration::from_millis(200);
/// Size of the fields around the variables, and around each variable or name, in bytes.
const FIELDS_BYTES: usize = 64;
const FIELD_BYTES: usize = 4;

/// The values of one call, or of all links of a chain.
#[derive(Clone, Debug)]
pub(crate) struct SharedMoment(Arc<Mutex<Option<Arc<Moment>>>>);

impl From<Moment> for SharedMoment {
    fn from(moment: Moment) -> Self {
        Self(Arc::new(Mutex::new(Some(Arc::new(moment)))))
    }
}

#[derive(Debug)]
struct SentValues {
    replica: Arc<Replica>,
    view: ViewContext,
    moment: SharedMoment,
    /// Whether the values are read again when the call goes to a worker. It may have waited for long.
    renews: bool,
}

impl ValueSource for SentValues {
    fn values(&self, bytes_max: usize) -> Option<SessionValues> {
        let moment = {
            let mut moment = self.moment.0.locked();
            if self.renews {
                *moment = moment.take()?.renewed(&self.replica.state);
            }
            moment.clone()?
        };
        let mut left = bytes_max.checked_sub(FIELDS_BYTES)?;
        let mut fits = |bytes: usize| {
            let rest = left.checked_sub(bytes + FIELD_BYTES);
            left = rest.unwrap_or(left);
            rest.is_some()
        };
        let [variables, tails] = [&moment.variables, &moment.tails].map(|variables| {
            let allowed = variables
                .iter()
                .filter_map(|variable| self.show(&moment, variable).ok());
            allowed
                .filter(|shown| fits(shown.encoded_len()))
                .collect::<Vec<_>>()
        });
        let missing = moment.missing.iter().filter(|name| fits(name.len()));
        let session = &moment.session;
        Some(SessionValues {
            state: Some(convert::state_of(session)),
            complete: variables.len() as u64 == session.variables,
            missing: missing.cloned().collect(),
            variables,
            tails,
        })
    }
}

impl SentValues {
    /// Fails if the caller may not read the variable.
    fn show(&self, moment: &Moment, variable: &WholeVariable) -> Result<Variable, Failure> {
        let row = &variable.row;
        let readable = self.view.readable(&moment.session.id, row)?;
        let shown = match &variable.items {
            Some(items) => convert::variable(readable, row, &readable.list(items.clone())?)?,
            None => convert::variable(readable, row, &row.value)?,
        };
        // With these, the worker cannot know whether a change will be refused, or who may see it.
        Ok(Variable {
            access_control_json: row.access_json.clone(),
            constraints_json: row.constraints_json.clone(),
            optimization_status: shown.optimization_status.clone(),
            ..convert::bare(shown)
        })
    }
}

/// Reads the variables that an atomic tool is predicted to use.
pub(crate) struct Prefetcher {
    pub replica: Arc<Replica>,
    pub habits: Habits,
}

impl Prefetcher {
    /// The values for a call that runs on this node, outside of a chain.
    pub(crate) async fn values_for(&self, call: &ToolCall) -> Option<Arc<dyn ValueSource>> {
        let wanted = self.habits.wanted(call.tool());
        if wanted.names.is_empty() && !wanted.is_unsure {
            return None;
        }
        self.wait_for_rows(call.read_index).await?;
        let moment = Moment::take(&self.replica, call.session_id(), wanted).await?;
        self.value_source(call, moment.into(), true)
    }

    /// Waits a short time until this node has applied a log index.
    pub(crate) async fn wait_for_rows(&self, index: u64) -> Option<()> {
        let mut applied = self.replica.group.applied_index();
        if applied.get() >= index {
            return Some(());
        }
        let reached = Box::pin(tokio::time::timeout(APPLY_TIMEOUT, applied.reach(index)));
        reached.await.ok()?.ok()
    }

    /// Shows the variables as the tool would get them by a request.
    pub(crate) fn value_source(
        &self,
        call: &ToolCall,
        moment: SharedMoment,
        renews: bool,
    ) -> Option<Arc<dyn ValueSource>> {
        let mut context = self.replica.internal_context(&call.principal).ok()?;
        call.tool()
            .clone_into(&mut Arc::make_mut(&mut context.origin).tool);
        context.arrays = Arrays::Raw;
        Some(Arc::new(SentValues {
            replica: self.replica.clone(),
            view: context.view(0),
            moment,
            renews,
        }))
    }

    /// The index of a new linearizable barrier; 0 if there is none.
    pub(crate) async fn new_read_index(&self, call: &ToolCall) -> u64 {
        let Ok(mut context) = self.replica.internal_context(&call.principal) else {
            return 0;
        };
        if let Some(deadline) = call.deadline {
            context.deadline = context.deadline.min(deadline.into());
        }
        let barrier = Box::pin(self.replica.barrier(&context)).await;
        barrier.map_or(0, |barrier| barrier.index)
    }
}
