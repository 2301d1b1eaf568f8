//! The `Cluster` service for operators: node status, and lists of sessions, tools, workers and pools.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use prost::Message as _;
use serde_json::Value as Json;
use snakepit_machine::{
    Body, JobRows as _, LogWorkerControl, Payload, RemovePool, RowsExt as _, SessionRow, json,
};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::cluster::*;
use snakepit_storage::StateStore;

use super::listings::{self, RESPONSE_BYTES_MAX};
use super::serve::service;
use super::{members, relay, releases, users};
use crate::failure::Failure;
use crate::messages::pages::{PAGE_SIZE_MAX, ResponseBudget};
use crate::messages::{convert, pages};
use crate::replica::DiskSpace;
use crate::request::Permission;
use crate::services::{Node, Reply, Scope};

/// How long to wait for a snapshot to complete.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the event that records a request to stop workers.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);
/// A page of sessions ends after this time, even if it is empty, so that a filter that few sessions match can't make the
/// request time out.
const SCAN_TIME_MAX: Duration = Duration::from_secs(2);

service! {
    impl cluster_server::Cluster {}
    always "Status" status(StatusRequest) -> StatusResponse = status;
    always "Initialize" initialize(InitializeRequest) -> InitializeResponse = members::initialize;
    always "TransferLeader" transfer_leader(TransferLeaderRequest)
        -> TransferLeaderResponse = transfer_leader;
    always "TakeSnapshot" take_snapshot(TakeSnapshotRequest)
        -> TakeSnapshotResponse = take_snapshot;
    always "ListTools" list_tools(ListToolsRequest) -> ListToolsResponse = list_tools;
    always "ListWorkers" list_workers(ListWorkersRequest) -> ListWorkersResponse = list_workers;
    always "ListCalls" list_calls(ListCallsRequest) -> ListCallsResponse = list_calls;
    always "ListSamples" list_samples(ListSamplesRequest) -> ListSamplesResponse = list_samples;
    always "ControlWorkers" control_workers(ControlWorkersRequest)
        -> ControlWorkersResponse = control_workers;
    always "ReadWorkerLogs" read_worker_logs(ReadWorkerLogsRequest)
        -> ReadWorkerLogsResponse = read_worker_logs;
    "ChangeNodes" change_nodes(ChangeNodesRequest) -> ChangeNodesResponse = members::change_nodes;
    "DescribeNode" describe_node(DescribeNodeRequest) -> StatusResponse = relay::describe_node;
    "Join" join(JoinRequest) -> JoinResponse = members::join;
    "ReplaceNode" replace_node(ReplaceNodeRequest) -> ReplaceNodeResponse = members::replace_node;
    "ListSessions" list_sessions(ListSessionsRequest) -> ListSessionsResponse = list_sessions;
    "ListPools" list_pools(ListPoolsRequest) -> ListPoolsResponse = list_pools;
    "PutPool" put_pool(PutPoolRequest) -> PutPoolResponse = put_pool;
    "RemovePool" remove_pool(RemovePoolRequest) -> RemovePoolResponse = remove_pool;
    "PlanRelease" plan_release(PlanReleaseRequest) -> PlanReleaseResponse = releases::plan;
    "StageRelease" stage_release(StageReleaseRequest) -> StageReleaseResponse = releases::stage;
    "PutReleasePart" put_release_part(PutReleasePartRequest) -> PutReleasePartResponse = releases::put_part;
    "CancelRollout" cancel_rollout(CancelRolloutRequest) -> CancelRolloutResponse = releases::cancel;
    "GetReleases" get_releases(GetReleasesRequest) -> GetReleasesResponse = releases::get;
    "CheckJobs" check_jobs(CheckJobsRequest) -> JobCheck = releases::check_jobs;
    "PutUser" put_user(PutUserRequest) -> PutUserResponse = users::put;
    "RemoveUser" remove_user(RemoveUserRequest) -> RemoveUserResponse = users::remove;
    "ListUsers" list_users(ListUsersRequest) -> ListUsersResponse = users::list;
}

