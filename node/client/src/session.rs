//! Sessions, and the subjects whose keys encrypt sealed ones.

use std::collections::BTreeMap;
use std::time::Duration;

use snakepit_proto::bridge::{self, bridge_service_client::BridgeServiceClient as Bridge};
use snakepit_proto::cluster::{ListSessionsRequest, cluster_client::ClusterClient as Cluster};
use snakepit_proto::session::{
    EraseSubjectRequest, EraseSubjectResponse, ListSubjectsRequest, SessionView, Subject,
    ViewSessionRequest, sessions_client::SessionsClient as Sessions,
};
use snakepit_proto::times;

use crate::call::rpc;
use crate::error::{Result, check_success};
use crate::{Client, Indexed, Page};

/// A session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Session {
    /// Id.
    pub id: String,
    /// Metadata of the client.
    pub metadata: BTreeMap<String, String>,
    /// Time of creation, milliseconds since 1970.
    pub created_ms: u64,
    /// Time at which the session expires if it is not used, milliseconds since 1970.
    pub expires_ms: u64,
    /// Time until the session expires after its last use, in seconds.
    pub ttl_s: u64,
    /// Number of variables.
    pub variables: u64,
    /// Number of events of the session.
    pub revision: u64,
    /// Number of values that were written to its variables.
    pub updates: u64,
    /// Number of programs.
    pub programs: u64,
    /// Number of registered tools.
    pub tools: u64,
    /// Number of variables that are locked by optimizations.
    pub locks: u64,
    /// Maximum age of values that a node may return without asking the leader; `None` if each read asks the leader.
    pub cache: Option<Duration>,
    /// Whether nodes write a log line for each request.
    pub telemetry: bool,
    /// The subject with whose key the values are encrypted; empty if they are not encrypted.
    pub subject: String,
}

/// Options for a new session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewSession {
    /// Time until the session expires after its last use, rounded up to seconds. With `None` it doesn't expire,
    /// unless the node has a default TTL.
    pub ttl: Option<Duration>,
    /// Metadata of the client.
    pub metadata: BTreeMap<String, String>,
    /// Maximum age of values that a node may return without asking the leader, rounded up to seconds; zero for the
    /// node's default.
    pub cache: Option<Duration>,
    /// Let nodes write a log line for each request.
    pub telemetry: bool,
    /// Encrypt the values with the key of this subject; empty for no encryption. The id of an encrypted session must
    /// begin with `sealed:`.
    pub subject: String,
}

/// Filter for sessions. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionQuery {
    /// Glob pattern for the whole id; empty for all.
    pub pattern: String,
    /// Entries that the metadata must contain.
    pub metadata: BTreeMap<String, String>,
    /// Minimum time since the last use. Reads count once a day, or once in a tenth of a shorter time to live.
    pub idle: Duration,
}

impl From<bridge::GetSessionResponse> for Session {
    fn from(answer: bridge::GetSessionResponse) -> Self {
        let count = |number: i32| u64::try_from(number).unwrap_or(0);
        let config = answer.config.unwrap_or_default();
        let cache = Duration::from_secs(count(config.cache_ttl_seconds));
        Self {
            id: answer.session_id,
            metadata: answer.metadata,
            created_ms: times::millis(answer.created_at),
            expires_ms: times::millis(answer.expires_at),
            ttl_s: u64::try_from(answer.ttl_seconds).unwrap_or(0),
            variables: count(answer.variable_count),
            revision: answer.revision,
            updates: u64::try_from(answer.update_count).unwrap_or(0),
            programs: count(answer.program_count),
            tools: count(answer.tool_count),
            locks: count(answer.lock_count),
            cache: config.enable_caching.then_some(cache),
            telemetry: config.enable_telemetry,
            subject: answer.subject,
        }
    }
}

/// How to delete a session.
#[derive(Clone, Copy, Debug, Default)]
pub struct Deletion {
    /// Delete it even if an optimization has locked one of its variables.
    pub force: bool,
    /// Keep the chats that agent frameworks have named after it.
    pub keep_chats: bool,
}

impl Deletion {
    /// Ignores locks, and deletes the chats too.
    pub const FORCED: Self = Self {
        force: true,
        keep_chats: false,
    };
}

impl Client {
    /// Like [`Client::open_session`], with only a time to live and metadata.
    pub async fn create_session(
        &self,
        id: &str,
        ttl: Option<Duration>,
        metadata: BTreeMap<String, String>,
    ) -> Result<Indexed<bool>> {
        let session = NewSession {
            ttl,
            metadata,
            ..Default::default()
        };
        self.open_session(id, session).await
    }

