//! Creates, reads, renews and deletes sessions, and answers pings.

use std::collections::BTreeMap;

use snakepit_config::Settings;
use snakepit_machine::{
    Answer, Body, CreateSession, DeleteSession, RejectionKind, SessionConfig, SessionRow, SetTtl,
};
use snakepit_proto::bridge::{self, *};
use snakepit_proto::times;
use snakepit_raft::wall_clock_ms;
use snakepit_storage::StateView;

use crate::failure::{Failure, request_id_reused};
use crate::messages::convert::{self, ViewContext};
use crate::messages::pages::ResponseBudget;
use crate::messages::requests::{positive_or_default, require_non_negative};
use crate::replica::is_sealed;
use crate::services::{Reply, Scope};

/// The most variables that `InitializeSession` returns for an existing session. `ListVariables` returns them all.
const INITIAL_VARIABLES_MAX: u64 = 1_000;
/// The `ttl_seconds` with which a heartbeat requests the longest TTL.
pub(crate) const LONGEST_TTL: i64 = -1;

pub(crate) async fn initialize_session(
    scope: Scope,
    request: InitializeSessionRequest,
) -> Reply<InitializeSessionResponse> {
    let (node, context) = (&scope.node, &scope.context);
    let session_id = request.session_id;
    // Check access first, so that a request that will be denied can't create a key.
    context.check_session(&session_id)?;
    let config = request.config.unwrap_or_default();
    // Only sealed sessions have a subject. Any other request with one is rejected later, and must not create a key.
    if !request.subject.is_empty() && is_sealed(&session_id) {
        node.subjects.subject_key(context, &request.subject).await?;
    }
    let settings = &node.replica.settings;
    let ttl_ms = match request.ttl_is_minimum {
        true => ttl_ms(config.ttl_seconds, 0)?.max(default_ttl_s(settings) * 1_000),
        false => ttl_ms(config.ttl_seconds, bridge_ttl_s(settings))?,
    };
    let body = CreateSession {
        session_id: session_id.clone(),
        metadata: request.metadata,
        ttl_ms,
        config: session_config(&config)?,
        subject: request.subject,
    };
    let (index, Answer::SessionCreated { created }) = scope
        .propose_with_ttl(body.ttl_ms, Body::CreateSession(body))
        .await?
    else {
        return Err(request_id_reused());
    };
    let mut response = InitializeSessionResponse {
        success: true,
        created,
        ..Default::default()
    };
    if !created {
        // Wait even if the request allows stale reads, because the response promises that the session exists.
        node.replica.wait_until_applied(context, index).await?;
    }
    let mut budget = ResponseBudget::new(context.message_bytes_max);
    if !request.omit_tools {
        let mut tools = node.registered_tools(&session_id).await?;
        for tool in node.cluster_tools() {
            tools.insert(tool.name.clone(), tool);
        }
        let count = tools.len();
        tools.retain(|name, tool| budget.try_add_entry(name, tool));
        response.tools_left_out = (count - tools.len()) as u64;
        response.available_tools = tools;
    }
    if !created {
        let read = scope.read_session(&session_id, |state, session, view| {
            state.with_view(|state| initial_variables(state, session, budget, view))
        });
        (_, (response.initial_variables, response.variables_left_out)) = read.await?;
    }
    Ok((index, response))
}

/// The first variables that the caller may read, and the number that were omitted.
fn initial_variables(
    state: &StateView<'_>,
    session: &SessionRow,
    mut budget: ResponseBudget,
    view: &ViewContext,
) -> Result<(BTreeMap<String, bridge::Variable>, u64), Failure> {
    let mut variables = BTreeMap::new();
    for (visited_count, row) in (0..).zip(state.find_variables(&session.id, "*", "")?) {
        let row = row?;
        let left_out = session.variables.saturating_sub(visited_count).max(1);
        if visited_count == INITIAL_VARIABLES_MAX {
            return Ok((variables, left_out));
        }
        if let Ok(readable) = view.readable(&session.id, &row) {
            let variable = convert::variable_with_full_value(readable, state, &row, u64::MAX)?;
            if !budget.try_add_entry(&row.name, &variable) {
                return Ok((variables, left_out));
            }
            variables.insert(row.name.clone(), variable);
        }
    }
    Ok((variables, 0))
}

/// The default maximum age of cached reads, as in Snakepit for Elixir.
const DEFAULT_CACHE_TTL_S: u64 = 5;

pub(crate) fn session_config(config: &bridge::SessionConfig) -> Result<SessionConfig, Failure> {
    let seconds = config.cache_ttl_seconds;
    let cache_ttl_ms =
        positive_or_default("cache_ttl_seconds", seconds, DEFAULT_CACHE_TTL_S)? * 1_000;
    Ok(SessionConfig {
        enable_caching: config.enable_caching,
        cache_ttl_ms,
        enable_telemetry: config.enable_telemetry,
    })
}

/// The longest TTL that the cluster allows, in seconds. It stands for "never expires".
pub(crate) fn longest_ttl_s(settings: &Settings) -> u64 {
    settings.limits.ttl_max_ms / 1_000
}

