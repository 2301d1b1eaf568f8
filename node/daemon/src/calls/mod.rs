//! Takes a client's tool call from request to response.
//!
//! Every call is accepted, planned and then run. [`Router::call`] does this for unary calls, and [`Router::stream`] for
//! streams. The plan either submits a job, which `runner` executes on some node, or runs the call directly through
//! `transactions` and `dispatch`.
//!
//! | Module | Purpose |
//! |---|---|
//! | `accept` | Validates the request, and turns it into a `ToolCall` |
//! | `optional_arguments` | Adds the arguments that a tool only receives if it declares them |
//! | `plan` | Decides whether the call is a job |
//! | `durable` | Submits a call as a job, and waits for its result |
//! | `idempotency` | Runs a direct call at most once per idempotency key |
//! | `streams` | Runs and resumes streams, and streams the items of jobs |

mod accept;
mod durable;
mod idempotency;
mod optional_arguments;
mod plan;
mod streams;

use std::sync::Arc;

use snakepit_pool::{Journal, ToolCall};
use snakepit_proto::bridge::{ExecuteToolRequest, ExecuteToolResponse};

use self::plan::{CallMode, CallPlan};
pub(crate) use self::streams::CallStream;
use crate::dispatch::Dispatcher;
use crate::dispatch::journal::{
    CallJournal, CallRecorder, CompletionLog, OpenCall, completion_with_result,
};
use crate::failure::Failure;
use crate::jobs::Jobs;
use crate::replica::Replica;
use crate::request::RequestContext;
use crate::runner::ItemBuffers;
use crate::tools::Catalog;
use crate::transactions::Transactions;

/// The entry point for the tool calls of clients.
pub(crate) struct Router {
    replica: Arc<Replica>,
    jobs: Arc<Jobs>,
    catalog: Arc<Catalog>,
    journal: Arc<CallJournal>,
    dispatcher: Arc<Dispatcher>,
    transactions: Arc<Transactions>,
    items: Arc<ItemBuffers>,
}

impl Router {
    pub(crate) fn new(transactions: Arc<Transactions>, items: Arc<ItemBuffers>) -> Arc<Self> {
        let dispatcher = transactions.dispatcher.clone();
        Arc::new(Self {
            replica: dispatcher.catalog.replica.clone(),
            jobs: transactions.jobs.clone(),
            catalog: dispatcher.catalog.clone(),
            journal: dispatcher.journal.clone(),
            dispatcher,
            transactions,
            items,
        })
    }

    /// Runs a unary call.
    ///
    /// If the caller disconnects, the call is cancelled, unless it is a job or has an idempotency key. Those keep running,
    /// because the caller can fetch the response later.
    pub(crate) async fn call(
        self: &Arc<Self>,
        context: &mut RequestContext,
        request: ExecuteToolRequest,
    ) -> Result<ExecuteToolResponse, Failure> {
        let mut call = self.accept(context, request, CallMode::Unary).await?;
        let response = match self.plan(&mut call, CallMode::Unary, context).await? {
            CallPlan::Job => Box::pin(self.call_as_job(call, context)).await?,
            CallPlan::Direct {
                journal,
                may_be_durable,
            } => {
                call.atomic = !call.session_id().is_empty();
                if call.idempotency_key.is_empty() {
                    self.run_journaled(call, journal).await?
                } else {
                    Box::pin(self.run_with_idempotency_key(call, journal, may_be_durable, context))
                        .await?
                }
            }
        };
        let arrays = context.arrays;
        Ok(self.dispatcher.convert_arrays(response, arrays).await)
    }

    /// Runs a call with an idempotency key. Such a call is planned without waiting for its tool to be known, because
    /// the log may already have its response. If the key is unused and the tool turns out to be durable, the pool
    /// refuses the call, and it is submitted as a job after all.
    async fn run_with_idempotency_key(
        self: &Arc<Self>,
        call: ToolCall,
        journal: Journal,
        may_be_durable: bool,
        context: &mut RequestContext,
    ) -> Result<ExecuteToolResponse, Failure> {
        let fallback = may_be_durable.then(|| call.clone());
        // The call goes on in its own task, and a retry on another node finds it by its key.
        let requester = context.requester;
        let run = Box::pin(self.run_at_most_once(call, journal, context));
        let result = self.replica.unless_released(requester, run).await;
        let result = result.map_err(|_| self.replica.release_error(true))?;
        if let Some(call) = fallback
            && result.as_ref().is_err_and(|failure| !failure.maybe_done())
            && self.catalog.journal_and_durability(&call).1 == Some(true)
            && !self.is_key_used(&call).await?
        {
            return self.call_as_job(call, context).await;
        }
        result
    }

    /// Runs a call, and records it as its pool's journal requires.
    async fn run_journaled(
        &self,
        call: ToolCall,
        journal: Journal,
    ) -> Result<ExecuteToolResponse, Failure> {
        match journal {
            Journal::Off => self.transactions.run(&call, &mut CompletionLog::Off).await,
            Journal::Outcome => {
                let mut completion =
                    CompletionLog::Record(CallRecorder::start(&self.journal, &call).into());
                let result = self.transactions.run(&call, &mut completion).await;
                if let CompletionLog::Record(recorder) = completion {
                    recorder.record(&result);
                }
                result
            }
            Journal::Full => Box::pin(self.run_with_full_journal(Arc::new(call))).await,
        }
    }

    /// Logs the start of a call, runs it, and logs its completion before responding.
    async fn run_with_full_journal(
        &self,
        call: Arc<ToolCall>,
    ) -> Result<ExecuteToolResponse, Failure> {
        let open = OpenCall::start(&self.journal, &call, self.catalog.tool_version(&call)).await?;
        let mut completion_log = CompletionLog::Event;
        let result = self.transactions.run(&call, &mut completion_log).await;
        match completion_log {
            CompletionLog::AlreadyLogged => open.discard(),
            _ => open.end(completion_with_result(&result)).await?,
        }
        result
    }
}