async fn status(scope: Scope, request: StatusRequest) -> Reply<StatusResponse> {
    let node = &scope.node;
    if ![0, node.replica.id()].contains(&request.of_node) {
        return relay::member_status(&scope, request.of_node).await;
    }
    let replica = &node.replica;
    let history = replica.read_blocking(|state| Ok(state.history()?.cloned()));
    let history = history.await.ok().flatten().map(|history| History {
        ids: history.beginnings.into_iter().map(|it| it.id).collect(),
        line: history.line,
        rank: history.rank,
        is_copy: history.is_copy,
        removals: history.removals,
    });
    let pauses = replica.read_blocking(|state| Ok(state.rows().pauses()?));
    let pauses = pauses.await.unwrap_or_default();
    let backup = replica.last_backup().await;
    let backup_reports = node.backups.reported();
    let archive = node.uploads.status().await;
    let limits = node.capacity.limits().await;
    let (space, disk_free_bytes) = replica.disk_space();
    let (status, head) = (replica.group.status(), replica.state.head());
    let leader = status.leader.and_then(|leader| status.address_of(leader));
    let leader_address = leader.map(|address| address.client.clone());
    let local_web_address = replica.settings.web_address();
    let members = status.members.iter().map(|member| Member {
        web_address: match member.id == replica.id() {
            true => local_web_address.clone(),
            false => node.peers.web_address(member.id).unwrap_or_default(),
        },
        voter: member.voter,
        matched_index: member.matched,
        change: member.change.to_owned(),
        silent_ms: member
            .silence
            .map(|time| time.as_millis().try_into().unwrap_or(u64::MAX)),
        ..members::to_message(member.id, member.address.clone())
    });
    let workers = node.pools.readiness();
    let response = StatusResponse {
        node_id: replica.id(),
        cluster_id: replica.settings.node.cluster_id.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        role: status.role.name().to_owned(),
        term: status.term,
        leader_id: status.leader.unwrap_or(0),
        leader_address: leader_address.unwrap_or_default(),
        last_log_index: status.last_log.unwrap_or(0),
        committed_index: status.committed.unwrap_or(0),
        applied_index: head.applied.map_or(0, |id| id.index),
        snapshot_index: status.snapshot.unwrap_or(0),
        purged_index: status.purged.unwrap_or(0),
        position: head.position,
        chain_head: head.chain_head.to_vec().into(),
        sessions: head.sessions,
        uptime_ms: convert::elapsed_ms(node.started),
        members: members.collect(),
        workers: saturating_sum(workers.iter().map(|pool| pool.size)),
        workers_ready: saturating_sum(workers.iter().map(|pool| pool.ready)),
        labels: replica.settings.node.labels.clone(),
        own: Some(local_member(node)),
        clock_offset_ms: status.clock_offset_ms,
        time_ms: (jiff::Timestamp::now().as_millisecond() - status.clock_offset_ms).unsigned_abs(),
        disk_free_bytes,
        disk_used_bytes: node.capacity.disk_usage(),
        is_disk_low: space >= DiskSpace::Low,
        limits,
        machine_version: head.machine_version,
        backup_ms: backup.time_ms,
        backup_position: backup.position,
        archive,
        dropped_position: replica.state.dropped(),
        dropping_problem: node.history_pruner.problem(),
        pinned_bytes: node.capacity.pinned_bytes(),
        lost_events: node.history_pruner.lost_events(),
        keys_copied_ms: backup_reports.keys_copied_ms,
        second_backup_ms: backup_reports.second_backup_ms,
        history,
        missing: Some(replica.completeness.missing()),
        highest_node_id: replica.group.highest_id(),
        refuses_writes: replica.group.is_short_of_space(),
        relayed: false,
        unready_reason: replica.unready_reason(&status).unwrap_or_default(),
        unreachable_nodes: node.peers.unreachable(),
        package_refusals: node.pools.package_refusals(),
        diverged_nodes: replica.group.diverged_members(),
        lacks_files: node.lacks_files.load(Ordering::Relaxed),
        jobs_paused: pauses.all,
        jobs_paused_nodes: pauses.nodes.into_iter().collect(),
        stop_grace_ms: node.pools.stop_grace().as_millis() as u64,
    };
    Ok((0, response))
}

