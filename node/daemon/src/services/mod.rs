//! The node's request handlers, with one file or folder per gRPC service.
//!
//! A handler takes a [`Scope`] and a message and knows nothing about the transport, so gRPC, the HTTP API and MCP all
//! call it through [`Node::serve`]. [`Node::new`] connects the layers below.

mod activity;
mod appends;
pub(crate) mod audit;
pub(crate) mod bridge;
mod calls;
pub(crate) mod cluster;
pub(crate) mod jobs;
mod keys;
mod listings;
mod members;
mod relay;
mod releases;

mod row_streams;

mod serve;
pub(crate) mod sessions;
mod users;
pub(crate) mod watch;
mod workers;
pub(crate) mod workflows;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use hyper::HeaderMap;
use snakepit_machine::{ChangeAction, Commit, ListChange, ListItems, VariableChange};
use snakepit_pool::{CallContext, Pools};
use snakepit_proto::headers;

pub(crate) use self::serve::{Method, Reply, Scope};
use crate::calls::Router;
use crate::dispatch::Dispatcher;
use crate::failure::Failure;
use crate::gate::Users;
use crate::jobs::Jobs;
use crate::locks::Locked as _;
use crate::peers::Peers;
use crate::quota::Quota;
use crate::replica::events::Subscriber as _;
use crate::replica::{Replica, Subjects};
use crate::request::{RequestContext, RequestOptions, VerifiedUser};
use crate::retention::{Archive, BackupReports, Capacity, HistoryPruner, Uploads};
use crate::runner::ItemBuffers;
use crate::tools::{Catalog, ClusterPools};
use crate::transactions::Transactions;

/// Implements all gRPC services.
#[derive(Clone, Debug)]
pub struct Grpc(pub Arc<Node>);

/// The parts of a running node that its handlers share.
pub struct Node {
    /// The replicated data.
    pub replica: Arc<Replica>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) subjects: Arc<Subjects>,
    pub(crate) users: Arc<Users>,
    pub(crate) archive: Arc<Archive>,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) backups: Arc<BackupReports>,
    pub(crate) uploads: Arc<Uploads>,
    pub(crate) history_pruner: Arc<HistoryPruner>,
    /// Whether files that the next start needs have been deleted.
    pub(crate) lacks_files: AtomicBool,
    pub(crate) pools: Pools,
    pub(crate) peers: Peers,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) cluster_pools: Arc<ClusterPools>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) job_items: Arc<ItemBuffers>,
    /// Accepts tool calls from clients.
    router: Arc<Router>,
    /// When the node started.
    pub started: Instant,
    /// Whether the node is shutting down and waiting for its calls and jobs.
    pub(crate) is_draining: AtomicBool,
    /// Limits the number of concurrent bulk reads.
    bulk_reads: Arc<Quota>,
    /// Fans changes out to watches.
    watches: Arc<watch::Hub>,
    activity: activity::Activity,
    /// The last cancelled call that was logged, so that a tool that keeps retrying doesn't flood the log.
    last_cancelled_call: Mutex<String>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").finish_non_exhaustive()
    }
}

