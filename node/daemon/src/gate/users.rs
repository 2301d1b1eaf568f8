//! Looks up users by their tokens.
//!
//! Users are cached in memory, and reloaded every second, or before a request if the log has grown. Before rejecting a
//! token, the node catches up with the leader and reloads once more, so that a new token works immediately on every
//! node. It does the same after it has changed a user, so that its next request has the new permissions.

use std::collections::{BTreeMap, HashMap};
use std::future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};
use snakepit_machine::{RowsExt as _, UserRow};
use snakepit_raft::Consistency;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use super::revocation::Revocation;
use super::{denied, invalid_token};
use crate::failure::{ErrorKind, status_with_metadata, unavailable};
use crate::replica::Replica;
use crate::request::{Permission, VerifiedUser, is_allowed, roles_with};
use crate::tasks;

/// How often to reload the users in the background.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between reloads triggered by requests, so that a busy node doesn't reload for each one.
const REFRESH_INTERVAL: Duration = Duration::from_millis(10);
/// The grace period before a change to a user's session patterns ends a running request. The request may have started
/// after the change, on a node that hadn't applied it yet, and so be legitimate.
const SESSIONS_GRACE: Duration = Duration::from_secs(1);
/// Minimum time between catch-ups with the leader, so that invalid tokens can't overload it.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for catching up with the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// After this long without confirmation from a leader, the node rejects all tokens, because it can't tell which ones
/// were revoked.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(60);

/// The SHA-256 hash of a token. The token itself is never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct TokenHash([u8; 32]);

impl TokenHash {
    pub(super) fn of(token: &str) -> Self {
        Self(Sha256::digest(token).into())
    }
}

/// The token of an external worker's stream. The gate doesn't see the requests that this stream carries, so each of them must
/// check the token again.
#[derive(Clone, Debug)]
pub(crate) struct StreamToken(pub(super) Arc<Users>, pub(super) TokenHash);

impl StreamToken {
    /// Returns the user for a tool's request. Fails if the token is no longer valid.
    pub(crate) async fn user_for_tools(&self) -> Result<Arc<VerifiedUser>, Status> {
        let user = self.0.find(self.1, Permission::Public).await?;
        Ok(Arc::new(user.for_tools()))
    }
}

/// This node's cache of the cluster's users.
#[derive(Debug)]
pub(crate) struct Users {
    replica: Arc<Replica>,
    cache: watch::Sender<UserCache>,
    reload_state: Mutex<ReloadState>,
    /// The log index of the latest change that was made through this node, and the latest that a request has waited for.
    changed_index: AtomicU64,
    awaited_index: AtomicU64,
}

/// The cached users, and whether they can be trusted.
#[derive(Debug, Default, PartialEq)]
struct UserCache {
    /// Maps each unexpired token to its user.
    users: HashMap<TokenHash, Arc<VerifiedUser>>,
    /// Whether the users couldn't be read, or no leader has confirmed them for [`UNCONFIRMED_MAX`].
    is_outdated: bool,
}

/// The state of the last reload.
#[derive(Debug, Default)]
struct ReloadState {
    rows: Arc<BTreeMap<String, UserRow>>,
    /// The rows are at least as new as this event position.
    position: u64,
    /// When the last catch-up with the leader started, and whether it succeeded.
    last_catch_up: Option<(Instant, bool)>,
    /// When a request last triggered a reload.
    last_refresh: Option<Instant>,
}

impl Users {
    /// Creates an empty cache.
    pub(crate) fn new(replica: Arc<Replica>) -> Arc<Self> {
        Arc::new(Self {
            replica,
            cache: watch::Sender::default(),
            reload_state: Mutex::default(),
            changed_index: AtomicU64::new(0),
            awaited_index: AtomicU64::new(0),
        })
    }

    /// Keeps reloading the users until `stop`.
    pub(crate) fn start(self: &Arc<Self>, stop: &CancellationToken) {
        tasks::spawn_until(stop, self.clone().reload_periodically());
    }

    /// Makes later requests wait for the change at this log index. Reloading here instead would end the request of an
    /// administrator who replaces their own token, before they get the new one.
    pub(crate) fn record_change(&self, index: u64) {
        self.changed_index.fetch_max(index, Ordering::SeqCst);
    }