/// This node's membership record.
pub(crate) fn local_member(node: &Node) -> Member {
    let (settings, group) = (&node.replica.settings, &node.replica.group);
    let is_empty = group.status().members.is_empty();
    let address = settings.address(group.local().incarnation());
    Member {
        web_address: settings.web_address(),
        machine_version: u32::try_from(settings.raft.machine_version_max).unwrap_or(u32::MAX),
        takes_any_id: is_empty,
        has_no_id: is_empty && settings.has_no_id,
        ..members::to_message(node.replica.id(), address)
    }
}

async fn transfer_leader(
    scope: Scope,
    request: TransferLeaderRequest,
) -> Reply<TransferLeaderResponse> {
    if let Some(leader) = relay::leader_client(&scope, request.forwarded)? {
        return Ok((0, leader.forward_transfer(request).await?));
    }
    let target = (request.to != 0).then_some(request.to);
    let result = scope.node.replica.group.transfer_leader(target).await;
    result.map_err(|error| Failure::Refused(error.to_string()))?;
    Ok((0, TransferLeaderResponse {}))
}

async fn take_snapshot(scope: Scope, _: TakeSnapshotRequest) -> Reply<TakeSnapshotResponse> {
    let snapshot = scope.node.replica.group.take_snapshot();
    let snapshot = tokio::time::timeout(SNAPSHOT_TIMEOUT, snapshot).await;
    let result = snapshot.map_err(|_| {
        Failure::Refused(
            "the snapshot is not complete yet; hint: check snapshot_index in the status".into(),
        )
    })?;
    let index = result.map_err(|error| Failure::Refused(error.to_string()))?;
    Ok((0, TakeSnapshotResponse { index }))
}

pub(crate) async fn list_sessions(
    scope: Scope,
    request: ListSessionsRequest,
) -> Reply<ListSessionsResponse> {
    let size = usize::try_from(request.page_size)
        .ok()
        .filter(|size| (1..=PAGE_SIZE_MAX).contains(size))
        .unwrap_or(PAGE_SIZE_MAX);
    let replica = &scope.node.replica;
    let barrier = replica.barrier(&scope.context).await?;
    let user = scope.context.user.clone();
    let read = replica.read_view(move |store, state| {
        let mut page = ListSessionsResponse::default();
        let mut budget = ResponseBudget::new(RESPONSE_BYTES_MAX);
        let scan_end = Instant::now() + SCAN_TIME_MAX;
        let pattern = pages::pattern_or_wildcard(&request.pattern);
        let mut rows = state.find_sessions(pattern, &request.page_token)?;
        while let Some(row) = rows.next().transpose()? {
            // The token is an id, so only a session that the user may see can end a page.
            if let Some(user) = user.as_ref().filter(|user| !user.may_use(&row.id)) {
                let Some(mut next) = user.first_with_jobs_from(&row.id) else {
                    break;
                };
                // Skip the sessions of other users. The search starts after the given id.
                next.pop();
                if next > row.id {
                    rows = state.find_sessions(pattern, &next)?;
                }
                continue;
            }
            let is_alive = state.is_alive(&row, barrier.time_ms)?;
            let id = row.id.clone();
            if is_alive && is_selected(store, &row, &request, barrier.time_ms)? {
                let session = convert::session(row, state, barrier.time_ms)?;
                if !budget.try_add(&session) {
                    return Ok(page);
                }
                page.sessions.push(session);
            }
            page.next_page_token = id;
            if page.sessions.len() == size || Instant::now() >= scan_end {
                return Ok(page);
            }
        }
        page.next_page_token.clear();
        Ok(page)
    });
    Ok((barrier.index, read.await?))
}