    /// Create a session. Returns false if it already existed; it is not changed then.
    pub async fn open_session(&self, id: &str, session: NewSession) -> Result<Indexed<bool>> {
        let config = bridge::SessionConfig {
            enable_caching: session.cache.is_some(),
            cache_ttl_seconds: session
                .cache
                .map_or(0, |age| i32::try_from(seconds(age)).unwrap_or(i32::MAX)),
            enable_telemetry: session.telemetry,
            ttl_seconds: session.ttl.map_or(0, seconds),
        };
        let request = bridge::InitializeSessionRequest {
            session_id: id.to_owned(),
            subject: session.subject,
            metadata: session.metadata,
            config: Some(config),
            ttl_is_minimum: config.ttl_seconds == 0,
            omit_tools: true,
        };
        let answer = self
            .write(request, rpc!(Bridge::initialize_session))
            .await?;
        check_success(answer.success, &answer.error_message)?;
        Ok(answer.map(|answer| answer.created))
    }

    /// Get a session.
    ///
    /// # Errors
    ///
    /// `NotFound` if the session does not exist or has expired.
    pub async fn get_session(&self, id: &str) -> Result<Indexed<Session>> {
        let request = bridge::GetSessionRequest {
            session_id: id.to_owned(),
        };
        let answer = self.read(request, rpc!(Bridge::get_session)).await?;
        Ok(answer.map(Session::from))
    }

    /// Delete a session. Returns false if it did not exist.
    ///
    /// # Errors
    ///
    /// `Refused` if an optimization of a different owner has locked one of its variables.
    pub async fn delete_session(&self, id: &str) -> Result<Indexed<bool>> {
        let answer = self.end_session(id, Deletion::default()).await?;
        Ok(answer.map(|answer| answer.resources_cleaned > 0))
    }

    /// Delete a session. The response counts the session and what it had, and names the chats that were deleted with it.
    pub async fn end_session(
        &self,
        id: &str,
        deletion: Deletion,
    ) -> Result<Indexed<bridge::CleanupSessionResponse>> {
        let request = bridge::CleanupSessionRequest {
            session_id: id.to_owned(),
            force: deletion.force,
            keep_chats: deletion.keep_chats,
        };
        self.write(request, rpc!(Bridge::cleanup_session)).await
    }

    /// Extend the life of a session. Returns false if it does not exist.
    pub async fn heartbeat(&self, id: &str) -> Result<Indexed<bool>> {
        let request = bridge::HeartbeatRequest {
            session_id: id.to_owned(),
            ..Default::default()
        };
        let answer = self.write(request, rpc!(Bridge::heartbeat)).await?;
        Ok(answer.map(|answer| answer.session_valid))
    }

    /// Change the TTL of a session, and start it again. With `None`, the session doesn't expire. Returns false if it does
    /// not exist.
    pub async fn set_ttl(&self, id: &str, ttl: Option<Duration>) -> Result<Indexed<bool>> {
        let request = bridge::HeartbeatRequest {
            session_id: id.to_owned(),
            ttl_seconds: ttl.map_or(-1, seconds),
            ..Default::default()
        };
        let answer = self.write(request, rpc!(Bridge::heartbeat)).await?;
        Ok(answer.map(|answer| answer.session_valid))
    }

    /// List one page of the sessions that match a query, sorted by id. With `page_size` 0, the node chooses the size.
    pub async fn find_sessions(
        &self,
        query: &SessionQuery,
        page_size: u32,
        page_token: &str,
    ) -> Result<Indexed<Page<Session>>> {
        let request = ListSessionsRequest {
            page_size: i32::try_from(page_size).unwrap_or(i32::MAX),
            page_token: page_token.to_owned(),
            pattern: query.pattern.clone(),
            metadata: query.metadata.clone(),
            idle_ms_min: u64::try_from(query.idle.as_millis()).unwrap_or(u64::MAX),
            ..Default::default()
        };
        let answer = self.read(request, rpc!(Cluster::list_sessions)).await?;
        Ok(answer.map(|answer| Page {
            items: answer.sessions.into_iter().map(Session::from).collect(),
            next: answer.next_page_token,
        }))
    }

    /// Get a page of a session's variables at any point in time, as text and with their authors.
    pub async fn view_session(&self, request: ViewSessionRequest) -> Result<SessionView> {
        let answer = self.read(request, rpc!(Sessions::view_session)).await?;
        Ok(answer.value)
    }

    /// Destroy a subject's key, which makes the values of its sessions unreadable.
    ///
    /// # Errors
    ///
    /// `NotFound` if the subject does not exist.
    pub async fn erase_subject(&self, subject: &str) -> Result<EraseSubjectResponse> {
        let request = EraseSubjectRequest {
            subject: subject.to_owned(),
        };
        let answer = self.long_write(request, rpc!(Sessions::erase_subject));
        Ok(answer.await?.value)
    }

    /// List all subjects, sorted by name.
    pub async fn list_subjects(&self) -> Result<Vec<Subject>> {
        let (mut subjects, mut request) = (Vec::new(), ListSubjectsRequest::default());
        loop {
            let page = self.read(request.clone(), rpc!(Sessions::list_subjects));
            let page = page.await?.value;
            subjects.extend(page.subjects);
            if page.next_page_token.is_empty() {
                return Ok(subjects);
            }
            request.page_token = page.next_page_token;
        }
    }
}

/// The whole seconds of a duration, rounded up.
pub(crate) fn seconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis().div_ceil(1_000)).unwrap_or(i64::MAX)
}
