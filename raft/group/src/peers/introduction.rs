//! Checks the sender and the receiver of calls between nodes. Each call names both nodes and their data directories. A
//! node refuses calls that are meant for another node, and calls from data directories that the cluster does not know.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message as _;
use snakepit_proto::peer::raft_client::RaftClient;
use snakepit_proto::{headers, peer};
use snakepit_storage::{AppliedState, LogStorage, NodeAddress, StateStorage};
use tokio::sync::watch;
use tonic::service::Interceptor;
use tonic::{Code, Request, Status};

use crate::peers::addresses::Addresses;
use crate::peers::channels::{REPLACING, Refusals, new_channel};
use crate::peers::local_node::LocalNode;
use crate::runtime::{self, Instant, LogBackend, StateBackend, lock, planted};

/// The kind of the error for a sender that the cluster has removed.
pub(crate) const REMOVED: &str = "removed";
/// Maximum time for a node to confirm a claim, and time until it is asked again.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
const CONFIRM_RETRY_AFTER: Duration = Duration::from_millis(500);
/// Time without a call after which a process has ended. Running nodes call each other every second.
const RUN_SILENCE: Duration = Duration::from_secs(5);

/// Checks whether a call of another node is meant for this node, and whether its sender may take part.
#[derive(Clone)]
pub struct Guard {
    shared: Arc<Shared>,
}

struct Shared {
    local: LocalNode,
    log: Arc<LogBackend>,
    state: Arc<StateBackend>,
    addresses: Arc<Addresses>,
    /// The process of each calling data directory.
    runs: Mutex<BTreeMap<String, Run>>,
    /// The id by which a cluster calls this empty data directory, if it is another one than its own.
    given_id: watch::Sender<Option<u64>>,
    /// The latest claim that this node's data directory is an old copy. While there is one, all calls are refused.
    claim: watch::Sender<Option<Claim>>,
    refusals: Refusals,
}

/// A process that uses a data directory.
#[derive(Clone, Copy, Debug)]
struct Run {
    /// How often the directory was started.
    starts: u64,
    number: u64,
    last_call: Instant,
}

/// Another node says that this one has acknowledged an entry that it does not have.
#[derive(Clone, Debug)]
struct Claim {
    from: u64,
    acknowledged: u64,
    reason: String,
}

/// Why a call is refused, and the kind of the error if it has one.
struct Refusal {
    reason: String,
    kind: Option<&'static str>,
}

impl From<String> for Refusal {
    fn from(reason: String) -> Self {
        Self { reason, kind: None }
    }
}

impl Guard {
    pub(crate) fn new(
        local: LocalNode,
        log: Arc<LogBackend>,
        state: Arc<StateBackend>,
        addresses: Arc<Addresses>,
    ) -> Self {
        Self {
            shared: Arc::new(Shared {
                local,
                log,
                state,
                addresses,
                runs: Mutex::default(),
                given_id: watch::Sender::new(None),
                claim: watch::Sender::new(None),
                refusals: Refusals::default(),
            }),
        }
    }

    /// Wait until a cluster gives this empty node another id, and return it. The node must restart with it.
    pub async fn given_id(&self) -> u64 {
        let mut ids = self.shared.given_id.subscribe();
        let id = ids.wait_for(Option::is_some).await.ok().and_then(|id| *id);
        match id {
            Some(id) => id,
            None => std::future::pending().await,
        }
    }

    /// Wait until it is certain that this node's data directory is an old copy, and return the reason. A single call does
    /// not prove it, because its sender may be wrong. So this asks the named node again, at the address that the cluster
    /// knows.
    pub async fn outdated(&self) -> String {
        let mut claims = self.shared.claim.subscribe();
        loop {
            let claim = claims.wait_for(Option::is_some).await;
            let Some(claim) = claim.ok().and_then(|claim| claim.clone()) else {
                return std::future::pending().await;
            };
            match self.shared.confirm(&claim).await {
                Some(true) => return claim.reason,
                Some(false) => {
                    tracing::error!(
                        from = claim.from,
                        reason = claim.reason,
                        "a claim about this node's data was wrong"
                    );
                    self.shared.claim.send_replace(None);
                }
                None => runtime::sleep(CONFIRM_RETRY_AFTER).await,
            }
        }
    }
}