/// Whether a session matches the request's filters, other than its pattern.
fn is_selected(
    store: &StateStore,
    session: &SessionRow,
    request: &ListSessionsRequest,
    now_ms: u64,
) -> io::Result<bool> {
    let has_entry = |(key, value): (&String, &String)| session.metadata.get(key) == Some(value);
    Ok(request.metadata.iter().all(has_entry)
        && session.created_ms >= request.created_after_ms
        && (request.created_before_ms == 0 || session.created_ms < request.created_before_ms)
        && is_idle(store, session, request.idle_ms_min, now_ms)?)
}

/// Whether a session has been unused for at least `idle_ms`. Writes only update the row's `touched_ms` once per 10% of
/// the TTL, which can be years. If there could have been a later write, the session's last event is checked too.
fn is_idle(
    store: &StateStore,
    session: &SessionRow,
    idle_ms: u64,
    now_ms: u64,
) -> io::Result<bool> {
    let is_old = |time_ms: u64| now_ms.saturating_sub(time_ms) >= idle_ms;
    Ok(is_old(session.touched_ms)
        && (is_old(session.touched_ms + session.ttl_ms / 10)
            || last_use_ms(store, &session.id)?.is_some_and(is_old)))
}

/// The time of a session's last event, apart from extensions after outages.
fn last_use_ms(store: &StateStore, session_id: &str) -> io::Result<Option<u64>> {
    let mut position = u64::MAX;
    loop {
        let last = store.session_events_back(session_id, position, 1, 0)?.pop();
        match last.and_then(|last| snakepit_proto::events::decode(&last.bytes).ok()) {
            Some(event) if matches!(event.payload, Payload::SessionExtended(_)) => {
                position = event.position - 1
            }
            last => return Ok(last.map(|event| event.time_ms)),
        }
    }
}

pub(crate) async fn list_tools(
    scope: Scope,
    request: ListToolsRequest,
) -> Reply<ListToolsResponse> {
    let mut tools = scope.node.catalog.tools(ToolSpec::clone);
    for spec in tools.iter_mut().map(|tool| &mut tool.spec) {
        spec.input_schema_json = spec.input_schema().0.into_owned();
        spec.set_session(spec.session_use());
    }
    let page = listings::page_of_tools(tools, &request.page_token, RESPONSE_BYTES_MAX);
    Ok((0, page))
}

async fn list_workers(scope: Scope, _: ListWorkersRequest) -> Reply<ListWorkersResponse> {
    let mut workers = scope.node.pools.workers();
    // Generation 0 identifies externally started workers, which are dropped first.
    let left_out = listings::drop_until_fits(&mut workers, RESPONSE_BYTES_MAX, |worker| {
        worker.generation == 0
    });
    Ok((0, ListWorkersResponse { workers, left_out }))
}

pub(crate) async fn list_calls(
    scope: Scope,
    request: ListCallsRequest,
) -> Reply<ListCallsResponse> {
    let mut calls = scope.node.pools.running_calls(&request.tool);
    if let Some(user) = &scope.context.user {
        // A user who is restricted to some sessions must not see other users' sessionless calls.
        calls.retain(|call| match call.session_id.as_str() {
            "" => user.sessions.is_empty() || call.principal.split('/').next() == Some(&user.name),
            session_id => user.may_use(session_id),
        });
    }
    let left_out = ResponseBudget::new(RESPONSE_BYTES_MAX).truncate_to_fit(&mut calls);
    Ok((0, ListCallsResponse { calls, left_out }))
}

async fn list_samples(scope: Scope, _: ListSamplesRequest) -> Reply<ListSamplesResponse> {
    let samples = scope.node.activity.samples().clone();
    Ok((0, ListSamplesResponse { samples }))
}

async fn control_workers(
    scope: Scope,
    request: ControlWorkersRequest,
) -> Reply<ControlWorkersResponse> {
    let worker_ids = scope.node.cluster_pools.control_workers(&request)?;
    if !worker_ids.is_empty() {
        let log_proposal = scope.propose(Body::LogWorkerControl(LogWorkerControl {
            action: request.action,
            workers: worker_ids.clone(),
        }));
        // Operators must be able to stop workers even without a quorum, on a full disk, or during an upgrade.
        if !matches!(
            tokio::time::timeout(LOG_TIMEOUT, log_proposal).await,
            Ok(Ok(_))
        ) {
            let principal = &scope.context.origin.principal.name;
            tracing::warn!(
                ?worker_ids,
                principal,
                "workers were told to stop, but the event log may not record it"
            );
        }
    }
    Ok((0, ControlWorkersResponse { worker_ids }))
}