    async fn reload_periodically(self: Arc<Self>) {
        loop {
            self.reload(&mut *self.reload_state.lock().await).await;
            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    }

    /// Returns a token's user. Fails if the token is invalid, or if the user's roles don't grant `permission`.
    pub(super) async fn find(
        &self,
        token: TokenHash,
        permission: Permission,
    ) -> Result<Arc<VerifiedUser>, Status> {
        self.refresh().await;
        let lookup = self.cache.borrow().find(token, permission);
        if lookup.is_ok() {
            return lookup;
        }
        if self.replica.group.status().members.is_empty() {
            let reason = "this node has not joined a cluster, so it has no users; hint: use another node, or --node-key";
            return Err(unavailable(reason));
        }
        if !self.reload_from_leader().await {
            return Err(unconfirmed_status(false));
        }
        self.cache.borrow().find(token, permission)
    }

    /// Returns the name of a token's user, or an empty string.
    pub(super) fn name_of(&self, token: TokenHash) -> String {
        let cache = self.cache.borrow();
        let user = cache.users.get(&token);
        user.map(|user| user.name.clone()).unwrap_or_default()
    }

    /// Reloads the users if they may have changed, so that new permissions apply at once. Waits for another reload only
    /// after [`Self::record_change`].
    async fn refresh(&self) {
        let changed_index = self.changed_index.load(Ordering::SeqCst);
        if changed_index > self.awaited_index.load(Ordering::SeqCst) {
            self.reload_from_leader().await;
            self.awaited_index
                .fetch_max(changed_index, Ordering::SeqCst);
        } else if let Ok(mut reload_state) = self.reload_state.try_lock()
            && reload_state
                .last_refresh
                .is_none_or(|time| time.elapsed() >= REFRESH_INTERVAL)
            && reload_state.position != self.replica.state.head().position
        {
            reload_state.last_refresh = Some(Instant::now());
            self.reload(&mut reload_state).await;
        }
    }

    /// Returns a future that resolves when the token no longer grants `permission`, or its user loses access to any
    /// sessions.
    pub(super) fn revocation(
        &self,
        token: TokenHash,
        permission: Permission,
        user: Arc<VerifiedUser>,
    ) -> Revocation {
        let mut cache = self.cache.subscribe();
        let grace_end = Instant::now() + SESSIONS_GRACE;
        Box::pin(async move {
            loop {
                let lookup = cache.borrow_and_update().find(token, permission);
                match lookup {
                    Ok(current_user) if retains_session_access(&current_user, &user) => {}
                    Ok(_) if Instant::now() < grace_end => {
                        tokio::time::sleep_until(grace_end.into()).await;
                        continue;
                    }
                    Err(status) if status.code() == Code::Unavailable => {
                        return unconfirmed_status(true);
                    }
                    _ => {
                        return status_with_metadata(
                            Code::Unauthenticated,
                            ErrorKind::Denied,
                            true,
                            "the token expired, was revoked or lost permissions during the request; hint: ask an administrator",
                        );
                    }
                }
                if cache.changed().await.is_err() {
                    // The node is shutting down.
                    future::pending::<()>().await;
                }
            }
        })
    }

    /// Catches up with the leader and reloads the users. Concurrent callers share one reload. Returns `false` if no
    /// leader responds.
    async fn reload_from_leader(&self) -> bool {
        let arrived = Instant::now();
        let mut reload_state = self.reload_state.lock().await;
        if let Some((started, is_caught_up)) = reload_state.last_catch_up
            && started >= arrived
        {
            return is_caught_up;
        }
        if let Some((started, _)) = reload_state.last_catch_up {
            tokio::time::sleep_until((started + CATCH_UP_INTERVAL).into()).await;
        }
        let started = Instant::now();
        let is_caught_up = self.replica.confirm_leader(CATCH_UP_TIMEOUT).await;
        self.reload(&mut reload_state).await;
        reload_state.last_catch_up = Some((started, is_caught_up));
        is_caught_up
    }

    /// Reloads the users if the log has grown, and evicts expired tokens.
    async fn reload(&self, reload_state: &mut ReloadState) {
        let replica = &self.replica;
        // The rows may be newer than this position, but not older.
        let position = replica.state.head().position;
        let mut is_readable = true;
        if position != reload_state.position {
            let rows = replica.read_blocking(|state| Ok(state.rows().users()?));
            match rows.await {
                Ok(rows) => (reload_state.rows, reload_state.position) = (rows, position),
                Err(failure) => {
                    tracing::error!(%failure, "cannot read the users");
                    is_readable = false;
                }
            }
        }
        let deadline = tokio::time::Instant::now() + CATCH_UP_TIMEOUT;
        let now = replica.group.barrier(Consistency::Stale, deadline);
        let Ok(now) = now.await else {
            return;
        };
        let confirmed_age = replica.confirmed_read_age();
        let new_cache = UserCache {
            users: index_by_token(&reload_state.rows, now.time_ms, |user| {
                user.with_jobs_restriction(&replica.state)
            }),
            is_outdated: !is_readable || confirmed_age.is_none_or(|age| age > UNCONFIRMED_MAX),
        };
        self.cache.send_if_modified(|cache| {
            let has_changed = *cache != new_cache;
            *cache = new_cache;
            has_changed
        });
    }
}

/// Indexes the users by their unexpired tokens.
fn index_by_token(
    rows: &BTreeMap<String, UserRow>,
    now_ms: u64,
    add_restrictions: impl Fn(VerifiedUser) -> VerifiedUser,
) -> HashMap<TokenHash, Arc<VerifiedUser>> {
    let mut users = HashMap::new();
    for (name, row) in rows {
        let user = Arc::new(add_restrictions(VerifiedUser::from_row(name, row)));
        for token in &row.tokens {
            if (token.expires_ms == 0 || now_ms < token.expires_ms)
                && let Ok(hash) = token.hash.as_slice().try_into()
            {
                users.insert(TokenHash(hash), user.clone());
            }
        }
    }
    users
}

/// Whether a user can still access every session that they could before.
fn retains_session_access(current: &VerifiedUser, before: &VerifiedUser) -> bool {
    let (current, before) = (&current.sessions, &before.sessions);
    current.is_empty()
        || (!before.is_empty() && before.iter().all(|pattern| current.contains(pattern)))
}

impl UserCache {
    fn find(&self, token: TokenHash, permission: Permission) -> Result<Arc<VerifiedUser>, Status> {
        if self.is_outdated {
            return Err(unconfirmed_status(false));
        }
        let Some(user) = self.users.get(&token) else {
            return Err(invalid_token(
                "the token is invalid, expired or revoked; hint: ask an administrator for a new connection string",
            ));
        };
        if is_allowed(&user.roles, permission) {
            return Ok(user.clone());
        }
        let roles: Vec<_> = roles_with(permission).collect();
        Err(denied(
            Code::PermissionDenied,
            format!(
                "the roles of user {} do not allow this request: {}; hint: it needs one of these roles: {}",
                user.name,
                user.roles.join(", "),
                roles.join(", ")
            ),
        ))
    }
}

fn unconfirmed_status(maybe_done: bool) -> Status {
    status_with_metadata(
        Code::Unavailable,
        ErrorKind::Unavailable,
        maybe_done,
        "no leader is available to confirm that the token is still valid; hint: use another node, or retry",
    )
}

#[cfg(test)]
mod tests {
    use snakepit_machine::stored::Token;