impl Interceptor for Guard {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let introduction = request.metadata().get_bin(headers::INTRODUCTION);
        let introduction = introduction
            .and_then(|value| value.to_bytes().ok())
            .and_then(|bytes| peer::Introduction::decode(bytes).ok())
            .ok_or_else(|| {
                Status::failed_precondition(
                    "only cluster nodes may use this address; hint: clients use the client address",
                )
            })?;
        if self.shared.takes_id(&introduction) {
            return Err(Status::unavailable("the node restarts with its new id"));
        }
        if self.shared.has_removed(&introduction) {
            let reason = format!(
                "node {} is no longer a member; hint: stop it",
                introduction.from
            );
            let mut status = Status::failed_precondition(reason);
            headers::insert_text(status.metadata_mut(), headers::ERROR_KIND, REMOVED);
            self.shared.refusals.log(introduction.from, &status);
            return Err(status);
        }
        match self.shared.check(&introduction) {
            Ok(()) => {
                let address = NodeAddress {
                    incarnation: introduction.from_incarnation,
                    client: introduction.from_client,
                    peer: introduction.from_peer,
                    http: introduction.from_http,
                };
                self.shared.addresses.hear(introduction.from, address);
                Ok(request)
            }
            Err(Refusal { reason, kind }) => {
                // A claim may be wrong, so this refusal is temporary.
                let mut status = match self.shared.claim.borrow().is_some() {
                    true => Status::unavailable(reason),
                    false => Status::failed_precondition(reason),
                };
                if let Some(kind) = kind {
                    headers::insert_text(status.metadata_mut(), headers::ERROR_KIND, kind);
                }
                self.shared.refusals.log(introduction.from, &status);
                // So old nodes learn that a restored cluster has replaced theirs.
                if let Some(rank) = self.shared.state.history_rank() {
                    headers::insert_text(
                        status.metadata_mut(),
                        headers::HISTORY,
                        &rank.to_string(),
                    );
                }
                Err(status)
            }
        }
    }
}

impl Shared {
    fn check(&self, introduction: &peer::Introduction) -> Result<(), Refusal> {
        planted!(AnyDirectory => return Ok(()));
        let applied = self.state.applied().map_err(|error| error.to_string())?;
        self.check_receiver(introduction, &applied)?;
        check_sender(introduction, &applied)?;
        self.check_run(introduction)?;
        Ok(self.check_log(introduction, &applied)?)
    }

    /// Whether the cluster has removed the sender. It has not learned this if it was down at the time.
    fn has_removed(&self, introduction: &peer::Introduction) -> bool {
        let nodes = self.state.nodes();
        let removed = nodes
            .as_ref()
            .and_then(|row| row.removed.get(&introduction.from));
        let has_left =
            |state: AppliedState| !state.membership.nodes.contains_key(&introduction.from);
        removed.is_some_and(|node| node.incarnation == introduction.from_incarnation)
            && self.state.applied().is_ok_and(has_left)
    }

    /// Whether this node takes another id. It can, as long as it has neither voted nor stored anything under its own.
    fn takes_id(&self, introduction: &peer::Introduction) -> bool {
        let identity = &self.local.identity;
        let is_offer = introduction.to != identity.node_id
            && introduction.to_incarnation == identity.incarnation
            && introduction.cluster_id == identity.cluster_id;
        let is_empty = || {
            self.log
                .vote()
                .is_ok_and(|vote| vote.is_none_or(|vote| vote.term == 0))
                && self.log.bounds().is_ok_and(|(_, last)| last.is_none())
                && self.state.applied().is_ok_and(|state| state.last.is_none())
        };
        if is_offer && is_empty() {
            self.given_id.send_replace(Some(introduction.to));
        }
        self.given_id.borrow().is_some()
    }

    fn check_receiver(
        &self,
        introduction: &peer::Introduction,
        applied: &AppliedState,
    ) -> Result<(), Refusal> {
        let identity = &self.local.identity;
        let id = identity.node_id;
        if introduction.cluster_id != identity.cluster_id {
            return Err(format!(
                "node {id} belongs to cluster {}, not to {}; hint: correct the addresses of the nodes",
                identity.cluster_id, introduction.cluster_id
            ).into());
        }
        let is_member = |incarnation: &String| {
            let mut members = applied.membership.nodes.values();
            members.any(|member| member.incarnation == *incarnation)
        };
        if introduction.to_incarnation != identity.incarnation
            && is_member(&identity.incarnation)
            && !is_member(&introduction.from_incarnation)
        {
            return Err(format!(
                "node {} belongs to another history of cluster {}, in which node {} had this address; hint: the \
                 cluster was restored or bootstrapped again, so stop the nodes of the abandoned one",
                introduction.from, identity.cluster_id, introduction.to
            ).into());
        }
        let to = introduction.to;
        // Until the replacement is complete, the others still call the lost member. Its id is lower, because ids only grow.
        let known = applied.membership.nodes.get(&to);
        let had_this_address = known.is_none_or(|known| known.peer == self.local.address().peer);
        if self.local.joins_automatically
            && introduction.to_incarnation != identity.incarnation
            && (applied.last.is_none() || (to < id && had_this_address))
        {
            return Err(Refusal {
                reason: format!(
                    "a new node has the address of node {to}, and is replacing it through node.join"
                ),
                kind: Some(REPLACING),
            });
        }
        // An empty node has no id that others should know it by.
        if to != id && applied.last.is_some() {
            return Err(format!(
                "node {id} answers at the address of node {}; hint: correct the addresses of the nodes",
                introduction.to
            ).into());
        }
        if to != id || introduction.to_incarnation != identity.incarnation {
            return Err(format!(
                "the data directory of node {to} is not the one that the cluster knows, so the node has no vote; \
                 hint: start it with its original directory; if that is lost, run `snakepit cluster replace {to}`"
            ).into());
        }
        Ok(())
    }