async fn read_worker_logs(
    scope: Scope,
    request: ReadWorkerLogsRequest,
) -> Reply<ReadWorkerLogsResponse> {
    let after = request.after.unwrap_or_default();
    if ![0, scope.node.replica.id()].contains(&request.of_node) {
        return relay::worker_logs(&scope, request.of_node, after).await;
    }
    Ok((0, scope.node.pools.worker_logs(after)))
}

async fn list_pools(scope: Scope, _: ListPoolsRequest) -> Reply<ListPoolsResponse> {
    scope.node.replica.wait_for_latest(&scope.context).await;
    let mut pools = scope.node.cluster_pools.list_pools().await?;
    let user = scope.context.user.as_deref();
    if user.is_some_and(|user| !user.can(Permission::Deploy)) {
        for pool in &mut pools {
            pool.definition_json = without_env(&pool.definition_json);
        }
    }
    let left_out = listings::drop_until_fits(&mut pools, RESPONSE_BYTES_MAX, |pool| {
        pool.origin == "offer"
    });
    Ok((0, ListPoolsResponse { pools, left_out }))
}

/// A pool's settings without its environment variables, which may be secret.
fn without_env(definition_json: &str) -> String {
    match json::read(definition_json) {
        Ok(Json::Object(mut settings)) => {
            settings.remove("env");
            Json::Object(settings).to_string()
        }
        _ => String::new(),
    }
}

async fn put_pool(scope: Scope, request: PutPoolRequest) -> Reply<PutPoolResponse> {
    let pools = &scope.node.cluster_pools;
    pools.put_pool(&scope.context, request).await
}

/// Removes a pool from the cluster. A node whose settings file defines a pool with the same name runs that one again.
async fn remove_pool(scope: Scope, request: RemovePoolRequest) -> Reply<RemovePoolResponse> {
    let body = Body::RemovePool(RemovePool { name: request.name });
    let (index, existed) = scope.propose_and_check_existed(body).await?;
    Ok((index, RemovePoolResponse { existed }))
}

impl Node {
    /// The tools of every pool in the cluster, sorted by name. Schemas are omitted, because every new session receives
    /// this list.
    pub(super) fn cluster_tools(&self) -> Vec<ToolSpec> {
        let without_schema = |spec: &ToolSpec| ToolSpec {
            name: spec.name.clone(),
            description: spec.description.clone(),
            parameters: spec.parameters.clone(),
            metadata: spec.metadata.clone(),
            supports_streaming: spec.supports_streaming,
            required_variables: spec.required_variables.clone(),
            input_schema_json: String::new(),
            session: spec.session,
            atomic: spec.atomic,
            durable: spec.durable,
            exact_arguments: spec.exact_arguments,
            output_schema_json: String::new(),
        };
        let tools = self.catalog.tools(without_schema);
        tools.into_iter().map(|tool| tool.spec).collect()
    }

    /// The tools registered in a session, by name.
    pub(super) async fn registered_tools(
        &self,
        session_id: &str,
    ) -> Result<BTreeMap<String, ToolSpec>, Failure> {
        let id = session_id.to_owned();
        let replica = &self.replica;
        let read = replica.read_view(move |_, rows| Ok(rows.list_tools(&id)?));
        let rows = read.await?;
        rows.into_iter()
            .map(|row| Ok((row.name, ToolSpec::decode(row.spec.as_slice())?)))
            .collect()
    }
}

fn saturating_sum(numbers: impl Iterator<Item = usize>) -> u32 {
    u32::try_from(numbers.sum::<usize>()).unwrap_or(u32::MAX)
}