impl Node {
    /// Builds the layers above the replica and connects them.
    pub fn new(replica: Arc<Replica>, pools: Pools, peers: Peers) -> Arc<Self> {
        let watches = watch::Hub::new(&replica.settings.limits);
        let jobs = Jobs::new(replica.clone());
        let backups = Arc::new(BackupReports::new(replica.clone()));
        let catalog = Catalog::new(replica.clone(), pools.clone(), peers.clone());
        let dispatcher = Dispatcher::new(catalog.clone());
        let transactions = Transactions::new(dispatcher.clone(), jobs.clone());
        let job_items = ItemBuffers::new(&replica.settings);
        let node = Arc::new(Self {
            router: Router::new(transactions.clone(), job_items.clone()),
            cluster_pools: ClusterPools::new(catalog.clone(), jobs.clone()),
            pools,
            peers,
            catalog,
            dispatcher,
            transactions,
            job_items,
            jobs,
            subjects: Arc::new(Subjects::new(replica.clone())),
            users: Users::new(replica.clone()),
            archive: Arc::new(Archive::new(replica.clone())),
            capacity: Arc::new(Capacity::new(replica.clone())),
            uploads: Arc::new(Uploads::new(replica.clone(), backups.clone())),
            backups,
            lacks_files: AtomicBool::new(false),
            history_pruner: Arc::new(HistoryPruner::new(replica.clone())),
            replica,
            started: Instant::now(),
            is_draining: AtomicBool::new(false),
            bulk_reads: Quota::new(row_streams::STREAMS_MAX),
            watches,
            activity: activity::Activity::default(),
            last_cancelled_call: Mutex::default(),
        });
        node.pools
            .serve_appends_with(Arc::new(appends::SenderAppends {
                node: Arc::downgrade(&node),
                ..Default::default()
            }));
        node
    }

    /// Ends all watches on this node, and all waits for jobs.
    pub(crate) fn end_watches(&self) {
        self.watches.stop();
        self.jobs.abort_job_waits();
    }

    /// Builds a request's context from its headers. `user` is the authenticated sender, if any.
    pub(crate) fn context(
        &self,
        headers: &HeaderMap,
        user: Option<Arc<VerifiedUser>>,
    ) -> Result<RequestContext, Failure> {
        let call = self.tool_call(headers)?;
        let options = RequestOptions::from_headers(headers)?;
        self.replica.context(RequestOptions {
            user,
            call,
            ..options
        })
    }

    /// The tool call that sent a request, if any. Fails if that call has ended.
    fn tool_call(&self, headers: &HeaderMap) -> Result<Option<CallContext>, Failure> {
        let token = headers.get(headers::CALL_TOKEN);
        let call = token.map(|token| {
            let token = token.to_str().unwrap_or_default();
            let call = self.pools.context_of_token(token);
            call.ok_or_else(|| self.ended_call_error(token))
        });
        call.transpose()
    }

    /// The error for a request from a call that has ended. Nobody sees the result of a cancelled call, so that case is
    /// also logged.
    fn ended_call_error(&self, token: &str) -> Failure {
        let Some(call) = self.pools.cancelled_call_of_token(token) else {
            return Failure::Refused("the call that made this request has ended; hint: use the session while the tool runs".into());
        };
        let mut last = self.last_cancelled_call.locked();
        if *last != call.call_id {
            tracing::warn!(
                tool = ?call.tool,
                call_id = call.call_id,
                session_id = ?call.session_id,
                "a cancelled call tried to use its session; hint: let its caller clean up"
            );
            *last = call.call_id;
        }
        Failure::Refused("the call that made this request has ended, because it was cancelled or its deadline has passed; hint: such a call cannot use its session, so let its caller clean up".into())
    }

    /// Like [`Self::context`], but skips the admission checks. Invalid headers are ignored.
    fn context_without_admission(
        &self,
        headers: &HeaderMap,
        user: Option<Arc<VerifiedUser>>,
    ) -> RequestContext {
        let options = RequestOptions::from_headers(headers).unwrap_or_default();
        self.replica
            .context_without_admission(RequestOptions { user, ..options })
    }
}

/// A commit that removes the last `remove_last` items of a list, and then appends the JSON texts in `json`.
fn list_commit(session_id: &str, name: &str, remove_last: u64, json: Vec<String>) -> Commit {
    let sealed = Vec::new();
    let change = VariableChange {
        name: name.to_owned(),
        action: ChangeAction::List(ListChange {
            remove_last,
            items: Ok(ListItems { json, sealed }),
            expected_length: None,
            return_removed: false,
            opened: None,
        }),
        rules_position: 0,
        written_at: String::new(),
    };
    Commit {
        session_id: session_id.to_owned(),
        changes: vec![change],
        ..Commit::default()
    }
}
