//! Authenticated users, and the sessions that they may access.
//!
//! A job that is submitted without a session is stored in its user's *jobs session*, which other clients can't access.

use std::fmt;
use std::sync::Arc;

use snakepit_machine::{
    ID_BYTES_MAX, JOBS_PREFIX, Principal, RowsError, RowsExt as _, SessionConfig, UserRow, glob,
    jobs_session,
};
use snakepit_storage::StateStore;

use super::is_allowed;
use crate::request::Permission;

/// Identifies a jobs session. A client can create an ordinary session with the same id, but not with this config: in
/// every release, clients set the cache TTL in whole seconds, and it can't be changed later.
pub(crate) const JOBS_CONFIG: SessionConfig = SessionConfig {
    enable_caching: false,
    cache_ttl_ms: 1,
    enable_telemetry: false,
};

/// Whether a session has [`JOBS_CONFIG`], or `None` if it doesn't exist.
pub(crate) fn has_jobs_config(
    store: &StateStore,
    session_id: &str,
) -> Result<Option<bool>, RowsError> {
    let cached = store.cached_rows().session(session_id);
    let session = cached.or_else(|_| store.rows().session(session_id))?;
    Ok(session.map(|session| session.config == JOBS_CONFIG))
}

/// A user whom this node has authenticated, for example by a token. The gate adds it to each request's extensions.
#[derive(Clone, Default)]
pub struct VerifiedUser {
    /// The user's name.
    pub name: String,
    /// The names of the user's roles.
    pub roles: Vec<String>,
    /// Glob patterns for the sessions that the user may access. Empty means all sessions.
    pub sessions: Vec<String>,
    /// Used to recognize other users' jobs sessions. `None` if this user may access all of them.
    pub store: Option<Arc<StateStore>>,
    /// The user of the fleet whose worker acts for this one. Its session patterns apply too.
    pub worker: Option<Arc<Self>>,
}

impl fmt::Debug for VerifiedUser {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {:?} {:?}", self.name, self.roles, self.sessions)
    }
}

impl PartialEq for VerifiedUser {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, &self.roles, &self.sessions) == (&other.name, &other.roles, &other.sessions)
    }
}

impl VerifiedUser {
    /// The user name of callers with the node key. No stored user can have it.
    pub(crate) const NODE_KEY: &str = "node-key";

    pub(crate) fn from_row(name: &str, row: &UserRow) -> Self {
        Self {
            name: name.to_owned(),
            roles: row.roles.clone(),
            sessions: row.sessions.clone(),
            store: None,
            worker: None,
        }
    }

    /// Restricts a job's user to the sessions that the user of its fleet may access too.
    pub(crate) fn through(self, worker: Arc<Self>) -> Self {
        Self {
            // Whoever reads the patterns must see that there are restrictions.
            sessions: match self.sessions.is_empty() {
                true => worker.sessions.clone(),
                false => self.sessions,
            },
            store: self.store.or_else(|| worker.store.clone()),
            worker: Some(worker),
            ..self
        }
    }

    /// Whether one of the user's roles grants a permission.
    pub(crate) fn can(&self, permission: Permission) -> bool {
        is_allowed(&self.roles, permission)
    }

    /// Restricts the user to their own jobs session, if their roles require that.
    pub(crate) fn with_jobs_restriction(self, store: &Arc<StateStore>) -> Self {
        // Auditors are exempt, because they can only read.
        let is_restricted = self.can(Permission::Write) && !self.can(Permission::ManageUsers);
        Self {
            store: is_restricted.then(|| store.clone()),
            ..self
        }
    }

    /// Whether the user may access a session. An empty id, for data outside any session, is always allowed.
    pub(crate) fn may_use(&self, session_id: &str) -> bool {
        self.has_pattern_for(session_id)
            && self
                .worker
                .as_ref()
                .is_none_or(|it| it.has_pattern_for(session_id))
            && !self.is_other_users_jobs_session(session_id)
    }

    fn has_pattern_for(&self, session_id: &str) -> bool {
        let matches = |pattern: &String| glob::matches(pattern, session_id);
        session_id.is_empty() || self.sessions.is_empty() || self.sessions.iter().any(matches)
    }

    /// Whether the user may access a session's jobs. This includes the user's own jobs session, even if
    /// [`Self::may_use`] denies it. Only its jobs are accessible then, because an ordinary session may once have had
    /// the same id, and that session's history is still readable.
    pub(crate) fn may_use_jobs(&self, session_id: &str) -> bool {
        self.may_use(session_id)
            || (session_id == jobs_session(&self.name)
                && self.is_jobs_session(session_id) == Some(true))
    }