    use super::*;

    fn cache(roles: &[&str], expires_ms: u64) -> UserCache {
        let row = UserRow {
            roles: roles.iter().map(|&role| role.to_owned()).collect(),
            sessions: Vec::new(),
            tokens: vec![Token {
                hash: TokenHash::of("sp_ann_1").0.into(),
                expires_ms,
            }],
        };
        UserCache {
            users: index_by_token(&[("ann".to_owned(), row)].into(), 1_000, |user| user),
            is_outdated: false,
        }
    }

    fn find(cache: &UserCache, token: &str, permission: Permission) -> Result<String, Code> {
        let lookup = cache.find(TokenHash::of(token), permission);
        lookup
            .map(|user| user.name.clone())
            .map_err(|status| status.code())
    }

    #[test]
    fn a_token_works_until_its_end_for_what_its_roles_allow() {
        let read = Permission::Read;
        for (expires_ms, result) in [
            (0, Ok("ann".to_owned())),
            (1_001, Ok("ann".to_owned())),
            (1_000, Err(Code::Unauthenticated)),
        ] {
            let cache = cache(&["client"], expires_ms);
            assert_eq!(find(&cache, "sp_ann_1", read), result, "{expires_ms}");
        }
        let mut cache = cache(&["worker"], 0);
        let denied = Err(Code::PermissionDenied);
        assert_eq!(find(&cache, "sp_ann_1", read), denied);
        assert_eq!(find(&cache, "sp_ann_2", read), Err(Code::Unauthenticated));
        cache.is_outdated = true;
        assert_eq!(find(&cache, "sp_ann_1", read), Err(Code::Unavailable));
    }

    #[test]
    fn lost_sessions_are_noticed() {
        let user = |sessions: &str| VerifiedUser {
            sessions: sessions.split_whitespace().map(str::to_owned).collect(),
            ..VerifiedUser::default()
        };
        for (now, before, expected) in [
            ("", "a", true),
            ("a b", "a", true),
            ("b", "a", false),
            ("a", "", false),
        ] {
            assert_eq!(
                retains_session_access(&user(now), &user(before)),
                expected,
                "{now:?}"
            );
        }
    }
}
