//! Routes that create, read, list, change and delete sessions.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use axum::Json;
use axum::http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use snakepit_machine::Rejection;
use snakepit_proto::bridge::{
    CleanupSessionRequest, GetSessionRequest, GetSessionResponse, HeartbeatRequest,
    InitializeSessionRequest, SessionConfig,
};
use snakepit_proto::cluster::ListSessionsRequest;

use super::{Caller, Limit, Paged, Problem, Result, Time, non_default, page};
use crate::services::bridge::sessions::{
    LONGEST_TTL, cleanup_session, extend_ttl, get_session, heartbeat, initialize_session,
};
use crate::services::cluster::list_sessions;
use crate::web::api::condition::is_create_only;
use crate::web::api::input::Body;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SessionQuery {
    pub(super) session: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Session {
    id: String,
    metadata: BTreeMap<String, String>,
    created_at: Option<Time>,
    expires_at: Option<Time>,
    /// The session expires after this many seconds of inactivity.
    ttl_s: i64,
    variable_count: i32,
    /// The data subject whose key encrypts the session's values.
    subject: Option<String>,
}

impl From<GetSessionResponse> for Session {
    fn from(session: GetSessionResponse) -> Self {
        Self {
            id: session.session_id,
            metadata: session.metadata,
            created_at: Time::from_timestamp(session.created_at),
            expires_at: Time::from_timestamp(session.expires_at),
            ttl_s: session.ttl_seconds,
            variable_count: session.variable_count,
            subject: non_default(session.subject),
        }
    }
}

pub(super) async fn get(caller: Caller, query: SessionQuery, (): ()) -> Result<Json<Session>> {
    let request = GetSessionRequest {
        session_id: query.session,
    };
    Ok(Json(caller.read(request, get_session).await?.into()))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    /// Glob pattern for the whole id, with `*` and `?`.
    #[serde(default)]
    pattern: String,
    #[serde(default)]
    limit: Limit,
    /// The `next_page` value from the previous page.
    #[serde(default)]
    page: String,
}

pub(super) async fn list(caller: Caller, query: ListQuery, (): ()) -> Paged<Session> {
    let request = ListSessionsRequest {
        pattern: query.pattern,
        page_size: query.limit.0.into(),
        page_token: query.page,
        ..Default::default()
    };
    let listing = caller.read(request, list_sessions).await?;
    let sessions = listing.sessions.into_iter().map(Session::from);
    page(sessions.map(Ok), listing.next_page_token)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewSession {
    /// The session expires after this many seconds of inactivity. By default it doesn't expire, unless the node has
    /// `session.default_ttl_s`. Null asks for that default. An existing session's TTL is raised to this one, but never lowered.
    #[serde(default, deserialize_with = "present")]
    #[schemars(with = "Option<NonZeroU32>")]
    ttl_s: Option<Option<NonZeroU32>>,
    metadata: Option<BTreeMap<String, String>>,
    /// The data subject whose key encrypts the session's values. If set, the session id must start with `sealed:`.
    subject: Option<String>,
}

fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> std::result::Result<Option<T>, D::Error> {
    T::deserialize(input).map(Some)
}

#[derive(Serialize, JsonSchema)]
pub(super) struct SessionCreated {
    id: String,
    /// False if the session already existed, in which case it keeps its metadata and subject.
    created: bool,
}

pub(super) async fn create(
    mut caller: Caller,
    SessionQuery { session: id }: SessionQuery,
    Body(new): Body<NewSession>,
) -> Result<Json<SessionCreated>> {
    let ttl_seconds = new.ttl_s.flatten().map_or(0, |ttl| ttl.get().into());
    let request = InitializeSessionRequest {
        session_id: id.clone(),
        metadata: new.metadata.unwrap_or_default(),
        config: Some(SessionConfig {
            ttl_seconds,
            ..Default::default()
        }),
        subject: new.subject.unwrap_or_default(),
        ttl_is_minimum: ttl_seconds == 0,
        omit_tools: true,
    };
    let must_be_new = is_create_only(&caller)?;
    let response = caller.try_write(&id, request, initialize_session).await?;
    let created = response.created;
    if must_be_new && !created {
        let message = format!("session {id} exists; hint: use it, or choose another id");
        return Err(Problem::conflict(message).with_status(StatusCode::PRECONDITION_FAILED));
    }
    if !created && new.ttl_s.is_some() {
        let request = HeartbeatRequest {
            session_id: id.clone(),
            ttl_seconds,
            client_time: None,
        };
        // This is safe to repeat, and the request id belongs to the creation.
        caller.read(request, extend_ttl).await?;
    }
    Ok(Json(SessionCreated { id, created }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SessionChange {
    /// The session expires after this many seconds of inactivity, counted from now. With null, it doesn't expire.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schemars(required, extend("type" = ["integer", "null"]))]
    ttl_s: Option<NonZeroU32>,
}

pub(super) async fn change(
    caller: Caller,
    SessionQuery { session }: SessionQuery,
    Body(change): Body<SessionChange>,
) -> Result<()> {
    let request = HeartbeatRequest {
        session_id: session.clone(),
        ttl_seconds: change.ttl_s.map_or(LONGEST_TTL, |ttl| ttl.get().into()),
        client_time: None,
    };
    let response = caller.write(&session, request, heartbeat).await?;
    match response.session_valid {
        true => Ok(()),
        false => Err(Rejection::no_session(&session).into()),
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteQuery {
    session: String,
    /// Delete the session even if an optimization has locked one of its variables.
    #[serde(default)]
    force: bool,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct SessionDeleted {
    existed: bool,
    /// The sessions in which agent frameworks had stored the chat with this id. Absent if there were none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    deleted_chats: Vec<String>,
}

pub(super) async fn delete(
    caller: Caller,
    query: DeleteQuery,
    (): (),
) -> Result<Json<SessionDeleted>> {
    let request = CleanupSessionRequest {
        session_id: query.session.clone(),
        force: query.force,
        keep_chats: false,
    };
    let response = caller
        .write(&query.session, request, cleanup_session)
        .await?;
    Ok(Json(SessionDeleted {
        existed: response.resources_cleaned > 0,
        deleted_chats: response.deleted_chats,
    }))
}