    /// If two processes use copies of one data directory, refuse the one that was started less often, until the other
    /// one has ended.
    fn check_run(&self, introduction: &peer::Introduction) -> Result<(), String> {
        if introduction.is_visitor {
            return Ok(());
        }
        let run = Run {
            starts: introduction.from_starts,
            number: introduction.from_run,
            last_call: Instant::now(),
        };
        let mut runs = lock(&self.runs);
        let latest = runs
            .entry(introduction.from_incarnation.clone())
            .or_insert(run);
        if run.starts > latest.starts
            || (run.starts, run.number) == (latest.starts, latest.number)
            || latest.last_call.elapsed() > RUN_SILENCE
        {
            *latest = run;
            return Ok(());
        }
        Err(format!(
            "two processes are running as node {} with copies of one data directory; hint: stop one of them",
            introduction.from
        ))
    }

    /// Check that this node still has all entries that it has acknowledged. If not, its data directory is an old copy.
    fn check_log(
        &self,
        introduction: &peer::Introduction,
        applied: &AppliedState,
    ) -> Result<(), String> {
        if let Some(claim) = &*self.claim.borrow() {
            return Err(claim.reason.clone());
        }
        let (_, last) = self.log.bounds().map_err(|error| error.to_string())?;
        let last = last.max(applied.last).map_or(0, |id| id.index);
        if introduction.acknowledged <= last {
            return Ok(());
        }
        let reason = old_copy(last, introduction.acknowledged, introduction.from);
        self.claim.send_replace(Some(Claim {
            from: introduction.from,
            acknowledged: introduction.acknowledged,
            reason: reason.clone(),
        }));
        Err(reason)
    }

    /// Ask the named node whether a claim is true. Returns `None` if it does not respond.
    async fn confirm(&self, claim: &Claim) -> Option<bool> {
        let mut nodes = self.state.member_addresses().ok()?;
        // An unknown sender may be a new leader. Until this node knows it, the node refuses all calls.
        let address = nodes.remove(&claim.from)?;
        let channel = new_channel(&self.local, claim.from, &address, Arc::default());
        let mut client = RaftClient::new(channel);
        let incarnation = self.local.incarnation().to_owned();
        let response = client.acknowledged(peer::AcknowledgedRequest { incarnation });
        match runtime::timeout(CONFIRM_TIMEOUT, response).await.ok()? {
            Ok(response) => Some(response.into_inner().index >= claim.acknowledged),
            Err(status) => match status.code() {
                // The node refuses this directory itself: the original was started more often than the copy.
                Code::FailedPrecondition => Some(true),
                _ => None,
            },
        }
    }
}

/// The reason why a data directory is an old copy.
pub(crate) fn old_copy(last: u64, acknowledged: u64, to: u64) -> String {
    format!(
        "its log ends at entry {last}, but it has acknowledged entry {acknowledged} to node {to}: the directory is an old copy"
    )
}

/// Check that the sender is a member and uses the data directory with which it joined. An unknown sender with a new id
/// is accepted: it may have joined after the last entry that this node has applied. An unknown sender with a lower id
/// is a former member, because ids only grow.
fn check_sender(introduction: &peer::Introduction, applied: &AppliedState) -> Result<(), String> {
    let nodes = &applied.membership.nodes;
    let from = introduction.from;
    match nodes.get(&from) {
        Some(known) if known.incarnation == introduction.from_incarnation => Ok(()),
        Some(_) => Err(format!(
            "the data directory of node {from} is not the one that the cluster knows; hint: start it with its \
             original directory, or run `snakepit cluster replace {from}`"
        )),
        None if nodes.keys().next_back().is_some_and(|last| from < *last) => {
            Err(format!("node {from} is no longer a member; hint: stop it"))
        }
        None => Ok(()),
    }
}