    /// A lower bound for the sessions from this id on whose jobs the user may access; `None` if there are no more.
    pub(crate) fn first_with_jobs_from(&self, session_id: &str) -> Option<String> {
        if self.sessions.is_empty() {
            return Some(session_id.to_owned());
        }
        let own = jobs_session(&self.name);
        let prefixes = self
            .sessions
            .iter()
            .filter_map(|pattern| pattern.split(['*', '?']).next());
        let ahead = prefixes
            .chain([&*own])
            .filter(|prefix| *prefix > session_id || session_id.starts_with(prefix));
        ahead.min().map(|prefix| prefix.max(session_id).to_owned())
    }

    /// Whether this is another user's jobs session, and off limits to this user.
    pub(crate) fn is_other_users_jobs_session(&self, session_id: &str) -> bool {
        session_id.starts_with(JOBS_PREFIX)
            && session_id != jobs_session(&self.name)
            && self.is_jobs_session(session_id) != Some(false)
    }

    /// Whether this is a jobs session, or `None` if it can't be read. Always `false` for unrestricted users.
    fn is_jobs_session(&self, session_id: &str) -> Option<bool> {
        match &self.store {
            Some(store) if session_id.len() <= ID_BYTES_MAX => {
                Some(has_jobs_config(store, session_id).ok()? == Some(true))
            }
            _ => Some(false),
        }
    }

    /// Returns this user without session restrictions, for a tool's requests. Their restrictions come from the call,
    /// regardless of who runs the worker.
    pub(crate) fn for_tools(&self) -> Self {
        Self {
            sessions: Vec::new(),
            store: None,
            ..self.clone()
        }
    }

    /// Returns the principal for a declared name. The user's own name comes first, which prevents impersonation.
    pub(crate) fn principal(&self, declared: &str) -> Principal {
        let name = match declared {
            "" => self.name.clone(),
            declared => format!("{}/{declared}", self.name),
        };
        Principal {
            name,
            verified: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_verified_user_comes_first() {
        let user = VerifiedUser {
            name: "billing".into(),
            ..VerifiedUser::default()
        };
        let name = |declared| {
            let principal = user.principal(declared);
            assert!(principal.verified);
            principal.name
        };
        assert_eq!(name(""), "billing");
        assert_eq!(name("ann"), "billing/ann");
    }

    #[test]
    fn a_list_of_jobs_skips_to_the_users_next_sessions() {
        let user = VerifiedUser {
            name: "ann".into(),
            sessions: ["order-?7".into(), "chat-ann/*".into()].into(),
            ..VerifiedUser::default()
        };
        for (from, expected) in [
            ("chat-al/1", Some("chat-ann/")),
            ("chat-bob/1", Some("jobs:ann")),
            ("jobs:bob", Some("order-")),
            ("order-11", Some("order-11")),
            ("zoo", None),
        ] {
            assert_eq!(user.first_with_jobs_from(from).as_deref(), expected);
        }
    }

    #[test]
    fn patterns_limit_the_sessions_of_a_user() {
        let user = |sessions: &[&str]| VerifiedUser {
            name: "ann".into(),
            sessions: sessions.iter().map(|&pattern| pattern.into()).collect(),
            ..VerifiedUser::default()
        };
        assert!(user(&[]).may_use("any"));
        let limited = user(&["team-a/*", "shared"]);
        for (session_id, allowed) in [
            ("team-a/1", true),
            ("shared", true),
            ("", true),
            ("b", false),
            ("jobs:ann", false),
        ] {
            assert_eq!(limited.may_use(session_id), allowed, "{session_id}");
        }
    }

    #[test]
    fn a_fleet_reaches_only_the_sessions_of_both_users() {
        let user = |sessions: &str| VerifiedUser {
            sessions: sessions.split_whitespace().map(str::to_owned).collect(),
            ..VerifiedUser::default()
        };
        for (of_job, of_fleet, expected) in [
            ("", "", "a1 a2 b1"),
            ("a*", "", "a1 a2"),
            ("", "?1", "a1 b1"),
            ("a*", "?1", "a1"),
        ] {
            let both = user(of_job).through(Arc::new(user(of_fleet)));
            let allowed = ["a1", "a2", "b1"].into_iter().filter(|it| both.may_use(it));
            assert_eq!(Vec::from_iter(allowed).join(" "), expected);
            assert_eq!(both.sessions.is_empty(), expected == "a1 a2 b1");
        }
    }

    #[test]
    fn no_user_has_the_jobs_of_callers_without_a_token() {
        assert_ne!(jobs_session("local"), jobs_session(""));
    }
}