/// The TTL of a session whose creator has chosen none, in seconds.
pub(crate) fn default_ttl_s(settings: &Settings) -> u64 {
    match settings.session.default_ttl_s {
        0 => longest_ttl_s(settings),
        seconds => seconds,
    }
}

/// The same for a request without `ttl_is_minimum`. Clients of Snakepit for Elixir rely on their sessions to expire after
/// an hour.
fn bridge_ttl_s(settings: &Settings) -> u64 {
    let shortest_s = settings.limits.ttl_min_ms.div_ceil(1_000);
    match settings.session.default_ttl_s {
        0 => shortest_s.max(3_600).min(longest_ttl_s(settings)),
        seconds => seconds,
    }
}

pub(crate) fn ttl_ms(requested_s: i64, default_s: u64) -> Result<u64, Failure> {
    let hint = "use a positive number, or 0 for the default";
    let seconds = match require_non_negative("ttl_seconds", requested_s, hint)? {
        0 => default_s,
        seconds => seconds,
    };
    Ok(seconds.saturating_mul(1_000))
}

pub(crate) async fn get_session(
    scope: Scope,
    request: GetSessionRequest,
) -> Reply<GetSessionResponse> {
    let read = scope.read_rows(&request.session_id, |rows, session, view| {
        Ok(convert::session(session.clone(), rows, view.now_ms)?)
    });
    read.await
}

/// Renews the session's TTL, as any other use does. `session_valid` is false if the session doesn't exist.
pub(crate) async fn heartbeat(scope: Scope, request: HeartbeatRequest) -> Reply<HeartbeatResponse> {
    let (index, previous_ms) = match renew(&scope, request).await {
        Ok((index, previous_ms)) => (index, Some(previous_ms)),
        Err(Failure::Rejected(rejection)) if rejection.kind == RejectionKind::NotFound => {
            (scope.node.replica.group.applied_index().get(), None)
        }
        Err(failure) => return Err(failure),
    };
    let response = HeartbeatResponse {
        server_time: Some(times::timestamp(wall_clock_ms())),
        session_valid: previous_ms.is_some(),
        previous_ttl_seconds: previous_ms.map_or(0, |ms| (ms / 1_000).cast_signed()),
    };
    Ok((index, response))
}

/// Renews a session, and changes its TTL if the request has one. Returns the previous TTL.
async fn renew(scope: &Scope, request: HeartbeatRequest) -> Reply<u64> {
    let session_id = request.session_id;
    let ttl_ms = match request.ttl_seconds {
        LONGEST_TTL => longest_ttl_s(&scope.node.replica.settings) * 1_000,
        seconds => ttl_ms(seconds, 0)?,
    };
    let read = scope.read_rows(&session_id, |_, session, _| Ok(session.ttl_ms));
    let (index, current_ms) = read.await?;
    if ttl_ms == 0 || ttl_ms == current_ms {
        return Ok((index, current_ms));
    }
    let body = Body::SetTtl(SetTtl { session_id, ttl_ms });
    Ok((scope.propose_with_ttl(ttl_ms, body).await?.0, current_ms))
}

/// Raises a session's TTL to the requested one, where 0 stands for the default. A longer TTL stays.
pub(crate) async fn extend_ttl(scope: Scope, request: HeartbeatRequest) -> Reply<()> {
    let session_id = request.session_id;
    let ttl_ms = ttl_ms(
        request.ttl_seconds,
        default_ttl_s(&scope.node.replica.settings),
    )?;
    let read = scope.read_rows(&session_id, |_, session, _| Ok(session.ttl_ms));
    let (index, current_ms) = read.await?;
    if ttl_ms <= current_ms {
        return Ok((index, ()));
    }
    let body = Body::SetTtl(SetTtl { session_id, ttl_ms });
    Ok((scope.propose_with_ttl(ttl_ms, body).await?.0, ()))
}

pub(crate) async fn cleanup_session(
    scope: Scope,
    request: CleanupSessionRequest,
) -> Reply<CleanupSessionResponse> {
    let body = DeleteSession {
        session_id: request.session_id,
        force: request.force,
    };
    let (jobs, is_workflow) = (&scope.node.jobs, scope.node.catalog.workflow_test());
    let (index, Answer::SessionDeleted { existed, resources }, deleted_chats) = jobs
        .delete_session_and_threads(&scope.context, body, request.keep_chats, &is_workflow)
        .await?
    else {
        return Err(request_id_reused());
    };
    // The session itself counts as a resource.
    let resources = if existed { resources + 1 } else { 0 };
    let response = CleanupSessionResponse {
        success: true,
        resources_cleaned: convert::to_wire_int(resources),
        deleted_chats,
    };
    Ok((index, response))
}

pub(crate) async fn ping(_scope: Scope, request: PingRequest) -> Reply<PingResponse> {
    let response = PingResponse {
        message: format!("pong: {}", request.message),
        server_time: Some(times::timestamp(wall_clock_ms())),
    };
    Ok((0, response))
}
